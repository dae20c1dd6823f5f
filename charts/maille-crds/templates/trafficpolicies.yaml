# Generated from controller/resources/src/kinds. Do not edit; run `UPDATE_DOCS=1 cargo unit -p maille-controller-resources definitions`.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
  labels:
    app.kubernetes.io/name: maille-crds
    app.kubernetes.io/part-of: maille
  name: trafficpolicies.maille.dev
spec:
  group: maille.dev
  names:
    categories:
    - maille
    kind: TrafficPolicy
    listKind: TrafficPolicyList
    plural: trafficpolicies
    singular: trafficpolicy
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.targetRef.name
      name: Service
      type: string
    - jsonPath: .status.conditions[?(@.type=="Accepted")].status
      name: Accepted
      type: string
    - jsonPath: .status.conditions[?(@.type=="Live")].status
      name: Live
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: "Configures how clients call a Service: load balancing, retries, timeouts, outlier detection and circuit breaking. Unset fields come from `MeshSettings.spec.defaults`. A policy for one port takes precedence over a policy for all ports. With the label `maille.dev/unhealthy-fallback: \"true\"`, opaque connections go to unhealthy hosts while none is healthy, as requests do."
        properties:
          apiVersion:
            type: string
          kind:
            type: string
          metadata:
            type: object
          spec:
            properties:
              balancer:
                description: "The load balancing algorithm. Default: `roundRobin`."
                properties:
                  hashHeader:
                    description: "The request header to hash, for `ringHash` and `maglev`. Default: the client's address."
                    maxLength: 256
                    pattern: ^[-!#$%&'*+.^_`|~0-9A-Za-z]+$
                    type: string
                  slowStart:
                    description: "The time over which a new endpoint's share of the traffic rises from a tenth to its full value, so that it can warm up. Not for `ringHash` and `maglev`. Default: off."
                    pattern: ^\+?(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+$
                    type: string
                  type:
                    description: "The algorithm. `roundRobin` picks each endpoint in turn. `peakEwma` picks the better of two random endpoints by latency and load, and `leastRequest` by load. `ringHash` and `maglev` use consistent hashing to keep a client on one endpoint. Default: `roundRobin`."
                    enum:
                    - peakEwma
                    - leastRequest
                    - roundRobin
                    - ringHash
                    - maglev
                    type: string
                type: object
              closeConnections:
                description: "Closes open opaque connections when their endpoint is removed from the Service, or becomes unhealthy. An expired lease alone closes none. Default: `false`."
                type: boolean
              connectTimeout:
                description: "The timeout for the TCP connection and the handshake, in every attempt. If it is unset, Maille's proxy waits 10s when it has no other endpoint to try. Default: 1s."
                pattern: ^\+?(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+$
                type: string
              ejection:
                description: "Outlier detection: temporarily ejects failing endpoints from load balancing. Default: off."
                properties:
                  baseTime:
                    description: "The duration of the first ejection. It grows with each further ejection. Default: 30s, or `maxTime` if that is shorter."
                    pattern: ^\+?(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+$
                    type: string
                  consecutiveErrors:
                    description: >-
                      The number of consecutive failures (5xx responses or connection errors) that
                      ejects an endpoint. 0 disables ejection.
                    maximum: 1000
                    minimum: 0
                    type: integer
                  interval:
                    description: "Each interval without an ejection shortens the endpoint's next ejection by one `baseTime`. Default: 10s."
                    pattern: ^\+?(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+$
                    type: string
                  maxPercent:
                    description: "The maximum percentage of endpoints that can be ejected at once. Default: 50, or 100 for an import and with `failover`."
                    maximum: 100
                    minimum: 0
                    type: integer
                  maxTime:
                    description: "The maximum duration of an ejection. Default: 5m, or `baseTime` if that is longer."
                    pattern: ^\+?(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+$
                    type: string
                required:
                - consecutiveErrors
                type: object
              failover:
                description: "With `OtherClusters`, the exports of this Service in peered meshes take the traffic that this mesh's endpoints cannot. The backends of its routes inherit that. Default: `None`."
                enum:
                - None
                - OtherClusters
                type: string
              limits:
                description: "Circuit breaker limits on each proxy's connections and requests to the Service. Default: none."
                properties:
                  maxConnections:
                    description: "The maximum number of connections. Default: none."
                    maximum: 1000000
                    minimum: 1
                    type: integer
                  maxPendingRequests:
                    description: "The maximum number of requests waiting for a connection. Default: none."
                    maximum: 1000000
                    minimum: 1
                    type: integer
                  maxRequests:
                    description: "The maximum number of requests in flight. Default: none."
                    maximum: 1000000
                    minimum: 1
                    type: integer
                type: object
              retries:
                description: "The retry policy. Without one, Maille's own proxy retries GET, HEAD, OPTIONS and TRACE requests once if the application evidently had not read them, or its host is silent. Default: off."
                properties:
                  attempts:
                    description: The maximum number of retries after the first attempt. 0 disables retries.
                    maximum: 10
                    minimum: 0
                    type: integer
                  backoff:
                    description: "Exponential backoff between retries: the delay doubles each time, with full jitter. Default: 25ms, at most 250ms."
                    properties:
                      base:
                        description: The delay before the first retry.
                        pattern: ^\+?(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+$
                        type: string
                      max:
                        description: "The maximum delay. Default: ten times `base`."
                        pattern: ^\+?(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+$
                        type: string
                    required:
                    - base
                    type: object
                  budget:
                    description: "The retry budget, which limits concurrent retries. Default: 20%, and at least 3 concurrent retries."
                    properties:
                      minConcurrency:
                        description: "The number of concurrent retries allowed regardless of `percent`. Default: 3."
                        maximum: 10000
                        minimum: 0
                        type: integer
                      percent:
                        description: >-
                          The maximum number of retries in flight, as a percentage of the requests in
                          flight.
                        maximum: 100
                        minimum: 0
                        type: integer
                    required:
                    - percent
                    type: object
                  "on":
                    description: "The conditions that trigger a retry. A number is an HTTP status code. A POST or PATCH that may have been processed is retried only for a gRPC status, unless the object has the label `maille.dev/retry-methods: all`. Default: connect-failure, refused-stream, gateway-error."
                    items:
                      x-kubernetes-int-or-string: true
                    type: array
                  perTryTimeout:
                    description: "The timeout for one attempt. Default: none."
                    pattern: ^\+?(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+$
                    type: string
                  "true":
                    description: Alias of `on`, which YAML 1.1 parsers read as `true` when it is not quoted.
                    items:
                      x-kubernetes-int-or-string: true
                    type: array
                required:
                - attempts
                type: object
              targetRef:
                description: The Service to which the policy applies.
                properties:
                  group:
                    description: "The API group, which is `maille.dev` for an ExternalService and `multicluster.x-k8s.io` for a ServiceImport. Default: core."
                    enum:
                    - ""
                    - maille.dev
                    - multicluster.x-k8s.io
                    type: string
                  kind:
                    description: "The kind of the target. Default: `Service`."
                    enum:
                    - Service
                    - ExternalService
                    - ServiceImport
                    type: string
                  name:
                    description: The name of a Service in the policy's namespace.
                    maxLength: 63
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                    type: string
                  port:
                    description: "Restricts the policy to one port of the Service. Default: all ports."
                    maximum: 65535
                    minimum: 1
                    type: integer
                required:
                - name
                type: object
              timeout:
                description: "The timeout for the whole request, including retries. A route's timeout takes precedence. `0s` disables the timeout. Default: none."
                pattern: ^\+?(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+$
                type: string
            required:
            - targetRef
            type: object
          status:
            description: The observed state of the resource, written by the controller.
            properties:
              conditions:
                items:
                  properties:
                    lastTransitionTime:
                      format: date-time
                      type: string
                    message:
                      description: A description of the problem and how to fix it.
                      type: string
                    observedGeneration:
                      description: The generation of the resource that this condition describes.
                      format: int64
                      type: integer
                    reason:
                      description: A machine-readable reason for the status.
                      type: string
                    status:
                      enum:
                      - "True"
                      - "False"
                      - Unknown
                      type: string
                    type:
                      description: "The condition type. `Accepted`: the mesh has accepted the resource as written. `Live`: every proxy has acknowledged it."
                      type: string
                  required:
                  - type
                  - status
                  - reason
                  - message
                  - lastTransitionTime
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
            type: object
        required:
        - spec
        type: object
    served: true
    storage: true
    subresources:
      status: {}
