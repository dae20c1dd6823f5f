# Generated from controller/resources/src/kinds. Do not edit; run `UPDATE_DOCS=1 cargo unit -p maille-controller-resources definitions`.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
  labels:
    app.kubernetes.io/name: maille-crds
    app.kubernetes.io/part-of: maille
  name: ratelimitpolicies.maille.dev
spec:
  group: maille.dev
  names:
    categories:
    - maille
    kind: RateLimitPolicy
    listKind: RateLimitPolicyList
    plural: ratelimitpolicies
    singular: ratelimitpolicy
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.targetRef.name
      name: Target
      type: string
    - jsonPath: .spec.scope
      name: Scope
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
        description: >-
          Limits the rate of HTTP and gRPC requests. The server's sidecar or the gateway
          enforces the limits after authorization, and rejects excess requests with status
          429. A request must pass every policy that applies to it.
        properties:
          apiVersion:
            type: string
          kind:
            type: string
          metadata:
            type: object
          spec:
            properties:
              audit:
                description: "Counts the requests over a limit, but does not reject them. Default: `false`."
                type: boolean
              perKey:
                description: "Up to four limits that apply to each value of a key, such as each identity. Default: none."
                items:
                  properties:
                    burst:
                      description: "The number of requests that may arrive at once. Default: `requests`."
                      maximum: 100000000
                      minimum: 1
                      type: integer
                    claim:
                      description: "The name of the claim, if `key` is `Claim`. Default: none."
                      type: string
                    header:
                      description: "The name of the header, if `key` is `Header`. Default: none."
                      maxLength: 256
                      pattern: ^[-!#$%&'*+.^_`|~0-9A-Za-z]+$
                      type: string
                    key:
                      description: The attribute that separates clients. All requests without it share one limit.
                      enum:
                      - Identity
                      - Address
                      - Header
                      - Claim
                      type: string
                    requests:
                      description: The number of requests in each `unit` of time.
                      maximum: 100000000
                      minimum: 1
                      type: integer
                    unit:
                      description: "The unit of time. Default: `Second`."
                      enum:
                      - Second
                      - Minute
                      - Hour
                      type: string
                  required:
                  - key
                  - requests
                  type: object
                type: array
              ports:
                description: "Restricts the policy to these ports of the workloads, by number or by the name that each workload gives the port. Without `selector`, it covers them in the whole namespace. Mutually exclusive with `targetRef`. Default: all ports."
                items:
                  x-kubernetes-int-or-string: true
                minItems: 1
                type: array
              routedBackends:
                description: "Whether the policy extends to the other backends to which routes send its traffic, such as a canary or a mirror. Default: `Enforce`."
                enum:
                - Enforce
                - EnforceWherePossible
                - Exempt
                type: string
              scope:
                description: "Whether the limits hold for each replica, or for all together. Default: `Local`."
                enum:
                - Local
                - Mesh
                type: string
              selector:
                description: "Selects workloads by label. Mutually exclusive with `targetRef`. Default: none."
                properties:
                  matchExpressions:
                    description: "Requirements that a workload's labels must all meet. Default: none."
                    items:
                      properties:
                        key:
                          description: The key of the label.
                          type: string
                        operator:
                          description: "`In`, `NotIn`, `Exists` or `DoesNotExist`."
                          type: string
                        values:
                          description: "The values for `In` and `NotIn`. Default: none."
                          items:
                            type: string
                          type: array
                      required:
                      - key
                      - operator
                      type: object
                    type: array
                  matchLabels:
                    additionalProperties:
                      type: string
                    description: "Labels that a workload must all have. Default: none."
                    type: object
                type: object
              targetRef:
                description: "The Service, Gateway or route to which the policy applies. Default: none."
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
              total:
                description: "The limit for all requests together. Default: none."
                properties:
                  burst:
                    description: "The number of requests that may arrive at once. Default: `requests`."
                    maximum: 100000000
                    minimum: 1
                    type: integer
                  requests:
                    description: The number of requests in each `unit` of time.
                    maximum: 100000000
                    minimum: 1
                    type: integer
                  unit:
                    description: "The unit of time. Default: `Second`."
                    enum:
                    - Second
                    - Minute
                    - Hour
                    type: string
                required:
                - requests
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
    served: true
    storage: true
    subresources:
      status: {}
