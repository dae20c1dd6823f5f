joinTokenFile: /etc/maille/proxy.token
workload:
  namespace: shop
  name: web-1
  labels: {app: web}
  addresses: [10.0.0.11]
  ports:
  - {name: http, port: 8080, protocol: http, health: {http: {path: /}}}
drainTimeout: 1m30s
workers: 2
