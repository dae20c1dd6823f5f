{{- /* Shared template fragments. `maille install` also renders these files, and supports
       only a subset of Helm's template language: see cli/charts/src/template/ before you use a new
       construct. */ -}}

{{- define "maille.labels" -}}
app.kubernetes.io/part-of: maille
app.kubernetes.io/instance: {{ .Release.Name }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
{{- end }}

{{- /* Selector labels of the controller pods. Never change them: a StatefulSet's selector is
       immutable. */ -}}
{{- define "maille.selector" -}}
app.kubernetes.io/name: maille-controller
{{- end }}

{{- /* The image tag. */ -}}
{{- define "maille.tag" -}}
{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{- /* The DNS domain of the Services in this namespace. */ -}}
{{- define "maille.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- /* The configuration of all controllers. Each derives its name and addresses from its
       hostname. The controller address for sidecars ends in a dot, which saves three DNS
       search-domain lookups. */ -}}
{{- define "maille.configuration" -}}
dataDir: /var/lib/maille/controller
secrets: /run/maille/secrets
adminSocket: /run/maille/admin.sock
trustDomain: {{ .Values.trustDomain }}
bootstrapExpect: {{ .Values.replicas }}
advertise:
  domain: maille-peers.{{ include "maille.domain" . }}
kubernetes:
  credentials: pod
  {{- if .Values.gateways.enabled }}
  gateways:
    enabled: true
    {{- if .Values.gateways.ingresses }}
    ingresses: true
    {{- end }}
    {{- with .Values.gateways.externalIPRanges }}
    externalIPRanges:
      {{- toYaml . | nindent 6 }}
    {{- end }}
  {{- end }}
log:
  level: {{ .Values.log.level | quote }}
  format: {{ .Values.log.format }}
webhook:
  listen: "[::]:8443"
  service: maille-webhook.{{ .Release.Namespace }}.svc
injection:
  proxyImage: {{ .Values.image.registry }}/maille-proxy:{{ include "maille.tag" . }}
  initImage: {{ .Values.image.registry }}/maille-init:{{ include "maille.tag" . }}
  {{- with .Values.injector.envoyImage }}
  envoyImage: {{ . }}
  {{- end }}
  imagePullPolicy: {{ .Values.image.pullPolicy }}
  controllers: ["maille.{{ include "maille.domain" . }}.:4700"]
  nativeSidecars: {{ .Values.injector.nativeSidecars }}
  cni: {{ .Values.cni.enabled }}
  linkerdCompat: {{ .Values.injector.linkerdCompat }}
  {{- with .Values.injector.linkerdIdentityDomain }}
  linkerdIdentityDomain: {{ quote . }}
  {{- end }}
  {{- if .Values.node.enabled }}
  nodeDaemon:
    namespace: {{ .Values.node.namespace }}
    excludedNamespaces:
      - {{ .Release.Namespace }}
      {{- range .Values.injector.excludedNamespaces }}
      - {{ . }}
      {{- end }}
  {{- end }}
  {{- with .Values.injector.defaults }}
  defaults:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- if .Values.rootSecret }}
