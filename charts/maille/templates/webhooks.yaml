{{- if .Values.injector.enabled }}
# caBundle is omitted: the leader sets it, and updates it when the mesh's root CA changes.
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata:
  name: maille-injector
  labels:
    {{- include "maille.labels" . | nindent 4 }}
  annotations:
    # Stops AKS from modifying the selectors, which would fail the next Helm 4 or Argo CD upgrade.
    admissions.enforcer/disabled: "true"
webhooks:
  # By default, a pod that needs a sidecar is rejected while no controller responds, so that it
  # never starts outside the mesh.
  - name: namespace.inject.maille.dev
    {{- include "maille.injection" . | nindent 4 }}
    failurePolicy: {{ .Values.injector.failurePolicy }}
    {{- include "maille.marked" . | nindent 4 }}
    matchConditions:
      - name: wanted
        expression: >-
          {{- include "maille.said" . | nindent 10 }}
          .orValue('enabled') != 'disabled'
      - name: possible
        expression: >-
          !(
          {{- include "maille.impossible" . | nindent 10 }}
          )
  - name: pod.inject.maille.dev
    {{- include "maille.injection" . | nindent 4 }}
    failurePolicy: {{ .Values.injector.failurePolicy }}
    {{- include "maille.unmarked" . | nindent 4 }}
    matchConditions:
      - name: wanted
        expression: >-
          {{- include "maille.said" . | nindent 10 }}
          .orValue('disabled') != 'disabled'
      - name: possible
        expression: >-
          !(
          {{- include "maille.impossible" . | nindent 10 }}
          )
  {{- if .Values.node.enabled }}
  # A pod of the node mode gets an init container that waits until it is enrolled.
  - name: namespace.node.maille.dev
    {{- include "maille.injection" . | nindent 4 }}
    {{- include "maille.enrollable" . | nindent 4 }}
    namespaceSelector:
      matchExpressions:
        - key: maille.dev/sidecar
          operator: Exists
        {{- include "maille.excluded" . | nindent 8 }}
  - name: pod.node.maille.dev
    {{- include "maille.injection" . | nindent 4 }}
    {{- include "maille.enrollable" . | nindent 4 }}
    namespaceSelector:
      matchExpressions:
        {{- include "maille.excluded" . | nindent 8 }}
    objectSelector:
      matchExpressions:
        - key: maille.dev/sidecar
          operator: Exists
  # Fits a new node daemon beside the one that it replaces, so that it preempts no pod. A daemon
  # must be able to start while no controller responds.
  - name: daemon.node.maille.dev
    clientConfig:
      service:
        name: maille-webhook
        namespace: {{ .Release.Namespace }}
        path: /node-daemon
    rules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE]
        resources: [pods]
        scope: Namespaced
    admissionReviewVersions: [v1]
    sideEffects: None
    timeoutSeconds: 10
    failurePolicy: Ignore
    namespaceSelector:
      matchLabels:
        kubernetes.io/metadata.name: {{ .Values.node.namespace }}
    objectSelector:
      matchLabels:
        app.kubernetes.io/name: maille-node
  {{- end }}
  # A pod that requests a sidecar but cannot have one gets a warning. It is admitted even if no
  # controller responds.
  - name: namespace.refrain.maille.dev
    {{- include "maille.podCreation" . | nindent 4 }}
    {{- include "maille.advisory" . | nindent 4 }}
    {{- include "maille.marked" . | nindent 4 }}
    matchConditions:
      - name: wanted
        expression: >-
          {{- include "maille.said" . | nindent 10 }}
          .orValue('enabled') != 'disabled'
      - name: impossible
        expression: >-
          {{- include "maille.impossible" . | nindent 10 }}
  - name: pod.refrain.maille.dev
    {{- include "maille.podCreation" . | nindent 4 }}
    {{- include "maille.advisory" . | nindent 4 }}
    {{- include "maille.unmarked" . | nindent 4 }}
    matchConditions:
      - name: wanted
        expression: >-
          {{- include "maille.said" . | nindent 10 }}
          .orValue('disabled') != 'disabled'
      - name: impossible
        expression: >-
          {{- include "maille.impossible" . | nindent 10 }}
  # Keeps the rewritten probes and grace period when a pod's manifest is applied again. Other
  # updates must not depend on a controller.
  - name: update.inject.maille.dev
    clientConfig:
      service:
        name: maille-webhook
        namespace: {{ .Release.Namespace }}
        path: /update
    rules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [pods]
        scope: Namespaced
    admissionReviewVersions: [v1]
    sideEffects: None
    timeoutSeconds: 5
    failurePolicy: Ignore
    namespaceSelector:
      matchExpressions:
        {{- include "maille.excluded" . | nindent 8 }}
    matchConditions:
      - name: injected
        expression: >-
          oldObject.metadata.?annotations[?'maille.dev/original'].hasValue()
      - name: spec-changed
        expression: object.spec != oldObject.spec
{{- end }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata:
  name: maille-validator
  labels:
    {{- include "maille.labels" . | nindent 4 }}
  annotations:
    # Stops AKS from modifying the selectors, which would fail the next Helm 4 or Argo CD upgrade.
    admissions.enforcer/disabled: "true"
    # Tells the leader whether to fill `maille-guard`, which `kubectl apply` never deletes.
    maille.dev/protection-failure-policy: {{ .Values.protectionFailurePolicy }}
webhooks:
  # Only Maille reads these kinds, so each spec must pass its validation. The API server evaluates
  # the condition, so a rollback or the removal of a finalizer needs no controller.
  - name: kinds.validate.maille.dev
    {{- include "maille.validation" . | nindent 4 }}
    timeoutSeconds: 5
    failurePolicy: Fail
    rules:
      - apiGroups: [maille.dev]
        apiVersions: ["*"]
        operations: [CREATE, UPDATE]
        resources: ["*"]
    matchConditions:
      - name: spec-changed
        expression: {{ include "maille.specChanged" . }}
  # These objects are admitted without validation if no controller responds.
  - name: objects.validate.maille.dev
    {{- include "maille.validation" . | nindent 4 }}
    {{- include "maille.advisory" . | nindent 4 }}
    {{- include "maille.notExcluded" . | nindent 4 }}
    rules:
      # The versions that the controller reads. The API server converts other versions to one of
      # these, if the cluster serves it.
      - apiGroups: [gateway.networking.k8s.io]
        apiVersions: [v1, v1beta1, v1alpha3, v1alpha2]
        operations: [CREATE, UPDATE]
        resources: [httproutes, grpcroutes, tlsroutes, tcproutes]
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources:
          - services
          {{- if .Values.injector.enabled }}
          - namespaces
          {{- end }}
      # The labels of these kinds have an effect.
      - apiGroups: [maille.dev]
        apiVersions: ["*"]
        operations: [UPDATE]
        resources: [meshsettings, workloads]
      # A canary may lose its copy of a policy.
      - apiGroups: [maille.dev]
        apiVersions: ["*"]
        operations: [DELETE]
        resources: [authorizationpolicies, jwtpolicies, externalauthpolicies, basicauthpolicies, ratelimitpolicies]
      {{- if and .Values.gateways.enabled .Values.gateways.ingresses }}
      - apiGroups: [networking.k8s.io]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [ingresses]
      {{- end }}
    matchConditions:
      - name: changed
        expression: >-
          {{ include "maille.specChanged" . }}
          || {{ include "maille.labelsChanged" . }}
          || object.metadata.?annotations.orValue({}) != oldObject.metadata.?annotations.orValue({})
      - name: not-validated-above
        expression: >-
          request.kind.group != 'maille.dev' || request.operation == 'DELETE'
          || !({{ include "maille.specChanged" . }})
      - name: deleted-by-user
        expression: >-
          request.operation != 'DELETE' || !({{ include "maille.byKubernetes" . }})
      - name: service-has-settings-of-another-mesh
        expression: >-
          request.kind.kind != 'Service'
          || (has(object.metadata.labels) && object.metadata.labels.exists(name, name.contains('.linkerd.io/') || name.contains('istio.io/')))
          || (has(object.metadata.annotations) && object.metadata.annotations.exists(name, name.contains('.linkerd.io/') || name.contains('istio.io/')))
      - name: namespace-has-sidecar-settings
        expression: >-
          request.kind.kind != 'Namespace'
          || (has(object.metadata.labels) && 'maille.dev/inject' in object.metadata.labels)
          || (has(object.metadata.labels) && 'maille.dev/sidecar' in object.metadata.labels)
          || (has(object.metadata.annotations) && object.metadata.annotations.exists(name, name.contains('maille.dev/')))
          {{- if .Values.injector.linkerdCompat }}
          || (has(object.metadata.labels) && 'linkerd.io/inject' in object.metadata.labels)
          || (has(object.metadata.annotations) && object.metadata.annotations.exists(name, name.contains('linkerd.io/')))
          {{- end }}
  # Only warns, about a change that takes a policy's target away. The guard finds it by its name.
  - name: objects.protection.maille.dev
    clientConfig:
      service:
        name: maille-webhook
        namespace: {{ .Release.Namespace }}
        path: /protection
    admissionReviewVersions: [v1]
    sideEffects: None
    {{- include "maille.advisory" . | nindent 4 }}
    {{- include "maille.notExcluded" . | nindent 4 }}
    rules:
      - apiGroups: [maille.dev]
        apiVersions: ["*"]
        operations: [CREATE, UPDATE, DELETE]
        resources: [workloads, externalservices, gatewayparameters, meshsettings]
      - apiGroups: [gateway.networking.k8s.io]
        apiVersions: [v1, v1beta1, v1alpha3, v1alpha2]
        operations: [CREATE, UPDATE, DELETE]
        resources:
          [httproutes, grpcroutes, tlsroutes, tcproutes, gateways, gatewayclasses, listenersets, referencegrants]
      - apiGroups: [multicluster.x-k8s.io]
        apiVersions: ["*"]
        operations: [DELETE]
        resources: [serviceexports]
      - apiGroups: [discovery.k8s.io]
        apiVersions: [v1]
        operations: [CREATE, UPDATE, DELETE]
        resources: [endpointslices]
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [UPDATE, DELETE]
        resources: [services]
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [pods, namespaces]
      - apiGroups: [apps]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [deployments, statefulsets, daemonsets]
    # Skips the EndpointSlices that Kubernetes maintains.
    objectSelector:
      matchExpressions:
        - key: endpointslice.kubernetes.io/managed-by
          operator: NotIn
          values: [endpointslice-controller.k8s.io, endpointslicemirroring-controller.k8s.io]
        - key: kubernetes.io/service-name
          operator: NotIn
          values: [kubernetes]
    matchConditions:
      # Skips the mesh's own writes, and the deletions that follow from another.
      - name: by-user
        expression: >-
          !request.userInfo.username.startsWith('system:serviceaccount:{{ .Release.Namespace }}:maille')
          && !({{ include "maille.byKubernetes" . }})
      # The guard must never block the repair of the controllers.
      - name: not-the-control-plane
        expression: >-
          request.?namespace.orValue('') != '{{ .Release.Namespace }}'
          || !(request.kind.group in ['', 'apps', 'discovery.k8s.io'])
      - name: changed
        expression: >-
          request.operation != 'UPDATE' || request.kind.kind == 'EndpointSlice' ? true
          : request.kind.kind == 'Pod' ?
            oldObject.metadata.?annotations[?'maille.dev/injected'].hasValue()
            && {{ include "maille.labelsChanged" . }}
          : request.kind.kind == 'Service' ?
            object.spec.?selector.orValue({}) != oldObject.spec.?selector.orValue({})
            || object.spec.?ports.orValue([]) != oldObject.spec.?ports.orValue([])
            || object.spec.?type.orValue('') != oldObject.spec.?type.orValue('')
          : request.kind.group == 'apps' ?
            object.spec.template.?metadata.?labels.orValue({})
            != oldObject.spec.template.?metadata.?labels.orValue({})
            || ['maille.dev/inject', 'linkerd.io/inject'].exists(name,
              object.spec.template.?metadata.?annotations[?name].orValue('')
              != oldObject.spec.template.?metadata.?annotations[?name].orValue(''))
          : {{ include "maille.specChanged" . }}
            || {{ include "maille.labelsChanged" . }}
            || ['maille.dev/inject', 'linkerd.io/inject'].exists(name,
              object.metadata.?annotations[?name].orValue('')
              != oldObject.metadata.?annotations[?name].orValue(''))
{{- if eq .Values.protectionFailurePolicy "Fail" }}
---
# The leader copies the protection webhook here, for the namespaces on which policies depend. The
# copy rejects a change while no controller responds.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata:
  name: maille-guard
  labels:
    {{- include "maille.labels" . | nindent 4 }}
  annotations:
    # Stops AKS from modifying the selectors, which the leader would restore.
    admissions.enforcer/disabled: "true"
{{- end }}
