apiVersion: maille.dev/v1alpha1
kind: MeshSettings
metadata: {name: default, namespace: maille-system}
spec:
  mtls:
    mode: Permissive
    overrides:
    - {namespace: shop, mode: Strict}
    - {namespace: shop, ports: [9000], mode: Permissive}
  dns: {ttl: 7s}
  defaults: {connectTimeout: 2s, timeout: 30s}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec:
  selector: {app: web}
  ports:
  - {name: http, port: 80, targetPort: 8080, appProtocol: http}
  - {name: any, port: 81, targetPort: http}
---
apiVersion: v1
kind: Service
metadata: {name: web-v2, namespace: shop}
spec:
  selector: {app: web, version: v2}
  ports: [{port: 80, targetPort: 8080, appProtocol: http}]
---
apiVersion: v1
kind: Service
metadata: {name: api, namespace: shop}
spec:
  selector: {app: api}
  ports: [{port: 80, appProtocol: grpc}]
---
apiVersion: v1
kind: Service
metadata: {name: db, namespace: shop}
spec:
  selector: {app: db}
  ports: [{port: 5432, appProtocol: tcp}]
---
apiVersion: maille.dev/v1alpha1
kind: Workload
metadata: {name: legacy, namespace: shop, labels: {app: db}}
spec:
  addresses: [192.0.2.9]
  serviceAccount: database
  locality: us
  ports: [{name: sql, port: 5432, appProtocol: tcp}]
  upstreams:
  - {listen: "127.0.0.1:7000", service: {name: web, port: 80}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web, namespace: shop}
spec:
  parentRefs: [{kind: Service, name: web, port: 80}]
  rules:
  - matches:
    - path: {type: PathPrefix, value: /}
    backendRefs:
    - {name: web, port: 80, weight: 9}
    - name: web-v2
      port: 80
      weight: 1
      filters:
      - type: RequestHeaderModifier
        requestHeaderModifier: {set: [{name: X-Version, value: "2"}]}
  - name: api
    matches:
    - path: {type: PathPrefix, value: /api}
      method: GET
      headers: [{name: X-Debug, value: "1"}]
      queryParams: [{name: q, type: RegularExpression, value: "a.*"}]
    - path: {type: PathPrefix, value: /api/}
    filters:
    - type: URLRewrite
      urlRewrite: {hostname: api.internal, path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}
    - type: ResponseHeaderModifier
      responseHeaderModifier: {add: [{name: X-From, value: mesh}], remove: [Server]}
    backendRefs: [{name: api, port: 80}]
    timeouts: {request: 3s, backendRequest: 1s}
  - matches:
    - path: {type: PathPrefix, value: /old}
    filters:
    - type: RequestRedirect
      requestRedirect: {scheme: https, hostname: new.example, statusCode: 301, path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}
  - matches:
    - path: {type: RegularExpression, value: "/r[0-9]+"}
    filters:
    - type: URLRewrite
      urlRewrite: {path: {type: ReplaceFullPath, replaceFullPath: /r}}
    backendRefs: [{name: web, port: 80}]
  - matches:
    - path: {type: Exact, value: /nowhere}
    - path: {type: PathPrefix, value: /nowhere}
---
apiVersion: maille.dev/v1alpha1
kind: TrafficPolicy
metadata: {name: web, namespace: shop}
spec:
  targetRef: {kind: Service, name: web, port: 80}
  balancer: {type: ringHash, hashHeader: x-user}
  timeout: 10s
  retries:
    attempts: 2
    on: [connect-failure, 5xx, 429]
    perTryTimeout: 2s
    backoff: {base: 50ms}
    budget: {percent: 25, minConcurrency: 5}
  ejection: {consecutiveErrors: 5, baseTime: 20s}
  limits: {maxConnections: 100, maxRequests: 1000}
---
apiVersion: maille.dev/v1alpha1
kind: AuthorizationPolicy
metadata: {name: web-callers, namespace: shop}
spec:
  targetRef: {kind: Service, name: web, port: 80}
  routedBackends: Exempt
  action: Allow
  rules:
  - from: [{identities: ["spiffe://test.mesh/ns/shop/sa/*"]}, {namespaces: [ops]}]
    to: [{methods: [GET], paths: ["/api/*"]}]
---
apiVersion: maille.dev/v1alpha1
kind: AuthorizationPolicy
metadata: {name: no-guests, namespace: shop}
spec:
  action: Deny
  rules:
  - from: [{namespaces: [guests]}]
  - to: [{ports: [9000]}]
