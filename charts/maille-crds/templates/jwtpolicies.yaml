# Generated from controller/resources/src/kinds. Do not edit; run `UPDATE_DOCS=1 cargo unit -p maille-controller-resources definitions`.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
  labels:
    app.kubernetes.io/name: maille-crds
    app.kubernetes.io/part-of: maille
  name: jwtpolicies.maille.dev
spec:
  group: maille.dev
  names:
    categories:
    - maille
    kind: JWTPolicy
    listKind: JWTPolicyList
    plural: jwtpolicies
    singular: jwtpolicy
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.targetRef.name
      name: Target
      type: string
    - jsonPath: .status.conditions[?(@.type=="KeysReady")].reason
      name: Keys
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
          Requires a valid JSON Web Token in the requests to some workloads, or to a
          Gateway. The proxy verifies the token before it applies authorization policies.
          Opaque connections to the targeted ports are denied.
        properties:
          apiVersion:
            type: string
          kind:
            type: string
          metadata:
            type: object
          spec:
            properties:
              claimHeaders:
                description: "The claims to copy to request headers. A client cannot set these headers. Default: none."
                items:
                  properties:
                    claim:
                      description: >-
                        The name of a claim, with `.` for a nested one. A list or an object is copied
                        as JSON in base64.
                      type: string
                    header:
                      description: The name of the header. The header is absent if the claim is.
                      maxLength: 256
                      pattern: ^[-!#$%&'*+.^_`|~0-9A-Za-z]+$
                      type: string
                  required:
                  - claim
                  - header
                  type: object
                type: array
              closeStreamsOnExpiry:
                description: "Closes a WebSocket, an event stream or a gRPC stream when its token expires. Default: `false`."
                type: boolean
              exempt:
                description: "The requests that need no token. Any one entry must match. A valid token still provides its claims, and an invalid one is ignored. Default: none."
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
              issuers:
                description: The issuers whose tokens are accepted.
                items:
                  properties:
                    audienceClaims:
                      description: "The top-level claims that name the audience, such as `client_id` for Amazon Cognito's access tokens. Default: `aud`."
                      items:
                        type: string
                      type: array
                    audiences:
                      description: The accepted audiences. One of `audienceClaims` must contain one of them.
                      items:
                        type: string
                      minItems: 1
                      type: array
                    discoveryUrl:
                      description: "The URL of an OpenID Connect discovery document, which usually ends in `/.well-known/openid-configuration`. The leader fetches its `jwks_uri`. Default: none."
                      type: string
                    issuer:
                      description: The exact value of the `iss` claim.
                      type: string
                    jwks:
                      description: "The public keys, as the JSON text of a JWK Set. Default: none."
                      type: string
                    jwksUrl:
                      description: "The URL of a JWK Set, which the leader fetches. Default: none."
                      type: string
                    refreshInterval:
                      description: "The time between two fetches of the keys, from 1s to 24h. Default: `5m`."
                      pattern: ^\+?(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+$
                      type: string
                    tokenTypes:
                      description: "The accepted values of the token's `typ` header, such as `at+jwt`. Case and the prefix `application/` do not matter. Default: any, or no `typ`."
                      items:
                        type: string
                      type: array
                  required:
                  - issuer
                  - audiences
                  type: object
                minItems: 1
                type: array
              optional:
                description: "Admits a request that has none of the headers and cookies of `tokenSources`. It has no claims. Any other request still needs a valid token. Default: `false`."
                type: boolean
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
              tokenSources:
                description: "The headers and cookies that may hold the token. The first that a request has is verified, and the others are removed. Default: `Authorization: Bearer`."
                items:
                  properties:
                    cookie:
                      description: "The name of a cookie. Default: none."
                      type: string
                    header:
                      description: "The name of a header. Default: none."
                      maxLength: 256
                      pattern: ^[-!#$%&'*+.^_`|~0-9A-Za-z]+$
                      type: string
                    prefix:
                      description: "The text before the token in the header. Default: `\"Bearer \"` for `Authorization`, and else none."
                      type: string
                  type: object
                type: array
            required:
            - issuers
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
