apiVersion: v1
kind: Service
metadata:
  name: {{ include "durahub.fullname" . }}
  labels: {{- include "durahub.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  {{- range $key := list "loadBalancerClass" "loadBalancerSourceRanges" "externalTrafficPolicy" }}
  {{- with get $.Values.service $key }}
  {{ $key }}: {{ toJson . }}
  {{- end }}
  {{- end }}
  selector: {{- include "durahub.server" . | nindent 4 }}
  ports:
    - name: grpc
      port: {{ int .Values.service.grpcPort }}
      targetPort: grpc
      appProtocol: {{ ternary "https" "kubernetes.io/h2c" (ne (include "durahub.tlsSecret" .) "") }}
    - name: http
      port: {{ int .Values.service.httpPort }}
      targetPort: http
---
# This service gives each pod a DNS name. The other nodes connect to the pod under this name. The name must exist before
# the pod is ready, because a node becomes ready only after it has reached a majority of the nodes.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "durahub.fullname" . }}-peers
  labels: {{- include "durahub.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "durahub.server" . | nindent 4 }}
  ports:
    - {name: peer, port: 8083, targetPort: peer}
