# Apply this once the controllers run, and before any pod has a sidecar.
apiVersion: maille.dev/v1alpha1
kind: MeshSettings
metadata: {name: default}
spec:
  mtls:
    # NetworkPolicies see the application's ports, and not one port that leads to all of them.
    port: Application
    # Use Permissive until every client has a sidecar.
    mode: Strict
  # Use Audit until every server has a policy.
  defaultAuthorization: Deny
---
# The chart does not create this claim, so that the backups outlive the release.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: maille-backups, namespace: maille-system}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    # 5,000 proxies need 1 GiB, and 320 MiB more after each restore or rotation of the secrets,
    # until you delete the earlier backups. See docs/reference/backups.md.
    requests: {storage: 2Gi}
