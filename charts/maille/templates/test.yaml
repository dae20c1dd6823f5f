# `helm test` runs `maille check` inside the cluster. The namespace keeps users' objects out of it.
apiVersion: v1
kind: Pod
metadata:
  name: maille-check
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "maille.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    maille.dev/inject: disabled
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  {{- with .Values.image.pullSecrets }}
  imagePullSecrets:
    {{- range . }}
    - name: {{ . }}
    {{- end }}
  {{- end }}
  {{- with .Values.nodeSelector }}
  nodeSelector:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with .Values.tolerations }}
  tolerations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  securityContext:
    runAsNonRoot: true
    runAsUser: 2741
    runAsGroup: 2741
    fsGroup: 2741
    seccompProfile:
      type: RuntimeDefault
  containers:
    - name: check
      image: {{ .Values.image.registry }}/maille-controller:{{ include "maille.tag" . }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      command: [/usr/bin/maille, --admin=/etc/maille/admin, check, --retry-for=1m]
      args: ["--namespace={{ .Release.Namespace }}"]
      securityContext:
        {{- include "maille.containerSecurity" . | nindent 8 }}
      resources:
        {{- toYaml .Values.resources | nindent 8 }}
      volumeMounts:
        - name: admin
          mountPath: /etc/maille/admin
          readOnly: true
  volumes:
    - name: admin
      secret:
        secretName: maille-admin
        # 0440
        defaultMode: 288
