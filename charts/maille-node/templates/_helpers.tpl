{{- define "maille-node.labels" -}}
app.kubernetes.io/part-of: maille
app.kubernetes.io/instance: {{ .Release.Name }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
{{- end }}

{{- define "maille-node.selector" -}}
app.kubernetes.io/name: maille-node
{{- end }}
