# Generated from controller/resources/src/kinds. Do not edit; run `UPDATE_DOCS=1 cargo unit -p maille-controller-resources definitions`.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
  labels:
    app.kubernetes.io/name: maille-crds
    app.kubernetes.io/part-of: maille
  name: externalservices.maille.dev
spec:
  group: maille.dev
  names:
    categories:
    - maille
    kind: ExternalService
    listKind: ExternalServiceList
    plural: externalservices
    singular: externalservice
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.hosts
      name: Hosts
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
          Servers outside the mesh that the workloads of this namespace may reach,
          whatever their egress mode. An ExternalService in `maille-system` applies to all
          namespaces. Routes, a TrafficPolicy and a BackendTLSPolicy can attach to it.
        properties:
          apiVersion:
            type: string
          kind:
            type: string
          metadata:
            type: object
          spec:
            properties:
              gateway:
                description: "The Gateway through which the traffic to `hosts` leaves. It needs a listener with the protocol `maille.dev/egress`. Default: each sidecar connects to the hosts itself."
                properties:
                  name:
                    description: The name of the Gateway.
                    maxLength: 253
                    pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                    type: string
                  namespace:
                    description: "The namespace of the Gateway. Default: that of the ExternalService."
                    maxLength: 63
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                    type: string
                required:
                - name
                type: object
              hosts:
                description: "The DNS names of the servers. `*.example.com` matches all subdomains. The sidecar resolves the name itself, and ignores the address that the application chose. Default: none."
                items:
                  type: string
                type: array
              networks:
                description: "Address ranges to which connections are passed through, without routes or policies. Default: none."
                items:
                  type: string
                type: array
              ports:
                description: The ports of the servers. At least one is required.
                items:
                  properties:
                    appProtocol:
                      description: >-
                        The protocol that applications speak. The sidecar matches `hosts` against the
                        authority of an HTTP request, the SNI of a `tls` connection, or by the address of
                        a `tcp` connection.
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
                      description: "The port name, which a `sectionName` refers to. Default: none."
                      maxLength: 63
                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                      type: string
                    port:
                      description: The port that applications connect to.
                      maximum: 65535
                      minimum: 1
                      type: integer
                    targetPort:
                      description: "The port of `hosts` that the sidecar connects to. Default: same as `port`."
                      maximum: 65535
                      minimum: 1
                      type: integer
                  required:
                  - port
                  - appProtocol
                  type: object
                minItems: 1
                type: array
            required:
            - ports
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
