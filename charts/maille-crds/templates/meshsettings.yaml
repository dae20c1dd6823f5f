# Generated from controller/resources/src/kinds. Do not edit; run `UPDATE_DOCS=1 cargo unit -p maille-controller-resources definitions`.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
  labels:
    app.kubernetes.io/name: maille-crds
    app.kubernetes.io/part-of: maille
  name: meshsettings.maille.dev
spec:
  group: maille.dev
  names:
    categories:
    - maille
    kind: MeshSettings
    listKind: MeshSettingsList
    plural: meshsettings
    singular: meshsettings
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.mtls.mode
      name: mTLS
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
        description: "Mesh-wide settings. A mesh has one MeshSettings, named `default`, and a write replaces all of it. A write that sets a field is rejected if it also ends a protection by omitting it: strict mTLS, `mtls.port`, the denial of requests or of egress, or `jwt.allowedUrls`. To end one, name the weaker value, or only remove fields."
        properties:
          apiVersion:
            type: string
          kind:
            type: string
          metadata:
            type: object
          spec:
            properties:
              accessLog:
                description: "Access logging. Sidecars log each inbound request and opaque connection to standard output. Default: none."
                properties:
                  fields:
                    description: "The only fields of the `json` format, such as `time` and `status`. Default: all."
                    items:
                      type: string
                    type: array
                  format:
                    description: "The access log format. `none` disables the log. Default: `none`."
                    enum:
                    - none
                    - apache
                    - json
                    type: string
                  headers:
                    description: "At most 16 request headers that the `json` format adds. `x-tenant` becomes the field `header_x_tenant`. The values of credentials and of queries are hidden. Default: none."
                    items:
                      maxLength: 256
                      pattern: ^[-!#$%&'*+.^_`|~0-9A-Za-z]+$
                      type: string
                    type: array
                  outbound:
                    description: "Whether the `json` format also has the calls that a workload makes. Default: false."
                    type: boolean
                  overrides:
                    description: "Formats for parts of the mesh. An override with labels takes precedence over one for a whole namespace. A setting on a Workload or pod takes precedence over both. Default: none."
                    items:
                      properties:
                        format:
                          description: The format for the selected workloads.
                          enum:
                          - none
                          - apache
                          - json
                          type: string
                        matchLabels:
                          additionalProperties:
                            type: string
                          description: "Restricts the override to workloads with these labels. Default: all workloads in the namespace."
                          type: object
                        namespace:
                          description: The namespace to which the override applies.
                          maxLength: 63
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          type: string
                      required:
                      - namespace
                      - format
                      type: object
                    type: array
                type: object
              acme:
                description: "The addresses at which ACME servers may be reached. Default: the defaults of its fields."
                properties:
                  allowedNetworks:
                    description: "Exceptions to the rule that the leader never connects to a loopback, link-local or cloud metadata address. Default: none."
                    items:
                      type: string
                    type: array
                type: object
              defaultAuthorization:
                description: "The action for ports to which no `Allow` AuthorizationPolicy applies. `Audit` allows the traffic and counts what `Deny` would reject. Default: `Allow`."
                enum:
                - Allow
                - Audit
                - Deny
                type: string
              defaults:
                description: "Default traffic settings, used unless a TrafficPolicy overrides them. Default: see TrafficPolicy."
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
                  timeout:
                    description: "The timeout for the whole request, including retries. A route's timeout takes precedence. `0s` disables the timeout. Default: none."
                    pattern: ^\+?(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+$
                    type: string
                type: object
              dns:
                description: "DNS settings. Default: the defaults of its fields."
                properties:
                  ttl:
                    description: "The time to live of DNS responses, up to 1h. Default: 5s."
                    pattern: ^\+?(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+$
                    type: string
                type: object
              egress:
                description: "The action for destinations that are neither in the mesh nor in an ExternalService. Default: allow."
                properties:
                  mode:
                    description: "The mode of namespaces without an override. `Audit` allows the traffic, and marks what `Deny` would reject. Default: `Allow`."
                    enum:
                    - Allow
                    - Audit
                    - Deny
                    type: string
                  overrides:
                    description: "The modes of single namespaces. Default: none."
                    items:
                      properties:
                        mode:
                          description: The mode for these clients.
                          enum:
                          - Allow
                          - Audit
                          - Deny
                          type: string
                        namespace:
                          description: The namespace of the clients.
                          maxLength: 63
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          type: string
                      required:
                      - namespace
                      - mode
                      type: object
                    type: array
                type: object
              identity:
                description: "Workload certificate settings. Default: the defaults of its fields."
                properties:
                  leafLifetime:
                    description: "The lifetime of workload certificates, from 10m to 48h. Default: 24h."
                    pattern: ^\+?(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+$
                    type: string
                type: object
              jwt:
                description: "The URLs from which the keys of a JWTPolicy may be fetched. Default: the defaults of its fields."
                properties:
                  allowedNetworks:
                    description: "Exceptions to the rule that the leader never connects to a loopback, link-local or cloud metadata address. Default: none."
                    items:
                      type: string
                    type: array
                  allowedUrls:
                    description: "The URLs that the leader may fetch, exact or with one trailing `*` in the path. An `http` URL must be listed. Default: all `https` URLs."
                    items:
                      type: string
                    type: array
                  caCertificates:
                    description: "The certificates of CAs or of self-signed servers, in PEM. They are trusted in addition to the system's roots. Default: none."
                    type: string
                type: object
              metrics:
                description: "The buckets and labels of the proxies' metrics. Default: the defaults of its fields."
                properties:
                  buckets:
                    description: "The upper bounds of the latency histograms, ascending, and at most 32. A change resets the histograms. Default: 17 bounds from 1 ms to 30 s."
                    items:
                      pattern: ^\+?(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+$
                      type: string
                    type: array
                  labels:
                    description: "The keys of at most 8 workload labels that each series has. `app.kubernetes.io/version` becomes `label_app_kubernetes_io_version`. Default: none."
                    items:
                      type: string
                    type: array
                  zone:
                    description: "Whether each series has the workload's zone, in the label `zone`. Default: false."
                    type: boolean
                type: object
              mtls:
                description: "The mutual TLS (mTLS) mode, which controls whether plaintext is accepted. Default: permissive."
                properties:
                  mode:
                    description: "The mesh-wide mode. `Strict` rejects plaintext. Default: `Permissive`."
                    enum:
                    - Permissive
                    - Strict
                    type: string
                  overrides:
                    description: "Modes for parts of the mesh. The most specific override wins: ports, then labels, then namespace. Default: none."
                    items:
                      properties:
                        allNamespaces:
                          description: "Applies the override to its `ports` in every namespace. An override that names a namespace wins a tie. Default: `false`."
                          type: boolean
                        matchLabels:
                          additionalProperties:
                            type: string
                          description: "Restricts the override to workloads with these labels. Default: all workloads in the namespace."
                          type: object
                        mode:
                          description: The mode for the selected workloads and ports.
                          enum:
                          - Permissive
                          - Strict
                          type: string
                        namespace:
                          description: "The namespace to which the override applies. Required without `allNamespaces`. Default: none."
                          maxLength: 63
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          type: string
                        ports:
                          description: "Restricts the override to these workload ports. Default: all ports."
                          items:
                            maximum: 65535
                            minimum: 1
                            type: integer
                          type: array
                      required:
                      - mode
                      type: object
                    type: array
                  port:
                    description: "The port that carries mTLS between proxies. With `Application`, NetworkPolicies and firewalls see the same ports as without the mesh. In a mesh with traffic, go through the values in order. Default: `Application`, or `Mesh` in a mesh that was founded with that."
                    enum:
                    - Mesh
                    - PreferMesh
                    - PreferApplication
                    - Application
                    type: string
                type: object
              tap:
                description: "The header and query values that `maille tap` may show. Default: a few common headers."
                properties:
                  headers:
                    description: "Request headers whose values are shown, in addition to `accept`, `content-length`, `content-type`, `grpc-timeout`, `host`, `traceparent`, `user-agent` and `x-request-id`. Default: none."
                    items:
                      maxLength: 256
                      pattern: ^[-!#$%&'*+.^_`|~0-9A-Za-z]+$
                      type: string
                    type: array
                  queryParameters:
                    description: "Query parameters whose values are shown, also in the access log. Names are case-sensitive. Default: none."
                    items:
                      type: string
                    type: array
                type: object
              tracing:
                description: "Distributed tracing. Sidecars propagate the trace context of HTTP and gRPC requests, and send spans to an OpenTelemetry collector. Default: off."
                properties:
                  collector:
                    description: The port that receives spans by OTLP.
                    properties:
                      kind:
                        description: "The kind of the collector. An `ExternalService` must be in `maille-system`, and its `BackendTLSPolicy` turns on TLS. Default: `Service`."
                        enum:
                        - Service
                        - ExternalService
                        - ServiceImport
                        type: string
                      name:
                        description: The name of the Service.
                        maxLength: 63
                        pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                        type: string
                      namespace:
                        description: The namespace of the Service.
                        maxLength: 63
                        pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                        type: string
                      port:
                        description: A port of the Service, usually 4317.
                        maximum: 65535
                        minimum: 1
                        type: integer
                    required:
                    - name
                    - namespace
                    - port
                    type: object
                  headersFrom:
                    description: "A Secret in `maille-system` whose key `otlp-headers` has the headers of each export, such as `authorization=Bearer abc,x-tenant=shop`. Every workload can read them. Default: no headers."
                    properties:
                      name:
                        description: The name of the Secret.
                        maxLength: 253
                        pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                        type: string
                    required:
                    - name
                    type: object
                  path:
                    description: "The path for the protocol `http`. Default: `/v1/traces`."
                    type: string
                  protocol:
                    description: "The transport of OTLP. Default: `grpc`."
                    enum:
                    - grpc
                    - http
                    type: string
                  sampling:
                    description: "The share of requests that start a trace. A request that carries a sampling decision keeps that decision. Default: 1 percent."
                    properties:
                      fraction:
                        description: "The share as a fraction, such as 1/1000 for 0.1 percent. Mutually exclusive with `percent`. Default: see `percent`."
                        properties:
                          denominator:
                            description: "The denominator. Default: 100."
                            maximum: 2147483647
                            minimum: 1
                            type: integer
                          numerator:
                            description: The numerator. Must not exceed the denominator.
                            maximum: 2147483647
                            minimum: 0
                            type: integer
                        required:
                        - numerator
                        type: object
                      percent:
                        description: "The share as a percentage. With 0, sidecars only continue the traces that others start. Default: 1."
                        maximum: 100
                        minimum: 0
                        type: integer
                    type: object
                required:
                - collector
                type: object
              vipRange:
                description: "The ranges from which virtual IPs are allocated. Default: the defaults of its fields."
                properties:
                  v4:
                    description: "The IPv4 range, with at least 256 addresses (a /24). Default: `240.0.0.0/4`."
                    type: string
                  v6:
                    description: "The IPv6 range, with at least 65,536 addresses (a /112). Default: `fd4d:6169:6c6c:65::/64`."
                    type: string
                type: object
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
        x-kubernetes-validations:
        - message: the MeshSettings resource must be named default
          rule: self.metadata.name == 'default'
    served: true
    storage: true
    subresources:
      status: {}
