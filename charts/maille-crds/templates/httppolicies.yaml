# Generated from controller/resources/src/kinds. Do not edit; run `UPDATE_DOCS=1 cargo unit -p maille-controller-resources definitions`.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
  labels:
    app.kubernetes.io/name: maille-crds
    app.kubernetes.io/part-of: maille
  name: httppolicies.maille.dev
spec:
  group: maille.dev
  names:
    categories:
    - maille
    kind: HTTPPolicy
    listKind: HTTPPolicyList
    plural: httppolicies
    singular: httppolicy
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.targetRef.name
      name: Target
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
        description: "Sets how gateways treat requests and responses. A request takes each field from the most specific policy that has it: that of its rule, its route, its listener or its Gateway."
        properties:
          apiVersion:
            type: string
          kind:
            type: string
          metadata:
            type: object
          spec:
            properties:
              clientCertificateHeaders:
                description: "Describes the client's certificate in `ssl-client-*` headers, and removes the client's own. `Names` sends the result of the verification, the subject and the issuer. `Certificate` adds the certificate. Default: `None`."
                enum:
                - None
                - Names
                - Certificate
                type: string
              compatibility:
                description: "`IngressNginx` forwards paths as they are sent, sets `X-Scheme` and `X-Forwarded-Scheme`, and serves a host under any SNI. Only for an HTTPRoute. Default: none."
                enum:
                - IngressNginx
                type: string
              compression:
                description: "Compresses responses. `{}` enables it with the defaults. Default: off."
                properties:
                  algorithms:
                    description: "The algorithms, in order of preference. `[]` turns compression off. Default: `Zstd`, `Brotli`, `Gzip`."
                    items:
                      enum:
                      - Zstd
                      - Brotli
                      - Gzip
                      type: string
                    type: array
                  contentTypes:
                    description: "The media types to compress, exact or with one trailing `*`. Default: common text formats, without `text/event-stream`."
                    items:
                      type: string
                    type: array
                  minBytes:
                    description: "Responses with a smaller `Content-Length` are not compressed. Default: `256`."
                    maximum: 9007199254740991
                    minimum: 0
                    type: integer
                type: object
              cors:
                description: "Responds to `OPTIONS`, and adds CORS headers to every response, as ingress-nginx does. Default: none."
                properties:
                  allowCredentials:
                    description: "Whether requests may have cookies. Default: `false`."
                    type: boolean
                  allowHeaders:
                    description: "The request headers. Default: none."
                    items:
                      type: string
                    type: array
                  allowMethods:
                    description: "The methods. Default: none."
                    items:
                      type: string
                    type: array
                  allowOrigins:
                    description: >-
                      The origins, with any scheme. In `https://*.shop.example`, `*` is one label.
                      `*` alone is sent literally, also for a request without `Origin`, so it never
                      allows credentials.
                    items:
                      type: string
                    minItems: 1
                    type: array
                  exposeHeaders:
                    description: "The response headers that scripts may read. Default: none."
                    items:
                      type: string
                    type: array
                  maxAge:
                    description: "The seconds for which a browser may cache a preflight's result. Default: the browser's own."
                    maximum: 2147483647
                    minimum: 0
                    type: integer
                required:
                - allowOrigins
                type: object
              errorPages:
                description: "Replaces the content of error responses with pages from a Service. Default: none."
                properties:
                  backendRef:
                    description: "The Service that has the pages. Required unless `statuses` is empty. Default: none."
                    properties:
                      name:
                        description: The name of a Service in the policy's namespace.
                        maxLength: 63
                        pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                        type: string
                      port:
                        description: The port of the Service.
                        maximum: 65535
                        minimum: 1
                        type: integer
                    required:
                    - name
                    - port
                    type: object
                  statuses:
                    description: The statuses, from the backend or from the gateway. `[]` turns error pages off.
                    items:
                      maximum: 599
                      minimum: 400
                      type: integer
                    type: array
                required:
                - statuses
                type: object
              maxRequestBodyBytes:
                description: "The largest request body. A larger one gets 413. `0` means no limit. Default: no limit."
                maximum: 9007199254740991
                minimum: 0
                type: integer
              maxRequestsPerClient:
                description: "The requests that one client address may have in flight at each proxy, including open streams and WebSockets. A further one gets 429. `0` means no limit. Default: no limit."
                maximum: 1000000
                minimum: 0
                type: integer
              readTimeout:
                description: "The longest wait for the backend's response after the request, and for each further part of it. `0s` means no timeout. Default: no timeout."
                pattern: ^\+?(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+$
                type: string
              realIP:
                description: "Sets `X-Real-IP` to the client's address. Default: `false`."
                type: boolean
              requestID:
                description: "Adds a random `X-Request-ID` to a request that has none. Default: `false`."
                type: boolean
              response:
                description: "Responds after authorization, in place of the rule's backends or redirect. Only for an HTTPRoute. Default: none."
                properties:
                  body:
                    description: "The content, of at most 4,096 bytes. Default: none."
                    type: string
                  contentType:
                    description: "The media type of `body`. Default: `text/plain`."
                    type: string
                  location:
                    description: "The URL of a redirect. It may have `$scheme`, `$host`, `$http_host`, `$request_uri`, `$escaped_request_uri`, `$uri`, `$is_args`, `$args`, and `$1` to `$9` for the groups of the rule's path match. Default: none."
                    type: string
                  status:
                    description: The status.
                    maximum: 599
                    minimum: 200
                    type: integer
                required:
                - status
                type: object
              retry:
                description: "The `retry` of a rule that has none, as the standard CRDs require. Only for a rule of an HTTPRoute. Default: none."
                properties:
                  attempts:
                    description: "The maximum number of retries after the first attempt. Default: 1."
                    maximum: 10
                    minimum: 1
                    type: integer
                  backoff:
                    description: "The minimum delay before a retry. Later retries may wait up to ten times as long. Default: no minimum, and at most 250ms."
                    pattern: ^\+?(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+$
                    type: string
                  codes:
                    description: "The HTTP status codes to retry. Default: none."
                    items:
                      maximum: 599
                      minimum: 400
                      type: integer
                    type: array
                type: object
              rewrite:
                description: "Replaces the path after authorization. Only for an HTTPRoute. Default: none."
                properties:
                  pattern:
                    description: "An RE2 expression that is searched in the path. A path without a match stays unchanged. Default: the rule's path match."
                    type: string
                  substitution:
                    description: >-
                      The whole new path, with `$1` to `$9` for the groups. It may have a query,
                      which precedes the request's. A final `?` drops the request's query.
                    type: string
                required:
                - substitution
                type: object
              sendTimeout:
                description: "The longest wait for the backend to accept more of the request body. `0s` means no timeout. Default: no timeout."
                pattern: ^\+?(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+$
                type: string
              sessionPersistence:
                description: "The `sessionPersistence` of a rule that has none, as the standard CRDs require. Only for a rule of an HTTPRoute. Default: none."
                properties:
                  absoluteTimeout:
                    description: "How long a session lasts after it was established, at least `1s`. Default: no limit."
                    pattern: ^\+?(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+$
                    type: string
                  cookieConfig:
                    description: "Settings for the type `Cookie`. Default: none."
                    properties:
                      lifetimeType:
                        description: "A `Permanent` cookie has `absoluteTimeout` as its `Max-Age`. A `Session` cookie lasts until the browser exits. Default: `Session`."
                        enum:
                        - Session
                        - Permanent
                        type: string
                    type: object
                  sessionName:
                    description: "The name of the cookie or header, up to 128 characters. Rules must not share a name. Default: `x-session-` and a hash of the names of the route and the rule."
                    maxLength: 256
                    pattern: ^[-!#$%&'*+.^_`|~0-9A-Za-z]+$
                    type: string
                  type:
                    description: "Where the session token is carried. Default: `Cookie`."
                    enum:
                    - Cookie
                    - Header
                    type: string
                type: object
              targetRef:
                description: The Gateway, listener, route or rule to which the policy applies.
                properties:
                  group:
                    description: "The API group. Default: the group of `kind`."
                    enum:
                    - ""
                    - gateway.networking.k8s.io
                    type: string
                  kind:
                    description: "The kind of the target. Default: `Service`."
                    enum:
                    - Service
                    - HTTPRoute
                    - GRPCRoute
                    - TLSRoute
                    - TCPRoute
                    - Gateway
                    type: string
                  name:
                    description: The name of the target, in the policy's namespace.
                    maxLength: 253
                    pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                    type: string
                  port:
                    description: "Restricts the policy to one port of a Service. Default: all ports."
                    maximum: 65535
                    minimum: 1
                    type: integer
                  sectionName:
                    description: "Restricts the policy to a route's rule or a Gateway's listener with this name. Default: all."
                    maxLength: 253
                    pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                    type: string
                required:
                - name
                type: object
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
