# Example controller configuration. Copy it to /etc/maille/controller.yaml and edit it for this
# host.
# Validate it with `maille-controller check-config --config /etc/maille/controller.yaml`.
name: c1
trustDomain: mesh.example.com
dataDir: /var/lib/maille/data
# The secrets that `maille-controller init` generated. Only the user `maille` may read them. A
# controller that joins with a token fetches them automatically.
secrets: /var/lib/maille/secrets
# The daily backup of maille-backup.timer uses this socket.
adminSocket: /run/maille/admin.sock
peers: ["c1:4701", "c2:4701", "c3:4701"]
bootstrapExpect: 3
advertise:
  xds: c1:4700
  peers: c1:4701
  admin: c1:4702
