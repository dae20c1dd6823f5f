# The maille-proxy and maille-init images. Build them with `make images`.
image:
  registry: localhost
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of image pull Secrets in this namespace.
  pullSecrets: []

# The namespace of the `maille` chart, and its values of these names.
controlPlaneNamespace: maille-system
clusterDomain: cluster.local
trustDomain: cluster.local

# After an upgrade, how long the replaced pod keeps serving its open connections, at most.
drainSeconds: 3600

# The daemon's own log. Each proxy follows its pod's annotations.
log:
  level: info
  # text or json.
  format: text

# The resources of the daemon and all proxies of a node. Each proxy has its own memory limit, so
# set none here: exceeding it would stop them all.
resources:
  requests:
    cpu: 200m
    memory: 256Mi
