# Gives calls to api a deadline and two retries, and ejects endpoints that keep failing.
apiVersion: v1
kind: Service
metadata: {name: api, namespace: shop}
spec:
  selector: {app: api}
  ports: [{name: http, port: 80, targetPort: 8080, appProtocol: http}]
---
apiVersion: maille.dev/v1alpha1
kind: TrafficPolicy
metadata: {name: api, namespace: shop}
spec:
  targetRef: {kind: Service, name: api}
  timeout: 5s
  retries:
    attempts: 2
    perTryTimeout: 1s
    on: [gateway-error]
  ejection:
    consecutiveErrors: 5
