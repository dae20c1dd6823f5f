apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: maille-controller
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "maille.selector" . | nindent 4 }}
    {{- include "maille.labels" . | nindent 4 }}
spec:
  serviceName: maille-peers
  replicas: {{ .Values.replicas }}
  # The controllers must start together to bootstrap the cluster. An upgrade still replaces one at a
  # time, and waits until each is ready.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "maille.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "maille.selector" . | nindent 8 }}
        app.kubernetes.io/part-of: maille
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        maille.dev/inject: disabled
        # Restarts the pods when the configuration changes.
        maille.dev/configuration: {{ include "maille.configuration" . | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: maille-controller
      {{- if .Values.hostNetwork }}
      hostNetwork: true
      # The controllers need cluster DNS to find each other.
      dnsPolicy: ClusterFirstWithHostNet
      {{- end }}
      enableServiceLinks: false
      # Covers the preStop sleep and the shutdown: a controller leaves the cluster (on scale-down)
      # or transfers leadership (on restart), and closes its streams.
      terminationGracePeriodSeconds: 35
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ . }}
        {{- end }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- if eq .Values.antiAffinity "required" }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- include "maille.selector" . | nindent 18 }}
      {{- end }}
      {{- if eq .Values.antiAffinity "preferred" }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "maille.selector" . | nindent 20 }}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "maille.selector" . | nindent 14 }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 2741
        runAsGroup: 2741
        fsGroup: 2741
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      initContainers:
        - name: secrets
          image: {{ .Values.image.registry }}/maille-controller:{{ include "maille.tag" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - init
            - --kubernetes
            - --secrets=/run/maille/secrets
            - --trust-domain={{ .Values.trustDomain }}
            # One endpoint per controller, because the CLI queries each one individually.
            - --endpoint=maille-controller-0.maille-peers.{{ include "maille.domain" . }}:4702
            {{- if ne (int .Values.replicas) 1 }}
            - --endpoint=maille-controller-1.maille-peers.{{ include "maille.domain" . }}:4702
            - --endpoint=maille-controller-2.maille-peers.{{ include "maille.domain" . }}:4702
            {{- end }}
            {{- if eq (int .Values.replicas) 5 }}
            - --endpoint=maille-controller-3.maille-peers.{{ include "maille.domain" . }}:4702
            - --endpoint=maille-controller-4.maille-peers.{{ include "maille.domain" . }}:4702
            {{- end }}
          securityContext:
            {{- include "maille.containerSecurity" . | nindent 12 }}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - name: run
              mountPath: /run/maille
      containers:
        - name: controller
          image: {{ .Values.image.registry }}/maille-controller:{{ include "maille.tag" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [run, --config=/etc/maille/controller.yaml]
          ports:
            - name: xds
              containerPort: 4700
            - name: peers
              containerPort: 4701
            - name: admin
              containerPort: 4702
            - name: health
              containerPort: 4704
            - name: webhook
              containerPort: 8443
            {{- if .Values.bundleEndpoint.enabled }}
            - name: bundle
              containerPort: 4705
            {{- end }}
          # A controller exits by itself after a fatal error. It stays live without a quorum,
          # because a restart would not help.
          livenessProbe:
            httpGet:
              path: /live
              port: health
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Ready once it is a voting member. From then on it serves the committed state, even
          # without a leader.
          readinessProbe:
            httpGet:
              path: /serving
              port: health
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          # Nodes may route webhook requests here for a few more seconds, and the API server rejects
          # a pod or a policy if its webhook request fails.
          lifecycle:
            preStop:
              sleep:
                seconds: 5
          securityContext:
            {{- include "maille.containerSecurity" . | nindent 12 }}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          env:
            {{- if or .Values.env .Values.hostNetwork .Values.storage.existingClaim }}
            # The controller's name. With hostNetwork, the hostname differs from the pod's name.
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            {{- end }}
            - name: MAILLE_EXCLUDED_NAMESPACES
              value: {{ include "maille.excludedNames" . }}
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          volumeMounts:
            - name: configuration
              mountPath: /etc/maille
              readOnly: true
            {{- if .Values.rootSecret }}
            - name: root
              mountPath: /etc/maille-root
              readOnly: true
            {{- end }}
            {{- if .Values.externalCA.vault.address }}
            - name: vault
              mountPath: /etc/maille-vault
              readOnly: true
            {{- end }}
            {{- if .Values.bundleEndpoint.tlsSecret }}
            - name: bundle
              mountPath: /etc/maille-bundle
              readOnly: true
            {{- end }}
            - name: run
              mountPath: /run/maille
            - name: data
              mountPath: /var/lib/maille
              {{- if .Values.storage.existingClaim }}
              subPathExpr: $(POD_NAME)
              {{- end }}
      volumes:
        - name: configuration
          configMap:
            name: maille-config
        {{- with .Values.rootSecret }}
        - name: root
          secret:
            secretName: {{ . }}
            # 0440
            defaultMode: 288
        {{- end }}
        {{- if .Values.externalCA.vault.address }}
        # With its own audience, Vault cannot use the token against the API server.
        - name: vault
          projected:
            sources:
              - serviceAccountToken:
                  audience: {{ .Values.externalCA.vault.audience | quote }}
                  expirationSeconds: 600
                  path: token
        {{- end }}
        {{- with .Values.bundleEndpoint.tlsSecret }}
        - name: bundle
          secret:
            secretName: {{ . }}
            # 0440
            defaultMode: 288
        {{- end }}
        # Holds the keys and the local admin socket, which must never be written to disk.
        - name: run
          emptyDir:
            medium: Memory
            sizeLimit: 1Mi
        {{- if .Values.storage.memory }}
        - name: data
          emptyDir:
            medium: Memory
            sizeLimit: 256Mi
        {{- end }}
        {{- with .Values.storage.existingClaim }}
        - name: data
          persistentVolumeClaim:
            claimName: {{ . }}
        {{- end }}
  {{- if not (or .Values.storage.memory .Values.storage.existingClaim) }}
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: {{ .Values.storage.whenDeleted }}
    whenScaled: Retain
  volumeClaimTemplates:
    # Kubernetes fills in apiVersion and kind. Without them, Argo CD would report a permanent diff.
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- if eq .Values.storage.class "-" }}
        storageClassName: ""
        {{- end }}
        {{- if and .Values.storage.class (ne .Values.storage.class "-") }}
        storageClassName: {{ .Values.storage.class }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
  {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: maille-controller
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "maille.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  # A controller that is not ready must not block a drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "maille.selector" . | nindent 6 }}
