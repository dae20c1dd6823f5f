# Rejects plaintext in the namespace shop, except on the port that Prometheus scrapes.
# A mesh has one MeshSettings. If yours exists, add `mtls` to it instead of applying this file.
apiVersion: maille.dev/v1alpha1
kind: MeshSettings
metadata: {name: default}
spec:
  mtls:
    mode: Permissive
    overrides:
      - {namespace: shop, mode: Strict}
      - {namespace: shop, ports: [9090], mode: Permissive} # a container port
