# Values for metrics, alerts and the Grafana dashboard. They need the Prometheus operator. Use this file together with
# one of the other files.
serviceMonitor:
  enabled: true
prometheusRule:
  enabled: true
dashboard:
  enabled: true
