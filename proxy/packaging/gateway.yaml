# Example gateway configuration. Copy it to /etc/maille/gateway.yaml and edit it for this host.
# Validate it with `maille-proxy check-config --config /etc/maille/gateway.yaml`.
# All fields are described in /usr/share/doc/maille-proxy/reference/sidecar-configuration.md.
# The join token must be for the Gateway's service account, which is edge-maille here.
joinTokenFile: /etc/maille/gateway.token
workload:
  namespace: shop
  name: edge-1
gateway:
  name: edge
