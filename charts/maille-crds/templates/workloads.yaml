# Generated from controller/resources/src/kinds. Do not edit; run `UPDATE_DOCS=1 cargo unit -p maille-controller-resources definitions`.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
  labels:
    app.kubernetes.io/name: maille-crds
    app.kubernetes.io/part-of: maille
  name: workloads.maille.dev
spec:
  group: maille.dev
  names:
    categories:
    - maille
    kind: Workload
    listKind: WorkloadList
    plural: workloads
    singular: workload
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.addresses
      name: Addresses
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
          An application on a host. Its labels are merged with those of the sidecar that
          registers under the same name, and take precedence. A Workload that has
          addresses, and has never had a sidecar, is a plaintext endpoint.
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
                description: "The access log format. The sidecar logs each inbound request and opaque connection to standard output. Default: see MeshSettings."
                enum:
                - none
                - apache
                - json
                type: string
              addresses:
                description: "Addresses at which the workload is reached in plaintext until a sidecar registers it. After that sidecar stops, they are used only if the label `maille.dev/plaintext-fallback` is `true`. With `false`, they are never used. Default: none (reachable only through its sidecar)."
                items:
                  type: string
                type: array
              group:
                description: "Makes this Workload stand for no single host. Instead, it admits all hosts that have its `serviceAccount` to a Kubernetes namespace, under any names. They keep the labels of their join token. Default: `false`."
                type: boolean
              locality:
                description: "The locality of the workload, for locality-aware load balancing. Default: none."
                type: string
              ports:
                description: "The ports that the workload listens on. Default: any."
                items:
                  properties:
                    appProtocol:
                      description: "The application protocol. Default: detected automatically."
                      enum:
                      - http
                      - http2
                      - grpc
                      - tcp
                      - tls
                      - https
                      - kubernetes.io/h2c
                      - kubernetes.io/ws
                      - kubernetes.io/wss
                      type: string
                    name:
                      description: "The port name, which a Service's `targetPort` can refer to. Default: none."
                      maxLength: 15
                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                      type: string
                    port:
                      description: The port number.
                      maximum: 65535
                      minimum: 1
                      type: integer
                  required:
                  - port
                  type: object
                type: array
              scope:
                description: "The Services that the workload calls besides its `upstreams`, each as `NAME`, `NAMESPACE/NAME`, `NAMESPACE/*`, or `./*` for its own namespace. Its Envoy gets only those, and refuses connections to others. Maille's sidecar preloads them, and can still call others. Default: all Services for Envoy, and its own namespace for Maille's sidecar."
                items:
                  type: string
                type: array
              serviceAccount:
                description: "The service account that its sidecar's identity must have. Default: any."
                maxLength: 253
                pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                type: string
              upstreams:
                description: "Explicit outbound listeners of the sidecar, for hosts without traffic redirection. Default: none."
                items:
                  properties:
                    listen:
                      description: The loopback address and port to listen on.
                      type: string
                    service:
                      description: The Service to which connections are forwarded.
                      properties:
                        kind:
                          description: "The kind of the destination. Default: `Service`."
                          enum:
                          - Service
                          - ServiceImport
                          type: string
                        name:
                          description: The name of the Service.
                          maxLength: 63
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          type: string
                        namespace:
                          description: "The namespace of the Service. Default: the workload's namespace."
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
                  required:
                  - listen
                  - service
                  type: object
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
