# Generated from controller/model/src/kinds. Do not edit; run `UPDATE_DOCS=1 cargo unit -p maille-controller-model definitions`.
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
