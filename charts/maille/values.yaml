# The mesh's SPIFFE trust domain. It is part of every identity. Keep this value after installation,
# also after `maille ca change-trust-domain`.
trustDomain: cluster.local
# To use your own root CA, the name of a Secret in this namespace with `tls.crt` and `tls.key`, such
# as one from cert-manager. If empty, the mesh generates a root CA. See docs/guides/certificates.md.
rootSecret: ""
# Have your company's CA sign the mesh's root, whose key never leaves the controllers. Set either
# `certManager.name` or `vault.address`. See docs/guides/external-ca.md.
externalCA:
  # The lifetime to request.
  lifetime: 365d
  # How long before its expiry the root is renewed. If empty, a third of its lifetime.
  renewBefore: ""
  # The subject to request, such as /O=Example/CN=Mesh CA. If empty, only a generated common name.
  subject: ""
  certManager:
    # An Issuer must be in this namespace.
    name: ""
    kind: Issuer
    group: cert-manager.io
  vault:
    address: ""
    path: pki/root/sign-intermediate
    namespace: ""
    # The PEM certificate of the CA of Vault's TLS, unless that is a public one.
    caCertificate: ""
    # The controllers log in to this `kubernetes` or `jwt` auth method with a service account token.
    authMount: kubernetes
    role: maille
    audience: vault
# Publish the mesh's roots for SPIFFE verifiers, at the Service `maille-bundle`. See
# docs/guides/spiffe.md.
bundleEndpoint:
  enabled: false
  # The type of the Service: ClusterIP, LoadBalancer or NodePort.
  service: ClusterIP
  # How often clients should poll. A new root waits three times as long before it signs.
  refreshHint: 5m
  # The name of a TLS Secret in this namespace, for the profile `https_web`. If empty, the profile is
  # `https_spiffe`.
  tlsSecret: ""
# The cluster's DNS domain.
clusterDomain: cluster.local

# The number of controllers: 1, 3 or 5. A single controller tolerates no failure.
replicas: 3

# The container images. Build them with `make images`.
image:
  registry: localhost
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of image pull Secrets in this namespace, for the controller image. Meshed pods need their
  # own: see docs/guides/sidecar-injection.md.
  pullSecrets: []

# Storage for the controllers' Raft log and state.
storage:
  # The StorageClass of each controller's volume. If empty, the cluster's default is used. `-` means
  # no class, which binds existing PersistentVolumes.
  class: ""
  size: 2Gi
  # What happens to the volumes on uninstall: Retain or Delete.
  whenDeleted: Retain
  # An existing PersistentVolumeClaim for all controllers to share. Each uses its own subdirectory.
  existingClaim: ""
  # Store the state in memory, for trials only. The state is lost if all controller pods are lost.
  memory: false

# Save snapshots with the CronJob `maille-backup`. See docs/guides/backup-and-restore.md.
backup:
  enabled: false
  # A PersistentVolumeClaim that you create in this namespace, so that it outlives the release.
  existingClaim: maille-backups
  # In cron syntax, in UTC.
  schedule: "0 3 * * *"
  # The number of snapshots to retain.
  keep: 7
  # `maille check` and an alert report a last backup that is older. Change it with the schedule.
  maxAge: 26h

log:
  level: info
  # text or json
  format: text

# Additional controller configuration, for example `leafLifetime: 12h`. Fields that the chart sets
# itself are rejected here. See docs/reference/controller-configuration.md.
configuration: {}

injector:
  # Enable automatic sidecar injection. If false, pods get a sidecar only through `maille inject
  # --manual`.
  enabled: true
  # What happens to a pod that needs a sidecar while no controller responds: Fail rejects the pod,
  # and Ignore starts it without a sidecar. Other pods start in either case.
  failurePolicy: Fail
  # Inject the proxy as a native sidecar (a restartable init container). If false, it is a regular
  # container.
  nativeSidecars: true
  # Also accept Linkerd's annotations: `linkerd.io/inject` and `config.linkerd.io/*`. Applications
  # then also get their client's identity in Linkerd's header, `l5d-client-id`.
  linkerdCompat: false
  # The end of the identities in that header: Linkerd's namespace and its trust domain. If empty,
  # it is linkerd.cluster.local.
  linkerdIdentityDomain: ""
  # Namespaces that Maille leaves alone, such as those of another mesh: they get no sidecars, and
  # webhook calls only for Maille's own kinds. The release namespace gets no sidecars either.
  excludedNamespaces: [kube-system]
  # Default settings for all sidecars: the `config.maille.dev/*` annotations without the prefix, for
  # example `proxy-memory-request: 64Mi`.
  defaults: {}
  # The Envoy image for pods that request Envoy as their sidecar.
  envoyImage: ""

