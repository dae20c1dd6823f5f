{{- if or (eq .Values.priorityClassName "system-cluster-critical") (eq .Values.priorityClassName "system-node-critical") }}
# Some clusters, such as GKE, admit pods of this priority class outside kube-system only if a
# ResourceQuota covers the class.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: maille-controller
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "maille.labels" . | nindent 4 }}
spec:
  hard:
    # Five controllers, plus terminating pods.
    pods: 10
  scopeSelector:
    matchExpressions:
      - scopeName: PriorityClass
        operator: In
        values: [{{ .Values.priorityClassName }}]
{{- end }}
