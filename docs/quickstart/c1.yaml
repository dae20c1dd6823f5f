# Controller 1 of the three that the quickstart runs on one machine.
name: c1
dataDir: target/quickstart/c1
secrets: target/quickstart/secrets
trustDomain: mesh.local
adminSocket: target/quickstart/c1.sock
listen: {xds: "127.0.0.1:4700", peers: "127.0.0.1:4701", admin: "127.0.0.1:4702", health: "127.0.0.1:4704"}
peers: ["127.0.0.1:4701", "127.0.0.1:4801", "127.0.0.1:4901"]
bootstrapExpect: 3
