# Generated from controller/resources/src/kinds. Do not edit; run `UPDATE_DOCS=1 cargo unit -p maille-controller-resources definitions`.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
  labels:
    app.kubernetes.io/name: maille-crds
    app.kubernetes.io/part-of: maille
  name: peerings.maille.dev
spec:
  group: maille.dev
  names:
    categories:
    - maille
    kind: Peering
    listKind: PeeringList
    plural: peerings
    singular: peering
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.trustDomain
      name: Trust Domain
      type: string
    - jsonPath: .status.conditions[?(@.type=="Connected")].status
      name: Connected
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
          Connects this mesh to another one, which needs a Peering for this one in turn.
          Each then trusts the other's identities, and imports the Services that the other
          exports. `maille peering` creates both objects.
        properties:
          apiVersion:
            type: string
          kind:
            type: string
          metadata:
            type: object
          spec:
            properties:
              connectTimeout:
                description: "The timeout for a TCP connection to the other mesh, and for its handshake. A longer timeout of a TrafficPolicy takes precedence. If both are unset, a proxy waits 10s when it has no other endpoint to try. Default: 2s."
                pattern: ^\+?(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+$
                type: string
              controllers:
                description: "The `host:port` of the other mesh's controllers, if its endpoints can be reached directly. Mutually exclusive with `gateways`. Default: none."
                items:
                  type: string
                type: array
              expireAfter:
                description: "How long the imports remain while the link between the controllers is down. Default: for ever."
                pattern: ^\+?(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+$
                type: string
              exportNamespaces:
                description: "The namespaces whose ServiceExports apply to the other mesh. Default: all."
                items:
                  maxLength: 63
                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                  type: string
                type: array
              gateways:
                description: "The `host:port` of the other mesh's `maille.dev/peering` listeners, through which all connections then pass. Mutually exclusive with `controllers`. Default: none."
                items:
                  type: string
                type: array
              importNamespaces:
                description: "The namespaces into which the other mesh's Services are imported. Default: all."
                items:
                  maxLength: 63
                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                  type: string
                type: array
              networks:
                description: "The networks that the other mesh's endpoints must be in, if they are reached directly. Default: any."
                items:
                  type: string
                type: array
              roots:
                description: >-
                  The other mesh's root certificates in PEM, for the first contact. Its later
                  roots arrive by themselves. Other certificates here, or a new line that starts with
                  `# reset`, discard those.
                type: string
              trustDomain:
                description: The other mesh's trust domain, which must differ from this mesh's.
                type: string
            required:
            - trustDomain
            - roots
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
