# Generated from controller/resources/src/kinds. Do not edit; run `UPDATE_DOCS=1 cargo unit -p maille-controller-resources definitions`.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
  labels:
    app.kubernetes.io/name: maille-crds
    app.kubernetes.io/part-of: maille
  name: authorizationpolicies.maille.dev
spec:
  group: maille.dev
  names:
    categories:
    - maille
    kind: AuthorizationPolicy
    listKind: AuthorizationPolicyList
    plural: authorizationpolicies
    singular: authorizationpolicy
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.action
      name: Action
      type: string
    - jsonPath: .spec.audit
      name: Audit
      type: boolean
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
        description: >-
          Controls which clients may call which workloads. Deny policies are evaluated
          first, and any match denies the request. Then, if any Allow policy applies to the
          port, one of its rules must match. A plaintext client has no identity, so it
          matches no Allow rule that names one, and every such Deny rule.
        properties:
          apiVersion:
            type: string
          kind:
            type: string
          metadata:
            type: object
          spec:
            properties:
              action:
                description: "The action to take when a rule matches. `RequireMTLS` has no rules, and gives the selected ports the mTLS mode `Strict`, whatever MeshSettings specifies. Default: `Allow`."
                enum:
                - Allow
                - Deny
                - RequireMTLS
                type: string
              audit:
                description: "Audit mode. Traffic that the policy would deny is allowed, counted and recorded in the access log. Default: `false`."
                type: boolean
              fallback:
                description: "Applies this `Allow` policy only to ports that no ordinary `Allow` policy covers. A fallback with a `selector` also replaces those without one. Default: `false`."
                type: boolean
              namespaceSelector:
                description: "Applies a policy of `maille-system` to the selected namespaces, or with `{}` to all. Such an `Allow` policy only adds access. Default: the policy's own namespace."
                properties:
                  matchExpressions:
                    description: "Requirements that a namespace must all meet. Default: none."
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
                    description: "Labels that a namespace must all have. Each has `kubernetes.io/metadata.name`. Default: none."
                    type: object
                type: object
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
              rules:
                description: "The policy matches if any rule matches. An empty rule (`{}`) matches everything. Default: none (`Allow` allows nothing, `Deny` denies nothing)."
                items:
                  properties:
                    from:
                      description: "The clients to match. Any one entry must match. Default: any client, including plaintext clients."
                      items:
                        properties:
                          claims:
                            description: "Conditions on the claims of the token that a JWTPolicy has verified. All must match. On an opaque connection, a rule with claims matches only in a `Deny` policy. Default: none."
                            items:
                              properties:
                                name:
                                  description: >-
                                    The name of a claim, with `.` for a nested one, as in `realm_access.roles`.
                                    `scope`, `scp` and `scopes` are split at spaces.
                                  type: string
                                notValues:
                                  description: "Values to exclude. A request without a token matches only in a `Deny` policy. Default: none."
                                  items:
                                    type: string
                                  type: array
                                values:
                                  description: "Values of the claim or of one of its elements, exact or with one `*` at the start or the end. Default: any, or no claim."
                                  items:
                                    type: string
                                  type: array
                              required:
                              - name
                              type: object
                            type: array
                          clientCertificate:
                            description: "Requires a client certificate that a gateway has verified. `{}` matches any such certificate. Only for a policy on a Gateway or its routes. Default: none."
                            properties:
                              dnsNames:
                                description: "DNS names among the subject alternative names. `*.example.com` matches subdomains at any depth. Default: any."
                                items:
                                  type: string
                                type: array
                              subjects:
                                description: "Subjects as in RFC 4514, such as `CN=till,O=Shop`, exact or with one trailing `*`. Default: any."
                                items:
                                  type: string
                                type: array
                              uris:
                                description: "URIs among the subject alternative names, exact or with one trailing `*`. Default: any."
                                items:
                                  type: string
                                type: array
                            type: object
                          identities:
                            description: "Client SPIFFE IDs, exact or with one trailing `*`. Default: any."
                            items:
                              type: string
                            type: array
                          namespaces:
                            description: "Namespaces of the client's identity. Without `trustDomains`, they are those of this mesh in an `Allow` policy, and those of every mesh in a `Deny` policy. Default: any."
                            items:
                              maxLength: 63
                              pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                              type: string
                            type: array
                          networks:
                            description: "Networks that contain the source address of the connection. Headers such as `X-Forwarded-For` are never used. Default: any."
                            items:
                              type: string
                            type: array
                          notIdentities:
                            description: "SPIFFE IDs that the client must not have. With this field, plaintext clients match only in a `Deny` policy. Default: none."
                            items:
                              type: string
                            type: array
                          notNamespaces:
                            description: "Namespaces that the client must not be in. With this field, plaintext clients match only in a `Deny` policy. Default: none."
                            items:
                              maxLength: 63
                              pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                              type: string
                            type: array
                          notNetworks:
                            description: "Networks that must not contain the source address of the connection. Default: none."
                            items:
                              type: string
                            type: array
                          trustDomains:
                            description: "Trust domains of the client's identity, to which `namespaces` and `notNamespaces` then refer. A source allows a client of a peered mesh only if it names that mesh's trust domain, here or in `identities`. With this field, a source matches no plaintext client. Default: none."
                            items:
                              type: string
                            type: array
                        type: object
                      type: array
                    to:
                      description: "The operations to match. Any one entry must match. Default: any operation."
                      items:
                        properties:
                          headers:
                            description: "Conditions on request headers. All must match. Default: none."
                            items:
                              properties:
                                name:
                                  description: The name of the header, in any letter case.
                                  maxLength: 256
                                  pattern: ^[-!#$%&'*+.^_`|~0-9A-Za-z]+$
                                  type: string
                                notValues:
                                  description: "Values to exclude. A request without the header has none of them. Default: none."
                                  items:
                                    type: string
                                  type: array
                                values:
                                  description: "Values of the header, exact or with one trailing `*`. A lone `*` matches if the header is present. Default: any, or no header."
                                  items:
                                    type: string
                                  type: array
                              required:
                              - name
                              type: object
                            type: array
                          hosts:
                            description: "Request hosts (`Host` or `:authority`). The request's letter case, port and trailing dot are ignored. `*.example.com` matches subdomains at any depth. Default: all."
                            items:
                              type: string
                            type: array
                          methods:
                            description: "HTTP methods. On an opaque connection, a rule with methods, paths, hosts or headers matches only in a `Deny` policy. Default: all."
                            items:
                              maxLength: 64
                              pattern: ^[-!#$%&'*+.^_`|~0-9A-Z]+$
                              type: string
                            type: array
                          notHosts:
                            description: "Request hosts to exclude. Default: none."
                            items:
                              type: string
                            type: array
                          notMethods:
                            description: "HTTP methods to exclude. Default: none."
                            items:
                              maxLength: 64
                              pattern: ^[-!#$%&'*+.^_`|~0-9A-Z]+$
                              type: string
                            type: array
                          notPaths:
                            description: "Request paths to exclude, exact or with one trailing `*`. Default: none."
                            items:
                              maxLength: 4096
                              pattern: ^(/.*|\*)$
                              type: string
                            type: array
                          notPorts:
                            description: "Ports of the workload to exclude. Default: none."
                            items:
                              maximum: 65535
                              minimum: 1
                              type: integer
                            type: array
                          paths:
                            description: "Request paths, exact or with one trailing `*`. Default: all."
                            items:
                              maxLength: 4096
                              pattern: ^(/.*|\*)$
                              type: string
                            type: array
                          ports:
                            description: "Ports of the workload, not of the Service. Default: all."
                            items:
                              maximum: 65535
                              minimum: 1
                              type: integer
                            type: array
                        type: object
                      type: array
                  type: object
                type: array
              selector:
                description: "Selects workloads by label. Mutually exclusive with `targetRef`. Default: all workloads in the namespace."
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
                description: "Selects the workloads behind a Service, on the Service's target ports. It can also select a Gateway, a listener, or a route or rule that has only Gateways as parents. Default: all workloads in the namespace."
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
        - message: selector and targetRef are mutually exclusive; remove one
          rule: "!(has(self.spec.selector) && has(self.spec.targetRef))"
    served: true
    storage: true
    subresources:
      status: {}
