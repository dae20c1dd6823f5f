# Serves web at https://shop.example, and redirects HTTP to HTTPS. Create the certificate first:
#   kubectl -n shop create secret tls site --cert site.crt --key site.key
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec:
  selector: {app: web}
  ports: [{name: http, port: 80, targetPort: 8080, appProtocol: http}]
---
apiVersion: maille.dev/v1alpha1
kind: GatewayParameters
metadata: {name: edge, namespace: shop}
spec:
  replicas: 2
  resources:
    requests: {cpu: 500m, memory: 128Mi}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge, namespace: shop}
spec:
  gatewayClassName: maille
  infrastructure:
    parametersRef: {group: maille.dev, kind: GatewayParameters, name: edge}
  listeners:
    - {name: http, protocol: HTTP, port: 80}
    - name: https
      protocol: HTTPS
      port: 443
      tls:
        certificateRefs: [{name: site}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: site, namespace: shop}
spec:
  parentRefs:
    - {name: edge, sectionName: https}
  hostnames: [shop.example]
  rules:
    - backendRefs:
        - {name: web, port: 80}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: to-https, namespace: shop}
spec:
  parentRefs:
    - {name: edge, sectionName: http}
  rules:
    - filters:
        - type: RequestRedirect
          requestRedirect: {scheme: https, statusCode: 308}
