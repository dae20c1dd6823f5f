{{- if .Values.backup.enabled }}
# The backup connects as a Kubernetes user does, with a new certificate in each run. It mounts no
# Secret, so a rotation of the cluster's secrets does not affect it.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: maille-backup
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "maille.labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: maille-backup
  labels:
    {{- include "maille.labels" . | nindent 4 }}
rules:
  - apiGroups: [certificates.k8s.io]
    resources: [certificatesigningrequests]
    verbs: [create, get]
  - apiGroups: [maille.dev]
    resources: [controllers]
    verbs: [get]
  - apiGroups: [maille.dev]
    resources: [snapshots]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: maille-backup
  labels:
    {{- include "maille.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: maille-backup
subjects:
  - kind: ServiceAccount
    name: maille-backup
    namespace: {{ .Release.Namespace }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: maille-backup
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "maille.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: maille-connect
subjects:
  - kind: ServiceAccount
    name: maille-backup
    namespace: {{ .Release.Namespace }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: maille-backup
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "maille.labels" . | nindent 4 }}
data:
  kubeconfig: |
    current-context: local
    contexts:
      - name: local
        context: {cluster: local, user: backup}
    clusters:
      - name: local
        cluster:
          server: https://kubernetes.default.svc
          certificate-authority: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt
    users:
      - name: backup
        user:
          tokenFile: /var/run/secrets/kubernetes.io/serviceaccount/token
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: maille-backup
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "maille.labels" . | nindent 4 }}
spec:
  schedule: {{ .Values.backup.schedule | quote }}
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A pod that cannot start would block all later runs.
      activeDeadlineSeconds: 1800
      template:
        metadata:
          labels:
            app.kubernetes.io/name: maille-backup
            app.kubernetes.io/part-of: maille
          annotations:
            maille.dev/inject: disabled
        spec:
          serviceAccountName: maille-backup
          restartPolicy: Never
          enableServiceLinks: false
          {{- with .Values.image.pullSecrets }}
          imagePullSecrets:
            {{- range . }}
            - name: {{ . }}
            {{- end }}
          {{- end }}
          {{- with .Values.nodeSelector }}
          nodeSelector:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- with .Values.tolerations }}
          tolerations:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          securityContext:
            runAsNonRoot: true
            {{- /* OpenShift assigns the user and the group. */}}
            {{- if not .Values.openshift }}
            runAsUser: 2741
            runAsGroup: 2741
            fsGroup: 2741
            {{- end }}
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile:
              type: RuntimeDefault
          containers:
            - name: backup
              image: {{ .Values.image.registry }}/maille-controller:{{ include "maille.tag" . }}
              imagePullPolicy: {{ .Values.image.pullPolicy }}
              command:
                - /usr/bin/maille
                - --kubeconfig=/etc/maille/kubeconfig
                - --control-plane-namespace={{ .Release.Namespace }}
                - --timeout=5m
                - snapshot
                - backup
                - --keep={{ int .Values.backup.keep }}
                - /backups
              securityContext:
                {{- include "maille.containerSecurity" . | nindent 16 }}
              resources:
                {{- toYaml .Values.resources | nindent 16 }}
              volumeMounts:
                - name: kubeconfig
                  mountPath: /etc/maille
                  readOnly: true
                - name: backups
                  mountPath: /backups
          volumes:
            - name: kubeconfig
              configMap:
                name: maille-backup
            - name: backups
              persistentVolumeClaim:
                claimName: {{ .Values.backup.existingClaim | quote }}
{{- end }}
