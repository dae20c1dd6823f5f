# Generated from controller/resources/src/kinds. Do not edit; run `UPDATE_DOCS=1 cargo unit -p maille-controller-resources definitions`.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
  labels:
    app.kubernetes.io/name: maille-crds
    app.kubernetes.io/part-of: maille
  name: basicauthpolicies.maille.dev
spec:
  group: maille.dev
  names:
    categories:
    - maille
    kind: BasicAuthPolicy
    listKind: BasicAuthPolicyList
    plural: basicauthpolicies
    singular: basicauthpolicy
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.targetRef.name
      name: Target
      type: string
    - jsonPath: .spec.secretRef.name
      name: Secret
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
          Requires a user name and a password in the requests to a Gateway or to one of
          its routes. The backend does not receive the `Authorization` header.
        properties:
          apiVersion:
            type: string
          kind:
            type: string
          metadata:
            type: object
          spec:
            properties:
              exempt:
                description: "The requests that need no password. Any one entry must match. Default: none."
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
              realm:
                description: "The name of the protected area, which some browsers show. Default: `Restricted`."
                type: string
              secretRef:
                description: A Secret whose key `auth` holds an htpasswd file.
                properties:
                  name:
                    description: The name of the Secret.
                    maxLength: 253
                    pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                    type: string
                  namespace:
                    description: "Its namespace. Another than the policy's needs a ReferenceGrant. Default: the policy's."
                    maxLength: 63
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                    type: string
                required:
                - name
                type: object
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
            - secretRef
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
