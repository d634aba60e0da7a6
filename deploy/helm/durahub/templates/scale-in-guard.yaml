{{- if .Values.scaleInGuard.enabled }}
{{- $keep := list }}
{{- range $ordinal := until (int .Values.replicas) }}
{{- $keep = append $keep (include "durahub.peer" (list $ $ordinal)) }}
{{- end }}
{{- $peerTls := include "durahub.peerTlsSecret" . }}
# This job runs before each upgrade. If the upgrade would stop a node that is still a member of the cluster, the job
# fails, and the upgrade does not begin.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "durahub.fullname" . }}-scale-in-guard
  labels: {{- include "durahub.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  activeDeadlineSeconds: 120
  template:
    metadata:
      labels:
        {{- include "durahub.selector" . | nindent 8 }}
        app.kubernetes.io/component: scale-in-guard
    spec:
      restartPolicy: Never
      serviceAccountName: {{ include "durahub.serviceAccount" . }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ . | quote }}
        {{- end }}
      {{- end }}
      securityContext: {{- include "durahub.podSecurity" . | nindent 8 }}
      containers:
        - name: check
          image: {{ include "durahub.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - cluster
            - --endpoint
            - {{ ternary "https" "http" (ne $peerTls "") }}://{{ include "durahub.peerHost" . }}:8083
            - check-scale-in
            - --keep
            - {{ join "," $keep | quote }}
          {{- $env := include "durahub.clientEnv" . }}
          {{- if or $env $peerTls }}
          env:
            {{- with $env }}{{ . | trim | nindent 12 }}{{ end }}
            {{- if $peerTls }}
            - {name: DURAHUB_CA_FILE, value: /etc/durahub/peer-tls/ca.crt}
            - {name: DURAHUB_CERT_FILE, value: /etc/durahub/peer-tls/tls.crt}
            - {name: DURAHUB_KEY_FILE, value: /etc/durahub/peer-tls/tls.key}
            {{- end }}
          {{- end }}
          securityContext: {{- include "durahub.containerSecurity" . | nindent 12 }}
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {memory: 128Mi}
          volumeMounts:
            {{- include "durahub.clientMounts" . | nindent 12 }}
            {{- if $peerTls }}
            - {name: peer-tls, mountPath: /etc/durahub/peer-tls, readOnly: true}
            {{- end }}
      volumes:
        {{- include "durahub.clientVolumes" . | nindent 8 }}
        {{- if $peerTls }}
        - name: peer-tls
          secret: {secretName: {{ $peerTls | quote }}}
        {{- end }}
{{- end }}
