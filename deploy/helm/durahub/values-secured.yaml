# Values for three nodes with TLS, authentication and a network policy. Create the secrets before you install the chart.
# See docs/kubernetes.md#secrets. If you use the Prometheus operator, add values-monitoring.yaml.
replicas: 3
cluster:
  initialReplicas: 3
antiAffinity: hard
config:
  task_hubs: [default]
  tls:
    plaintext: never
  auth:
    mode: token
  audit:
    file: "-"
tls:
  existingSecret: durahub-tls
peerTls:
  existingSecret: durahub-peer-tls
auth:
  tokens: {secret: durahub-tokens}
client:
  token: {secret: durahub-admin-token}
  ca: {secret: durahub-tls}
networkPolicy:
  enabled: true
  clients:
    - namespaceSelector:
        matchLabels: {durahub-client: "true"}
  monitoring:
    - namespaceSelector:
        matchLabels: {kubernetes.io/metadata.name: monitoring}
serviceMonitor:
  token: {secret: durahub-metrics-token}
