# The client's sidecar.
controllers: ["127.0.0.1:4700", "127.0.0.1:4800", "127.0.0.1:4900"]
joinTokenFile: target/quickstart/web.token
dataDir: target/quickstart/web
workload:
  namespace: shop
  name: web
  labels: {app: web}
  addresses: ["127.0.0.1"]
listen: {outbound: ["127.0.0.1:5740"], mesh: ["127.0.0.1:5743"], dns: ["127.0.0.1:5753"], admin: "127.0.0.1:5790", metrics: ["127.0.0.1:5791"]}
