# A Service, its authorization policy, and the listener through which the client reaches it.
apiVersion: v1
kind: Service
metadata: {namespace: shop, name: api}
spec:
  selector: {app: api}
  ports: [{name: http, port: 80, targetPort: 8080, appProtocol: http}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {namespace: shop, name: api}
spec:
  parentRefs: [{group: "", kind: Service, name: api, port: 80}]
  rules:
    - backendRefs: [{name: api, port: 80}]
      timeouts: {request: 10s}
---
apiVersion: maille.dev/v1alpha1
kind: AuthorizationPolicy
metadata: {namespace: shop, name: api}
spec:
  targetRef: {name: api}
  action: Allow
  rules:
    - from: [{identities: ["spiffe://mesh.local/ns/shop/sa/web"]}]
---
apiVersion: maille.dev/v1alpha1
kind: Workload
metadata: {namespace: shop, name: web}
spec:
  serviceAccount: web
  upstreams: [{listen: "127.0.0.1:9000", service: {name: api, port: 80}}]
