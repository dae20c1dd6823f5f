# High-availability values for production clusters:
#   helm install maille charts/maille -f charts/maille/values-ha.yaml
replicas: 3
antiAffinity: required
priorityClassName: system-cluster-critical
resources:
  requests:
    cpu: 500m
    memory: 256Mi
  limits:
    memory: 2Gi
networkPolicy:
  enabled: true
