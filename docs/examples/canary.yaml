# Sends 10% of the requests for web to version v2, and all that have `x-canary: true`.
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec:
  selector: {app: web, version: v1}
  ports: [{name: http, port: 80, targetPort: 8080, appProtocol: http}]
---
apiVersion: v1
kind: Service
metadata: {name: web-next, namespace: shop}
spec:
  selector: {app: web, version: v2}
  ports: [{name: http, port: 80, targetPort: 8080, appProtocol: http}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web, namespace: shop}
spec:
  parentRefs:
    - {group: "", kind: Service, name: web, port: 80}
  rules:
    - matches:
        - headers: [{name: x-canary, value: "true"}]
      backendRefs:
        - {name: web-next, port: 80}
    - backendRefs:
        - {name: web, port: 80, weight: 90}
        - {name: web-next, port: 80, weight: 10}
