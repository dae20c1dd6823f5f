# Generated from controller/resources/src/kinds. Do not edit; run `UPDATE_DOCS=1 cargo unit -p maille-controller-resources definitions`.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
  labels:
    app.kubernetes.io/name: maille-crds
    app.kubernetes.io/part-of: maille
  name: gatewayparameters.maille.dev
spec:
  group: maille.dev
  names:
    categories:
    - maille
    kind: GatewayParameters
    listKind: GatewayParametersList
    plural: gatewayparameters
    singular: gatewayparameters
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.replicas
      name: Replicas
      type: integer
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
          Configures the proxies of the Gateways that name this object in
          `spec.infrastructure.parametersRef`, or whose class does.
        properties:
          apiVersion:
            type: string
          kind:
            type: string
          metadata:
            type: object
          spec:
            properties:
              acme:
                description: "The ACME server that issues certificates to the listeners without `certificateRefs`, on hosts. Default: none."
                properties:
                  agreeToTerms:
                    description: Whether you agree to the server's terms of service. Must be `true`.
                    type: boolean
                  caCertificates:
                    description: "The certificates in PEM that verify the server, in addition to the system's roots. Default: none."
                    type: string
                  directory:
                    description: The `https` URL of the server's directory.
                    type: string
                  email:
                    description: "The contact address of the account. Default: none."
                    type: string
                  externalAccount:
                    description: "The account that the authority has given you, if its server requires one. Default: none."
                    properties:
                      keyID:
                        description: The identifier of the key.
                        type: string
                      secretName:
                        description: A Secret in the Gateway's namespace, whose key `acme-hmac` holds the MAC key.
                        maxLength: 253
                        pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                        type: string
                    required:
                    - keyID
                    - secretName
                    type: object
                required:
                - directory
                - agreeToTerms
                type: object
              autoscaling:
                description: "Scales the pods by their CPU use, instead of `replicas`. Default: none."
                properties:
                  maxReplicas:
                    description: The most pods.
                    maximum: 1000
                    minimum: 1
                    type: integer
                  minReplicas:
                    description: The fewest pods.
                    maximum: 1000
                    minimum: 1
                    type: integer
                  targetMillicores:
                    description: "The average CPU use of a pod to aim for, in thousandths of a core. Default: 400."
                    maximum: 256000
                    minimum: 1
                    type: integer
                required:
                - minReplicas
                - maxReplicas
                type: object
              bodyTimeout:
                description: "The timeout for a client that neither sends the rest of a request body nor reads the response. Default: `60s`."
                pattern: ^\+?(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+$
                type: string
              externalTrafficPolicy:
                description: "The policy of that Service. `Local` preserves the client's address. Default: `Local` for a new `LoadBalancer`, the current value for an existing one, and `Cluster` for a `NodePort`."
                enum:
                - Cluster
                - Local
                type: string
              headerTimeout:
                description: "The timeout for the PROXY header, the TLS handshake and the head of a request. Default: `10s`."
                pattern: ^\+?(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+$
                type: string
              idleTimeout:
                description: "The time after which an HTTP connection without requests is closed. Default: `75s`."
                pattern: ^\+?(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+$
                type: string
              image:
                description: "Holds the pods at one version while the control plane is upgraded. Default: they follow it."
                properties:
                  tag:
                    description: A tag of the installation's `maille-proxy` repository.
                    type: string
                required:
                - tag
                type: object
              imagePullSecrets:
                description: "The credentials for the proxy's image. Default: none."
                items:
                  properties:
                    name:
                      description: The name of the Secret, in the Gateway's namespace.
                      maxLength: 253
                      pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                      type: string
                  required:
                  - name
                  type: object
                type: array
              ipFamilies:
                description: "Its IP families, the primary one first. Default: those of the cluster."
                items:
                  enum:
                  - IPv4
                  - IPv6
                  type: string
                type: array
              ipFamilyPolicy:
                description: "Whether that Service has both IP families. Default: `SingleStack`."
                enum:
                - SingleStack
                - PreferDualStack
                - RequireDualStack
                type: string
              loadBalancerClass:
                description: "The implementation of a `LoadBalancer` Service. Kubernetes cannot change it for an existing one. Default: the cluster's."
                type: string
              loadBalancerSourceRanges:
                description: "The clients that the load balancer admits, if it supports that. Default: all."
                items:
                  type: string
                type: array
              maxConnections:
                description: "The limit on open client connections, for each proxy. Default: 20000."
                maximum: 10000000
                minimum: 1
                type: integer
              maxConnectionsPerClient:
                description: "The limit on open connections from one client address, for each proxy. Default: `maxConnections`."
                maximum: 10000000
                minimum: 1
                type: integer
              nodeSelector:
                additionalProperties:
                  type: string
                description: "The labels of the nodes that may run the pods. Default: none."
                type: object
              preservePaths:
                description: "Whether backends get the repeated slashes and the escapes of a path as the client sent them. Routes and policies still see the normalized path. Default: `false`."
                type: boolean
              priorityClassName:
                description: "The pods' PriorityClass. Those of the system are not allowed. Default: none."
                maxLength: 253
                pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                type: string
              proxyProtocol:
                description: "Whether every connection must start with a PROXY protocol header, of version 1 or 2. Default: `false`."
                type: boolean
              replicas:
                description: "The number of pods, on Kubernetes. Default: the current number, or 1."
                maximum: 1000
                minimum: 0
                type: integer
              resources:
                description: "The resources of the proxy's container, on Kubernetes. Default: none."
                properties:
                  limits:
                    additionalProperties:
                      type: string
                    description: "The limits as strings, such as `memory: 256Mi`. Default: none."
                    type: object
                  requests:
                    additionalProperties:
                      type: string
                    description: "The requested quantities as strings, such as `cpu: 100m`. Default: none."
                    type: object
                type: object
              serviceType:
                description: "The type of the Gateway's Kubernetes Service. Default: `LoadBalancer`."
                enum:
                - LoadBalancer
                - NodePort
                - ClusterIP
                type: string
              tolerations:
                description: "The taints that the pods tolerate. Default: none."
                items:
                  properties:
                    effect:
                      description: "The taint's effect. Default: any."
                      enum:
                      - NoSchedule
                      - PreferNoSchedule
                      - NoExecute
                      type: string
                    key:
                      description: "The taint's key. Default: any, which needs the operator `Exists`."
                      type: string
                    operator:
                      description: "Whether the taint's value must equal `value`. Default: `Equal`."
                      enum:
                      - Equal
                      - Exists
                      type: string
                    tolerationSeconds:
                      description: "The time for which a pod stays on a node with a `NoExecute` taint. Default: forever."
                      maximum: 31536000
                      minimum: 0
                      type: integer
                    value:
                      description: "The taint's value. Default: none."
                      type: string
                  type: object
                type: array
              topologySpreadConstraints:
                description: "The spread of the pods. Default: over nodes, where possible."
                items:
                  properties:
                    maxSkew:
                      description: "The largest difference between the numbers of pods. Default: 1."
                      maximum: 1000
                      minimum: 1
                      type: integer
                    topologyKey:
                      description: The label, such as `topology.kubernetes.io/zone`.
                      type: string
                    whenUnsatisfiable:
                      description: "The treatment of a pod that would exceed that difference. Default: `ScheduleAnyway`."
                      enum:
                      - ScheduleAnyway
                      - DoNotSchedule
                      type: string
                  required:
                  - topologyKey
                  type: object
                type: array
              trustedHops:
                description: "The number of proxies in front of the gateway whose `X-Forwarded-*` headers are trusted. Default: 0."
                maximum: 16
                minimum: 0
                type: integer
              trustedNetworks:
                description: "The networks of the proxies whose `X-Forwarded-*` headers are trusted. With `trustedHops`, only the nearest proxy must be in one. Default: none."
                items:
                  type: string
                type: array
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
