# Generated from controller/resources/src/kinds. Do not edit; run `UPDATE_DOCS=1 cargo unit -p maille-controller-resources definitions`.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
  labels:
    app.kubernetes.io/name: maille-crds
    app.kubernetes.io/part-of: maille
  name: faultpolicies.maille.dev
spec:
  group: maille.dev
  names:
    categories:
    - maille
    kind: FaultPolicy
    listKind: FaultPolicyList
    plural: faultpolicies
    singular: faultpolicy
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.targetRef.name
      name: Target
      type: string
    - jsonPath: .spec.expiresAt
      name: Expires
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
        description: "Injects delays and failures into HTTP and gRPC requests, to test how clients handle them. The client's proxy injects them. One policy applies to a request: that of its rule, or else of its route, its port or its Service."
        properties:
          apiVersion:
            type: string
          kind:
            type: string
          metadata:
            type: object
          spec:
            properties:
              abort:
                description: "Fails requests with a status, without sending them. Mutually exclusive with `reset`. Default: none."
                properties:
                  grpcStatus:
                    description: "The gRPC status. It restricts the whole policy to gRPC calls. Default: none."
                    enum:
                    - CANCELLED
                    - UNKNOWN
                    - INVALID_ARGUMENT
                    - DEADLINE_EXCEEDED
                    - NOT_FOUND
                    - ALREADY_EXISTS
                    - PERMISSION_DENIED
                    - RESOURCE_EXHAUSTED
                    - FAILED_PRECONDITION
                    - ABORTED
                    - OUT_OF_RANGE
                    - UNIMPLEMENTED
                    - INTERNAL
                    - UNAVAILABLE
                    - DATA_LOSS
                    - UNAUTHENTICATED
                    type: string
                  httpStatus:
                    description: "The HTTP status. A gRPC call gets the gRPC status that corresponds to it. Set either this or `grpcStatus`. Default: none."
                    maximum: 599
                    minimum: 400
                    type: integer
                  percent:
                    description: The percentage of requests to abort.
                    maximum: 100
                    minimum: 0
                    type: integer
                required:
                - percent
                type: object
              delay:
                description: "Delays requests before they are sent, aborted or reset. Default: none."
                properties:
                  duration:
                    description: The length of the delay.
                    pattern: ^\+?(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+$
                    type: string
                  percent:
                    description: The percentage of requests to delay.
                    maximum: 100
                    minimum: 0
                    type: integer
                required:
                - percent
                - duration
                type: object
              expiresAt:
                description: "The time at which the faults stop, such as `2030-01-31T17:00:00Z`. Default: never."
                type: string
              headers:
                description: "Restricts the faults to requests that match all of these headers. Default: all requests."
                items:
                  properties:
                    name:
                      description: The header name (case-insensitive).
                      maxLength: 256
                      pattern: ^[-!#$%&'*+.^_`|~0-9A-Za-z]+$
                      type: string
                    type:
                      description: "The match type. A regular expression must match the whole value. Default: `Exact`."
                      enum:
                      - Exact
                      - RegularExpression
                      type: string
                    value:
                      description: The value to match.
                      type: string
                  required:
                  - name
                  - value
                  type: object
                type: array
              reset:
                description: "Fails requests as if the connection to the endpoint had been reset, without sending them. Default: none."
                properties:
                  percent:
                    description: The percentage of requests to reset.
                    maximum: 100
                    minimum: 0
                    type: integer
                required:
                - percent
                type: object
              targetRef:
                description: The Service or route to which the policy applies.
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
