# Example sidecar configuration. Copy it to /etc/maille/proxy.yaml and edit it for this host.
# Validate it with `maille-proxy check-config --config /etc/maille/proxy.yaml`.
# All fields are described in /usr/share/doc/maille-proxy/reference/sidecar-configuration.md.
joinTokenFile: /etc/maille/proxy.token
workload:
  namespace: shop
  name: web-1
  labels: {app: web}
  addresses: [10.0.0.11]
  ports:
  - {name: http, port: 8080, protocol: http, health: {http: {path: /}}}
