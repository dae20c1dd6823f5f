# Controller 3 of the three that the quickstart runs on one machine.
name: c3
dataDir: target/quickstart/c3
secrets: target/quickstart/secrets
trustDomain: mesh.local
adminSocket: target/quickstart/c3.sock
listen: {xds: "127.0.0.1:4900", peers: "127.0.0.1:4901", admin: "127.0.0.1:4902", health: "127.0.0.1:4904"}
peers: ["127.0.0.1:4701", "127.0.0.1:4801", "127.0.0.1:4901"]
bootstrapExpect: 3
