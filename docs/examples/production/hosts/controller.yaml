# /etc/maille/controller.yaml, the same on all three controllers. Each is named after its host.
# See docs/guides/install-hosts.md.

# Replace this with a name that no other mesh has. It is part of every identity.
trustDomain: prod.example.com
dataDir: /var/lib/maille/data
secrets: /var/lib/maille/secrets

# Three controllers survive the loss of one. Replace the names with those of your hosts.
bootstrapExpect: 3
peers: ["c1.example.com:4701", "c2.example.com:4701", "c3.example.com:4701"]
advertise:
  domain: example.com

# maille-backup.timer uses this socket.
adminSocket: /run/maille/admin.sock
