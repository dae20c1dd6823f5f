# A meshed namespace, in which only the service account web may call the Service api.
apiVersion: v1
kind: Namespace
metadata:
  name: shop
  labels: {maille.dev/inject: enabled}
---
apiVersion: v1
kind: Service
metadata: {name: api, namespace: shop}
spec:
  selector: {app: api}
  ports: [{name: http, port: 80, targetPort: 8080}]
---
apiVersion: maille.dev/v1alpha1
kind: AuthorizationPolicy
metadata: {name: api, namespace: shop}
spec:
  targetRef: {name: api}
  rules:
    - from:
        # Replace the trust domain with yours.
        - identities: ["spiffe://prod.example.com/ns/shop/sa/web"]
