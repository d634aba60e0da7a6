{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "durahub.fullname" . }}
  labels: {{- include "durahub.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "durahub.server" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # All pods of this release may connect to all ports. These pods are the nodes, the pod of `helm test`, and the jobs
    # that run before and after upgrades.
    - from:
        - podSelector:
            matchLabels: {{- include "durahub.selector" . | nindent 14 }}
      ports:
        - {port: peer}
        - {port: grpc}
        - {port: http}
    - ports:
        - {port: grpc}
      {{- with .Values.networkPolicy.clients }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
    - ports:
        - {port: http}
      {{- with .Values.networkPolicy.monitoring }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
