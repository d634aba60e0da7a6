{{- $ca := include "durahub.clientCA" . | fromJson }}
# `helm test` runs this pod. The pod starts one orchestration with five activities, and executes it with its own worker.
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "durahub.fullname" . }}-test
  labels:
    {{- include "durahub.labels" . | nindent 4 }}
    app.kubernetes.io/component: test
  annotations:
    helm.sh/hook: test
    # The pod stays after the test, because `helm test --logs` reads its log.
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  {{- include "durahub.hookPod" . | nindent 2 }}
  containers:
    - name: orchestration
      image: {{ include "durahub.image" . | quote }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      args:
        - bench
        - sequence
        - --instances=1
        - --concurrency=1
        - --timeout=60
        - --endpoint={{ include "durahub.endpoint" . }}
        - --task-hub={{ first (.Values.config.task_hubs | default (list "default")) }}
      {{- $env := include "durahub.clientEnv" . }}
      {{- if or $env $ca.secret }}
      env:
        {{- with $env }}{{ . | trim | nindent 8 }}{{ end }}
        {{- with $ca }}{{- if .secret }}
        - {name: DURAHUB_CA_FILE, value: /etc/durahub/ca/{{ .key }}}
        {{- end }}{{- end }}
      {{- end }}
      securityContext: {{- include "durahub.containerSecurity" . | nindent 8 }}
      resources:
        requests: {cpu: 50m, memory: 64Mi}
        limits: {memory: 256Mi}
      volumeMounts:
        {{- include "durahub.clientMounts" . | nindent 8 }}
        {{- if $ca.secret }}
        - {name: ca, mountPath: /etc/durahub/ca, readOnly: true}
        {{- end }}
  volumes:
    {{- include "durahub.clientVolumes" . | nindent 4 }}
    {{- with $ca }}{{- if .secret }}
    - name: ca
      secret: {secretName: {{ .secret | quote }}}
    {{- end }}{{- end }}