# What happens to a change that could detach a policy while no controller responds: Ignore admits it
# without a warning. Fail rejects it in the namespaces on which policies depend, which also stops
# rollbacks and some database failovers there. See docs/reference/detached-policies.md.
protectionFailurePolicy: Ignore

cni:
  # Redirect pod traffic with the CNI plugin, so that pods do not need an init container with
  # NET_ADMIN. Install the `maille-cni` chart first. See docs/guides/cni.md.
  enabled: false

node:
  # Let namespaces and pods with the label maille.dev/sidecar=node use the node daemon instead of a
  # sidecar. Install the `maille-node` chart too. This lets the controllers label and annotate pods.
  # See docs/guides/node-mode.md.
  enabled: false
  # The namespace of that chart. Only cluster administrators may be able to create pods there.
  namespace: maille-node

gateways:
  # Run an ingress gateway for each Gateway of the class `maille`, which the controllers create once
  # the Gateway API CRDs are installed. This lets the controllers read Secrets, and create
  # Deployments and Services, in all namespaces.
  enabled: false
  # Networks that are routed to the nodes, such as 192.0.2.0/24. A Gateway's static address in one
  # of them becomes an external IP of its Service. Others are requested from the load balancer.
  externalIPRanges: []
  # Serve the Ingresses of IngressClasses with the controller `maille.dev/ingress`. Needs `enabled`.
  # See docs/guides/ingress-nginx.md.
  ingresses: false

# Set on OpenShift. Grants the `nonroot-v2` SCC (and `privileged` with `hostNetwork`), so that the
# controllers can run with their fixed UID.
openshift: false

resources:
  requests:
    cpu: 100m
    memory: 64Mi
  limits:
    # Enough for 6,500 meshed pods with three controllers.
    # From 70% of this, a controller sheds load. See docs/reference/performance.md#sizing.
    memory: 1Gi

# Run the controllers in the host network, at most one per node. Use this if the API server cannot
# reach the pod network. See docs/reference/kubernetes-installation.md#host-network.
hostNetwork: false
# Pod anti-affinity of the controllers: `required` never puts two on one node, `preferred` avoids it
# if possible, and `none` sets no rule.
antiAffinity: preferred
nodeSelector:
  kubernetes.io/os: linux
tolerations: []
priorityClassName: ""
# Environment variables of the controllers, such as HTTPS_PROXY for fetching JWT keys.
env: []
podLabels: {}
# The default annotations let an annotation-based Prometheus scrape the controllers.
podAnnotations:
  prometheus.io/scrape: "true"
  prometheus.io/port: "4704"

# Create a NetworkPolicy that allows only the expected inbound traffic to the controllers.
networkPolicy:
  enabled: false

# Create Prometheus Operator PodMonitors for the controllers and for proxies in all namespaces.
podMonitor:
  enabled: false
  interval: 30s
  labels: {}

# Create a Prometheus Operator PrometheusRule with the alerts in rules/. See
# docs/guides/prometheus.md.
prometheusRule:
  enabled: false
  # Record traffic under Linkerd's metric names, with or without the alerts. See
  # docs/reference/linkerd-metrics.md.
  linkerdMetrics: false
  # The labels by which your Prometheus selects PrometheusRules.
  labels: {}

# Create a ConfigMap for each dashboard in dashboards/, for Grafana's sidecar to load.
grafanaDashboards:
  enabled: false
  # The labels by which the sidecar selects ConfigMaps.
  labels:
    grafana_dashboard: "1"
  # Annotations on the ConfigMaps, for example to select a Grafana folder.
  annotations: {}

# Expose the controllers to hosts outside the cluster, so that those hosts can join the mesh. See
# docs/guides/install-hosts.md.
hosts:
  # The type of the Service that exposes the controllers' port 4700: LoadBalancer, NodePort or none.
  service: none
  # The source networks that the load balancer allows, such as 10.0.0.0/8. If empty, all are
  # allowed.
  sourceRanges: []
  # Annotations on the Service, for example to request an internal load balancer.
  annotations: {}

# Kubernetes users who run `maille` with their own kubeconfig. RBAC determines what they can do. See
# docs/guides/admin-access.md.
users:
  # The Kubernetes groups that may connect to the controllers. Cluster administrators always can.
  groups: []
