# Lets only the service account web call api, and keeps every client out of /admin.
# Replace mesh.local with the trust domain of your mesh.
apiVersion: v1
kind: Service
metadata: {name: api, namespace: shop}
spec:
  selector: {app: api}
  ports: [{name: http, port: 80, targetPort: 8080, appProtocol: http}]
---
apiVersion: maille.dev/v1alpha1
kind: AuthorizationPolicy
metadata: {name: api, namespace: shop}
spec:
  targetRef: {kind: Service, name: api}
  action: Allow
  rules:
    - from: [{identities: ["spiffe://mesh.local/ns/shop/sa/web"]}]
---
apiVersion: maille.dev/v1alpha1
kind: AuthorizationPolicy
metadata: {name: api-no-admin, namespace: shop}
spec:
  targetRef: {kind: Service, name: api}
  action: Deny
  rules:
    - to: [{paths: ["/admin", "/admin/*"]}] # /admin/* alone does not match /admin
