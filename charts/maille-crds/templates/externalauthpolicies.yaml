# Generated from controller/resources/src/kinds. Do not edit; run `UPDATE_DOCS=1 cargo unit -p maille-controller-resources definitions`.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
  labels:
    app.kubernetes.io/name: maille-crds
    app.kubernetes.io/part-of: maille
  name: externalauthpolicies.maille.dev
spec:
  group: maille.dev
  names:
    categories:
    - maille
    kind: ExternalAuthPolicy
    listKind: ExternalAuthPolicyList
    plural: externalauthpolicies
    singular: externalauthpolicy
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.targetRef.name
      name: Target
      type: string
    - jsonPath: .spec.backendRef.name
      name: Authorizer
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
          Sends a check to an authorizer for each request to some workloads, or to a
          Gateway. The request proceeds only if the authorizer allows it. Opaque connections to
          the targeted ports are denied.
        properties:
          apiVersion:
            type: string
          kind:
            type: string
          metadata:
            type: object
          spec:
            properties:
              backendRef:
                description: "The authorizer. A Service in another namespace needs a ReferenceGrant. Default: the gateway routes the check like a request for `http.checkPath` on the request's host."
                properties:
                  group:
                    description: "The API group, which is `maille.dev` for an ExternalService and `multicluster.x-k8s.io` for a ServiceImport. Default: core."
                    enum:
                    - ""
                    - core
                    - maille.dev
                    - multicluster.x-k8s.io
                    type: string
                  kind:
                    description: "The kind of the backend. Default: `Service`."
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
                    description: "The namespace of the Service. Default: the route's namespace."
                    maxLength: 63
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                    type: string
                  port:
                    description: A port of the Service.
                    maximum: 65535
                    minimum: 1
                    type: integer
                required:
                - name
                - port
                type: object
              exempt:
                description: "The requests that are not checked. Any one entry must match. Default: none."
                items:
                  properties:
                    methods:
                      description: "HTTP methods. Default: all."
                      items:
                        maxLength: 64
                        pattern: ^[-!#$%&'*+.^_`|~0-9A-Z]+$
                        type: string
                      type: array
                    notPaths:
                      description: "Request paths to exclude from this exemption. Only one entry of `exempt` may have them. Default: none."
                      items:
                        maxLength: 4096
                        pattern: ^(/.*|\*)$
                        type: string
                      type: array
                    paths:
                      description: "Request paths, exact or with one trailing `*`. Default: all."
                      items:
                        maxLength: 4096
                        pattern: ^(/.*|\*)$
                        type: string
                      type: array
                  type: object
                type: array
              grpc:
                description: "The settings for the protocol `GRPC`. Default: none."
                properties:
                  allowedHeaders:
                    description: "The request headers to send. Default: all."
                    items:
                      maxLength: 256
                      pattern: ^[-!#$%&'*+.^_`|~0-9A-Za-z]+$
                      type: string
                    type: array
                type: object
              http:
                description: "The settings for the protocol `HTTP`, which needs `path` or `checkPath`. Default: none."
                properties:
                  allowedHeaders:
                    description: "The request headers to send besides `Authorization`, or `*` for all. A policy also sends `Cookie`. Default: none."
                    items:
                      maxLength: 256
                      pattern: ^[-!#$%&'*+.^_`|~0-9A-Za-z]+$
                      type: string
                    type: array
                  allowedResponseHeaders:
                    description: "The authorizer's response headers to copy to the request. A client cannot set these headers. Default: none in a policy, and all in a route's filter."
                    items:
                      maxLength: 256
                      pattern: ^[-!#$%&'*+.^_`|~0-9A-Za-z]+$
                      type: string
                    type: array
                  checkPath:
                    description: "The path and query of every check, such as `/oauth2/auth`. Mutually exclusive with `path`. Default: none."
                    type: string
                  host:
                    description: "The `Host` of the check, with an optional port. Default: the request's, or the host of an ExternalService."
                    type: string
                  method:
                    description: "The method of the check. Default: `GET` with `checkPath`, and else the request's."
                    maxLength: 64
                    pattern: ^[-!#$%&'*+.^_`|~0-9A-Z]+$
                    type: string
                  path:
                    description: "A prefix for the request's path, which together are the path of the check. Default: none."
                    type: string
                  signInUrl:
                    description: "The URL or path to which clients are redirected if the authorizer responds with 401. It gets the parameter `rd` with the original URL, unless it has one. It may contain `$scheme`, `$host`, `$http_host`, `$request_uri`, `$escaped_request_uri` and `$request_method`. Default: none."
                    type: string
                type: object
              ports:
                description: "Restricts the policy to these ports of the workloads, by number or by the name that each workload gives the port. Without `selector`, it covers them in the whole namespace. Mutually exclusive with `targetRef`. Default: all ports."
                items:
                  x-kubernetes-int-or-string: true
                minItems: 1
                type: array
              protocol:
                description: "The authorizer's protocol. Default: `HTTP`."
                enum:
                - HTTP
                - GRPC
                type: string
              routedBackends:
                description: "Whether the policy extends to the other backends to which routes send its traffic, such as a canary or a mirror. Default: `Enforce`."
                enum:
                - Enforce
                - EnforceWherePossible
                - Exempt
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
                description: "The Service, port, Gateway, listener, route or rule to which the policy applies. The backends' sidecars enforce the policy of a route that has a Service as its parent. Default: none."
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
              timeout:
                description: "The time limit of a check, at most 60s. Default: `5s`."
                pattern: ^\+?(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+$
                type: string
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
