# Example configuration for a sidecar that several workloads on one host share. Copy it to
# /etc/maille/proxy.yaml and edit it for this host.
# Validate it with `maille-proxy check-config --config /etc/maille/proxy.yaml`.
# See /usr/share/doc/maille-proxy/guides/shared-host.md.
controllers: ["c1.example.com:4700", "c2.example.com:4700", "c3.example.com:4700"]
workloads:
- namespace: shop
  name: web-1
  serviceAccount: web
  users: [1001]
  joinTokenFile: /etc/maille/proxy-web.token
  labels: {app: web}
  addresses: [10.0.0.11]
  ports:
  - {name: http, port: 8080, protocol: http, health: {http: {path: /}}}
- namespace: shop
  name: worker-1
  serviceAccount: worker
  users: [1002]
  joinTokenFile: /etc/maille/proxy-worker.token
  addresses: [10.0.0.11]
