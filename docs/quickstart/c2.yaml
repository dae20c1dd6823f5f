# Controller 2 of the three that the quickstart runs on one machine.
name: c2
dataDir: target/quickstart/c2
secrets: target/quickstart/secrets
trustDomain: mesh.local
adminSocket: target/quickstart/c2.sock
listen: {xds: "127.0.0.1:4800", peers: "127.0.0.1:4801", admin: "127.0.0.1:4802", health: "127.0.0.1:4804"}
peers: ["127.0.0.1:4701", "127.0.0.1:4801", "127.0.0.1:4901"]
bootstrapExpect: 3
