# Typical user workloads. The label `app` identifies their pods, and `workloads.rs` has the expected
# result for each.
apiVersion: v1
kind: List
items:

- apiVersion: maille.dev/v1alpha1
  kind: MeshSettings
  metadata: {name: default}
  spec:
    mtls:
      mode: Strict
      # Clients that connect through the node's port have no sidecar.
      overrides: [{namespace: kinds, matchLabels: {app: daemon-set}, ports: [8080], mode: Permissive}]

- {apiVersion: v1, kind: ServiceAccount, metadata: {name: desk}}

# The client of the other workloads.
- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: desk}
  spec:
    selector: {matchLabels: {app: desk}}
    template:
      metadata: {labels: {app: desk}}
      spec:
        serviceAccountName: desk
        containers:
        - &idle
          name: idle
          image: localhost/busybox:1
          imagePullPolicy: Never
          command: [/bin/sh, -c, "trap 'exit 0' TERM; sleep 1000000 & wait"]

# Several containers, and every type of probe.
- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: deployment}
  spec:
    replicas: 2
    selector: {matchLabels: {app: deployment}}
    template:
      metadata: {labels: {app: deployment}}
      spec:
        containers:
        - &server
          name: app
          image: localhost/maille-controller:dev
          imagePullPolicy: Never
          command: [/usr/bin/maille, dev-app, api, "--listen=[::]:8080", --name=app]
          # The application runs until its stdin closes.
          stdin: true
          ports: [{name: http, containerPort: 8080}]
          startupProbe: {tcpSocket: {port: 8080}, periodSeconds: 1, failureThreshold: 60}
          readinessProbe: {httpGet: {path: /, port: http}, periodSeconds: 1}
        - name: greeter
          image: localhost/maille-controller:dev
          imagePullPolicy: Never
          command: [/usr/bin/maille, dev-app, greeter, "--listen=[::]:9000", --name=greeter]
          stdin: true
          ports: [{name: grpc, containerPort: 9000}]
          readinessProbe: {grpc: {port: 9000}, periodSeconds: 1}
          livenessProbe: {grpc: {port: 9000}, periodSeconds: 1}
        - <<: *idle
          readinessProbe: {exec: {command: ["true"]}, periodSeconds: 1}
- apiVersion: v1
  kind: Service
  metadata: {name: deployment}
  spec: {ipFamilyPolicy: RequireDualStack, selector: {app: deployment}, ports: [{port: 80, targetPort: http}]}

# Each pod has its own DNS name.
- apiVersion: apps/v1
  kind: StatefulSet
  metadata: {name: stateful-set}
  spec:
    serviceName: stateful-set
    replicas: 2
    selector: {matchLabels: {app: stateful-set}}
    template:
      metadata: {labels: {app: stateful-set}}
      spec: {containers: [*server]}
- apiVersion: v1
  kind: Service
  metadata: {name: stateful-set}
  spec: {clusterIP: None, selector: {app: stateful-set}, ports: [{port: 8080}]}

# Also reachable through a hostPort.
- apiVersion: apps/v1
  kind: DaemonSet
  metadata: {name: daemon-set}
  spec:
    selector: {matchLabels: {app: daemon-set}}
    template:
      metadata: {labels: {app: daemon-set}}
      spec:
        containers:
        - <<: *server
          ports: [{name: http, containerPort: 8080, hostPort: 8088}]

# Needs the mesh in an init container, and must complete. A classic sidecar would never exit, so the
# annotation is ignored.
- apiVersion: batch/v1
  kind: Job
  metadata: {name: job}
  spec:
    backoffLimit: 0
    template: &calling
      metadata: {labels: {app: job}, annotations: {config.maille.dev/native-sidecar: disabled}}
      spec:
        restartPolicy: Never
        initContainers:
        - &caller
          name: before
          image: localhost/maille-controller:dev
          imagePullPolicy: Never
          command: [/usr/bin/maille, dev-app, fetch, "--address=deployment:80", --path=/, --limit=100]
        containers:
        - <<: *caller
          name: app
- apiVersion: batch/v1
  kind: CronJob
  metadata: {name: cron-job}
  spec:
    schedule: 0 0 1 1 *
    jobTemplate:
      spec:
        backoffLimit: 0
        template:
          <<: *calling
          metadata: {labels: {app: cron-job}}

# Uses a name server that resolves nothing, not even the controllers.
- apiVersion: apps/v1
  kind: ReplicaSet
  metadata: {name: replica-set}
  spec:
    selector: {matchLabels: {app: replica-set}}
    template:
      metadata: {labels: {app: replica-set}}
      spec:
        dnsPolicy: None
        dnsConfig: {nameservers: [192.0.2.1]}
        containers: [*server]

# Runs with a restricted security context.
- apiVersion: v1
  kind: Pod
  metadata: {generateName: pod-, labels: {app: pod}}
  spec:
    automountServiceAccountToken: false
    securityContext: {runAsNonRoot: true, runAsUser: 1000, runAsGroup: 1000, seccompProfile: {type: RuntimeDefault}}
    containers:
    - <<: *server
      securityContext: {readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}

- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: asked-classic}
  spec:
    selector: {matchLabels: {app: asked-classic}}
    template:
      metadata: {labels: {app: asked-classic}, annotations: {config.maille.dev/native-sidecar: disabled}}
      spec: {containers: [*server]}

# Uses the host network.
- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: host-network}
  spec:
    selector: {matchLabels: {app: host-network}}
    template:
      metadata: {labels: {app: host-network}}
      spec:
        hostNetwork: true
        containers:
        - <<: *server
          command: [/usr/bin/maille, dev-app, api, "--listen=[::]:8090", --name=app]
          ports: [{name: http, containerPort: 8090}]
          startupProbe: {tcpSocket: {port: 8090}, periodSeconds: 1, failureThreshold: 60}

- apiVersion: v1
  kind: Pod
  metadata: {name: outsider, labels: {app: outsider, maille.dev/inject: disabled}}
  spec: {containers: [*server, *idle]}
