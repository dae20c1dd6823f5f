apiVersion: v1
kind: ServiceAccount
metadata:
  name: maille-node
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "maille-node.labels" . | nindent 4 }}
automountServiceAccountToken: false
---
# Some clusters, such as GKE, admit pods of this priority class outside kube-system only if a
# ResourceQuota covers the class.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: maille-node
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "maille-node.labels" . | nindent 4 }}
spec:
  hard:
    # More than the node count of any cluster.
    pods: 20000
  scopeSelector:
    matchExpressions:
      - scopeName: PriorityClass
        operator: In
        values: [system-node-critical]
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: maille-node
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "maille-node.selector" . | nindent 4 }}
    {{- include "maille-node.labels" . | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "maille-node.selector" . | nindent 6 }}
  updateStrategy:
    # The new pod takes over the listening sockets while the old one still runs.
    rollingUpdate:
      maxSurge: 10%
      maxUnavailable: 0
  template:
    metadata:
      labels:
        {{- include "maille-node.selector" . | nindent 8 }}
        app.kubernetes.io/part-of: maille
      annotations:
        maille.dev/inject: disabled
    spec:
      serviceAccountName: maille-node
      automountServiceAccountToken: false
      enableServiceLinks: false
      # The daemon finds the pods by their processes, and enters their networks from the node's.
      hostPID: true
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      priorityClassName: system-node-critical
      nodeSelector:
        kubernetes.io/os: linux
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              # Virtual nodes have no host directories. A pod pending there would block the rollout.
              - matchExpressions:
                  - key: eks.amazonaws.com/compute-type
                    operator: NotIn
                    values: [fargate]
                  - key: type
                    operator: NotIn
                    values: [virtual-kubelet]
      tolerations:
        - operator: Exists
      # After the drain, the daemon removes the rules of the pods that leave the mesh.
      terminationGracePeriodSeconds: {{ add .Values.drainSeconds 45 }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ . }}
        {{- end }}
      {{- end }}
      initContainers:
        # The daemon needs both the proxy and the init image's iptables.
        - name: install
          image: {{ .Values.image.registry }}/maille-proxy:{{ .Values.image.tag | default .Chart.AppVersion }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [node, install]
          securityContext:
            runAsUser: 0
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              add: [NET_RAW]
              drop: [ALL]
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - name: programs
              mountPath: /opt/maille
      containers:
        - name: daemon
          image: {{ .Values.image.registry }}/maille-init:{{ .Values.image.tag | default .Chart.AppVersion }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [/opt/maille/maille-proxy, node]
          args:
            - --controllers=maille.{{ .Values.controlPlaneNamespace }}.svc.{{ .Values.clusterDomain }}.:4700
            - --trust-domain={{ .Values.trustDomain }}
            - --drain-timeout={{ .Values.drainSeconds }}s
            - --log={{ .Values.log.level }}
            {{- if eq .Values.log.format "json" }}
            - --json
            {{- end }}
          securityContext:
            privileged: true
            runAsUser: 0
            readOnlyRootFilesystem: true
          # There is no liveness probe, because a restart of the container stops all proxies.
          readinessProbe:
            exec:
              command: [/opt/maille/maille-proxy, node, ready]
            periodSeconds: 2
            timeoutSeconds: 10
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - name: programs
              mountPath: /opt/maille
              readOnly: true
            - name: state
              mountPath: /var/lib/maille-node
            - name: identity
              mountPath: /var/run/maille/identity
              readOnly: true
            - name: run
              mountPath: /run
      volumes:
        - name: programs
          emptyDir: {}
        # In the node's memory, because it has the pods' keys.
        - name: state
          hostPath:
            path: /run/maille-node
            type: DirectoryOrCreate
        - name: identity
          projected:
            sources:
              - serviceAccountToken:
                  audience: maille
                  expirationSeconds: 3600
                  path: token
              - configMap:
                  name: maille-roots
        - name: run
          emptyDir:
            medium: Memory
