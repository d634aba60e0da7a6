# Values for three nodes on three machines, if possible in different zones. The cluster continues to work if one node
# fails. If you use the Prometheus operator, add values-monitoring.yaml.
replicas: 3
cluster:
  initialReplicas: 3
antiAffinity: hard
persistence:
  size: 50Gi
resources:
  requests: {cpu: "2", memory: 2Gi}
  limits: {memory: 4Gi}
config:
  cache_mb: 1024