root:
  certificate: /etc/maille-root/tls.crt
  key: /etc/maille-root/tls.key
{{- end }}
{{- if or .Values.externalCA.certManager.name .Values.externalCA.vault.address }}
externalCA:
  lifetime: {{ .Values.externalCA.lifetime }}
  {{- with .Values.externalCA.renewBefore }}
  renewBefore: {{ . }}
  {{- end }}
  {{- with .Values.externalCA.subject }}
  subject: {{ . | quote }}
  {{- end }}
  {{- if .Values.externalCA.certManager.name }}
  certManager:
    {{- toYaml .Values.externalCA.certManager | nindent 4 }}
  {{- end }}
  {{- if .Values.externalCA.vault.address }}
  vault:
    address: {{ .Values.externalCA.vault.address | quote }}
    path: {{ .Values.externalCA.vault.path | quote }}
    {{- with .Values.externalCA.vault.namespace }}
    namespace: {{ . | quote }}
    {{- end }}
    {{- if .Values.externalCA.vault.caCertificate }}
    caFile: /etc/maille/vault-ca.pem
    {{- end }}
    jwt:
      mount: {{ .Values.externalCA.vault.authMount | quote }}
      role: {{ .Values.externalCA.vault.role | quote }}
      tokenFile: /etc/maille-vault/token
  {{- end }}
{{- end }}
{{- if .Values.bundleEndpoint.enabled }}
bundleEndpoint:
  refreshHint: {{ .Values.bundleEndpoint.refreshHint }}
  {{- if .Values.bundleEndpoint.tlsSecret }}
  certificate: /etc/maille-bundle/tls.crt
  key: /etc/maille-bundle/tls.key
  {{- end }}
{{- end }}
backupMaxAge: {{ .Values.backup.maxAge }}
{{- with .Values.configuration }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- define "maille.containerSecurity" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities:
  drop: [ALL]
{{- end }}

{{- /* The fields that all webhooks for new pods share. */ -}}
{{- define "maille.podCreation" -}}
clientConfig:
  service:
    name: maille-webhook
    namespace: {{ .Release.Namespace }}
    path: /inject
rules:
  - apiGroups: [""]
    apiVersions: [v1]
    operations: [CREATE]
    resources: [pods]
    scope: Namespaced
admissionReviewVersions: [v1]
sideEffects: NoneOnDryRun
{{- end }}

{{- define "maille.injection" -}}
{{ include "maille.podCreation" . }}
timeoutSeconds: 5
reinvocationPolicy: IfNeeded
{{- end }}

{{- /* The fields of a webhook that an edit can do without. A controller responds within 1.5 s. */ -}}
{{- define "maille.advisory" -}}
timeoutSeconds: 2
failurePolicy: Ignore
{{- end }}

{{- /* Selects namespaces with injection enabled. The controllers keep a namespace's label in
       sync with its annotation. */ -}}
{{- define "maille.marked" -}}
namespaceSelector:
  matchExpressions:
    - key: maille.dev/inject
      operator: In
      values: [enabled]
    {{- include "maille.excluded" . | nindent 4 }}
{{- end }}

{{- /* Selects all other namespaces. */ -}}
{{- define "maille.unmarked" -}}
namespaceSelector:
  matchExpressions:
    - key: maille.dev/inject
      operator: NotIn
      values: [enabled]
    {{- include "maille.excluded" . | nindent 4 }}
{{- end }}

{{- /* CEL: the pod's own injection setting, if any. The injector reads the same keys in the
       same order. */ -}}
{{- define "maille.said" -}}
object.metadata.?annotations[?'maille.dev/inject']
.or(object.metadata.?labels[?'maille.dev/inject'])
{{- if .Values.injector.linkerdCompat }}
.or(object.metadata.?annotations[?'linkerd.io/inject'])
.or(object.metadata.?labels[?'linkerd.io/inject'])
{{- end }}
{{- end }}

{{- /* CEL: whether the pod cannot have a sidecar. The injector also skips these pods, and
       reports why. */ -}}
{{- define "maille.impossible" -}}
object.spec.?hostNetwork.orValue(false)
|| object.spec.?os.?name.orValue('') == 'windows'
|| object.spec.?nodeSelector[?'kubernetes.io/os'].orValue('') == 'windows'
|| object.spec.?schedulerName.orValue('') == 'fargate-scheduler'
{{- end }}

{{- /* The conditions of the webhooks for the node mode. */ -}}
{{- define "maille.enrollable" -}}
failurePolicy: {{ .Values.injector.failurePolicy }}
matchConditions:
  - name: wanted
    expression: >-
      {{- include "maille.said" . | nindent 6 }}
      .orValue('enabled') != 'disabled'
  - name: possible
    expression: >-
      !(
      {{- include "maille.impossible" . | nindent 6 }}
      )
{{- end }}

{{- define "maille.validation" -}}
clientConfig:
  service:
    name: maille-webhook
    namespace: {{ .Release.Namespace }}
    path: /validate
admissionReviewVersions: [v1]
sideEffects: None
{{- end }}

{{- /* CEL: whether the request is anything but an update that keeps the spec. */ -}}
{{- define "maille.specChanged" -}}
request.operation != 'UPDATE' || object.?spec.orValue({}) != oldObject.?spec.orValue({})
{{- end }}

{{- /* CEL: whether Kubernetes itself deletes an object, along with its namespace or owner. */ -}}
{{- define "maille.byKubernetes" -}}
request.userInfo.username in ['system:kube-controller-manager', 'system:serviceaccount:kube-system:namespace-controller', 'system:serviceaccount:kube-system:generic-garbage-collector']
{{- end }}

{{- /* CEL: whether an update changes the labels. */ -}}
{{- define "maille.labelsChanged" -}}
object.metadata.?labels.orValue({}) != oldObject.metadata.?labels.orValue({})
{{- end }}

{{- /* Unlike the injector's selectors, this includes the release namespace, which may have
       Gateways and routes. */ -}}
{{- define "maille.notExcluded" -}}
{{- with .Values.injector.excludedNamespaces -}}
namespaceSelector:
  matchExpressions:
    - key: kubernetes.io/metadata.name
      operator: NotIn
      values:
        {{- toYaml . | nindent 8 }}
{{- end }}
{{- end }}

{{- define "maille.excludedNames" -}}
"{{ range .Values.injector.excludedNamespaces }}{{ . }} {{ end }}"
{{- end }}

{{- define "maille.excluded" -}}
- key: kubernetes.io/metadata.name
  operator: NotIn
  values:
    - {{ .Release.Namespace }}
    {{- range .Values.injector.excludedNamespaces }}
    - {{ . }}
    {{- end }}
{{- end }}

{{/* The RBAC subjects of a list of groups. */}}
{{- define "maille.groups" }}
  {{- range . }}
  - apiGroup: rbac.authorization.k8s.io
    kind: Group
    name: {{ . | quote }}
  {{- end }}
{{- end }}
