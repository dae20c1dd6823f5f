# Only the service account web may call the Service api.
apiVersion: v1
kind: Service
metadata: {name: api, namespace: shop}
spec:
  selector: {app: api} # matches workload.labels in proxy.yaml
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
