{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: maille-controller
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "maille.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "maille.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # Open to any source: sidecars, administrators, metrics scrapers, and the API server (whose
    # address cannot be selected here).
    - ports:
        - port: xds
        - port: admin
        - port: webhook
        - port: health
        {{- if .Values.bundleEndpoint.enabled }}
        - port: bundle
        {{- end }}
    - ports:
        - port: peers
      from:
        - podSelector:
            matchLabels:
              {{- include "maille.selector" . | nindent 14 }}
{{- end }}
