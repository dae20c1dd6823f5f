# For clusters without native sidecars: `maille-controller inject` adds a regular container.
apiVersion: apps/v1
kind: Deployment
metadata: {name: classic}
spec:
  selector: {matchLabels: {app: classic}}
  template:
    metadata: {labels: {app: classic}}
    spec:
      containers:
      - name: app
        image: localhost/maille-controller:dev
        imagePullPolicy: Never
        command: [/usr/bin/maille, dev-app, api, "--listen=[::]:8080", --name=app]
        stdin: true
        ports: [{name: http, containerPort: 8080}]
        readinessProbe: {httpGet: {path: /, port: http}, periodSeconds: 1}
---
# Tells its sidecar when its work is done.
apiVersion: batch/v1
kind: Job
metadata: {name: classic-job}
spec:
  backoffLimit: 0
  template:
    metadata: {labels: {app: classic-job}}
    spec:
      restartPolicy: Never
      containers:
      - name: app
        image: localhost/busybox:1
        imagePullPolicy: Never
        command:
        - /bin/sh
        - -c
        - |
          until wget -qO- http://deployment.kinds.svc.cluster.local; do sleep 1; done
          wget -qO- --post-data= http://127.0.0.1:4790/drain
