# The server's sidecar. Its application listens on 127.0.0.1:8080.
controllers: ["127.0.0.1:4700", "127.0.0.1:4800", "127.0.0.1:4900"]
joinTokenFile: target/quickstart/api.token
dataDir: target/quickstart/api
workload:
  namespace: shop
  name: api-1
  labels: {app: api}
  addresses: ["127.0.0.1"]
  ports: [{name: http, port: 8080, protocol: http1, application: "127.0.0.1:8080", health: {tcp: {}}}]
listen: {outbound: ["127.0.0.1:4740"], mesh: ["127.0.0.1:4743"], dns: ["127.0.0.1:4753"], admin: "127.0.0.1:4790", metrics: ["127.0.0.1:4791"]}
