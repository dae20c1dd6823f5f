apiVersion: v1
kind: ConfigMap
metadata:
  name: maille-config
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "maille.labels" . | nindent 4 }}
  annotations:
    # Tells `maille check` whether to expect an injector, and where not to.
    maille.dev/injector: {{ .Values.injector.enabled | quote }}
    maille.dev/excluded-namespaces: {{ include "maille.excludedNames" . }}
data:
  controller.yaml: |
    {{- include "maille.configuration" . | nindent 4 }}
  {{- with .Values.externalCA.vault.caCertificate }}
  vault-ca.pem: {{ . | quote }}
  {{- end }}
