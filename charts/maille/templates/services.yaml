# For peer discovery: resolves every controller, including those that are not ready.
apiVersion: v1
kind: Service
metadata:
  name: maille-peers
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "maille.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "maille.selector" . | nindent 4 }}
  ports:
    - name: peers
      port: 4701
---
# For sidecars and administrators: resolves only the controllers that are ready.
apiVersion: v1
kind: Service
metadata:
  name: maille
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "maille.labels" . | nindent 4 }}
spec:
  clusterIP: None
  selector:
    {{- include "maille.selector" . | nindent 4 }}
  ports:
    - name: xds
      port: 4700
    - name: admin
      port: 4702
---
# For the API server's webhook requests.
apiVersion: v1
kind: Service
metadata:
  name: maille-webhook
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "maille.labels" . | nindent 4 }}
spec:
  selector:
    {{- include "maille.selector" . | nindent 4 }}
  ports:
    - name: webhook
      port: 443
      targetPort: webhook
{{- if ne .Values.hosts.service "none" }}
---
# For sidecars on hosts outside the cluster. A client without a certificate or a token can only
# fetch the mesh's root certificates.
apiVersion: v1
kind: Service
metadata:
  name: maille-hosts
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "maille.labels" . | nindent 4 }}
  {{- with .Values.hosts.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.hosts.service }}
  {{- with .Values.hosts.sourceRanges }}
  loadBalancerSourceRanges:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  selector:
    {{- include "maille.selector" . | nindent 4 }}
  ports:
    - name: xds
      port: 4700
{{- end }}
{{- if .Values.bundleEndpoint.enabled }}
---
# For SPIFFE verifiers outside the mesh. It serves only the mesh's root certificates.
apiVersion: v1
kind: Service
metadata:
  name: maille-bundle
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "maille.labels" . | nindent 4 }}
spec:
  type: {{ .Values.bundleEndpoint.service }}
  selector:
    {{- include "maille.selector" . | nindent 4 }}
  ports:
    - name: https
      port: 443
      targetPort: bundle
{{- end }}
