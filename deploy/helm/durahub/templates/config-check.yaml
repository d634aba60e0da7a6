{{- if and .Values.configCheck.enabled .Release.IsUpgrade }}
{{- $name := printf "%s-config-check" (include "durahub.fullname" .) }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "durahub.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
data:
  durahub.toml: |
    {{- include "durahub.podConfig" (list . 0) | trim | nindent 4 }}
---
# This job checks the new settings with the new image before a node restarts. It needs no running node.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  labels: {{- include "durahub.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-output-log-policy: hook-failed
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 120
  template:
    metadata: {{- include "durahub.jobPodMetadata" (list . "config-check") | nindent 6 }}
    spec:
      {{- include "durahub.hookPod" . | nindent 6 }}
      containers:
        - name: check
          image: {{ include "durahub.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [config, check, --without-files, --config, /etc/durahub/config/durahub.toml]
          {{- with concat (include "durahub.trustEnv" . | fromYamlArray) (.Values.extraEnv | default list) }}
          env: {{- toYaml . | nindent 12 }}
          {{- end }}
          securityContext: {{- include "durahub.containerSecurity" . | nindent 12 }}
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {memory: 128Mi}
          volumeMounts:
            - {name: config, mountPath: /etc/durahub/config, readOnly: true}
      volumes:
        - name: config
          configMap: {name: {{ $name }}}
{{- end }}
