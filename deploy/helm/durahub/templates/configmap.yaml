{{- include "durahub.check" . }}
{{- include "durahub.checkChanges" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "durahub.fullname" . }}
  labels: {{- include "durahub.labels" . | nindent 4 }}
data:
  # Each pod has its own configuration file. The chart creates these files, because the image has no shell that could
  # create them when a pod starts. The files of pods that do not exist yet are for `kubectl scale`.
  {{- range $ordinal := until (int (include "durahub.maxReplicas" .)) }}
  {{ include "durahub.fullname" $ }}-{{ $ordinal }}.toml: |
    {{- include "durahub.podConfig" (list $ $ordinal) | trim | nindent 4 }}
  {{- end }}
