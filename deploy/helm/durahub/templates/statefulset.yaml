{{- $fullname := include "durahub.fullname" . }}
{{- $scheme := include "durahub.httpScheme" . }}
{{- $ca := include "durahub.clientCA" . | fromJson }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $fullname }}
  labels: {{- include "durahub.labels" . | nindent 4 }}
  annotations:
    durahub/node-ids: {{ include "durahub.nodeIds" . | quote }}
spec:
  replicas: {{ int .Values.replicas }}
  serviceName: {{ $fullname }}-peers
  # Kubernetes starts all pods at the same time. By default, it would start the second pod only after the first node is
  # ready. But no node becomes ready before it has reached a majority of the nodes, so the cluster would never start.
  podManagementPolicy: Parallel
  updateStrategy: {{- toYaml .Values.updateStrategy | nindent 4 }}
  minReadySeconds: {{ int .Values.minReadySeconds }}
  selector:
    matchLabels: {{- include "durahub.server" . | nindent 6 }}
  {{- if .Values.persistence.enabled }}
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: {{ .Values.persistence.whenDeleted }}
    whenScaled: {{ .Values.persistence.whenScaled }}
  volumeClaimTemplates:
    - {{ include "durahub.claim" . | nindent 6 | trim }}
  {{- end }}
  template:
    metadata:
      labels:
        {{- include "durahub.server" . | nindent 8 }}
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations:
        # Kubernetes restarts the pods when this checksum changes. The checksum covers only the settings that are the
        # same on all nodes. So a new node does not cause a restart of the other nodes.
        checksum/config: {{ include "durahub.shared" . | sha256sum }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      serviceAccountName: {{ include "durahub.serviceAccount" . }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ . | quote }}
        {{- end }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . | quote }}
      {{- end }}
      # Maximum time that a pod needs to stop: preStopSeconds, then 5 s to transfer the leadership of its partitions,
      # then drainSeconds for running work, and 20 s to end.
      terminationGracePeriodSeconds: {{ add .Values.preStopSeconds 5 .Values.drainSeconds 20 }}
      securityContext: {{- include "durahub.podSecurity" . | nindent 8 }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- if .Values.affinity }}
      affinity: {{- toYaml .Values.affinity | nindent 8 }}
      {{- else if eq .Values.antiAffinity "hard" }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "durahub.server" . | nindent 18 }}
      {{- else if eq .Values.antiAffinity "soft" }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "durahub.server" . | nindent 20 }}
      {{- end }}
      {{- if .Values.zoneSpread.enabled }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: {{ .Values.zoneSpread.whenUnsatisfiable }}
          labelSelector:
            matchLabels: {{- include "durahub.server" . | nindent 14 }}
      {{- end }}
      {{- if include "durahub.tlsSecret" . }}
      # Commands in the container must reach their own node, even if it is not ready. The certificate contains the name
      # of the service, but it may lack localhost.
      hostAliases:
        - {ip: 127.0.0.1, hostnames: [{{ include "durahub.host" . }}]}
      {{- end }}
      {{- with .Values.initContainers }}
      initContainers: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: durahub
          image: {{ include "durahub.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [serve, --config, /etc/durahub/config/$(POD_NAME).toml]
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            # The zone of the node comes from a label of its pod. Kubernetes sets this label since version 1.35. In
            # older versions, the zone is empty.
            - name: DURAHUB_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            # A variable, because a pod of an older version would refuse this setting in the shared file.
            {{- if not (hasKey (.Values.config.limits | default dict) "proxy_grace") }}
            - {name: DURAHUB_PROXY_GRACE, value: 30s}
            {{- end }}
            {{- with include "durahub.trustEnv" . }}{{ . | trim | nindent 12 }}{{ end }}
            # With the following variables, `kubectl exec POD -- durahub …` needs no flags.
            - {name: DURAHUB_TASK_HUB, value: {{ first (.Values.config.task_hubs | default (list "default")) | quote }}}
            {{- if include "durahub.tlsSecret" . }}
            - {name: DURAHUB_ENDPOINT, value: "https://{{ include "durahub.host" . }}:8080"}
            {{- end }}
            {{- if $ca.secret }}
            - {name: DURAHUB_CA_FILE, value: /etc/durahub/ca/{{ $ca.key }}}
            {{- end }}
            {{- with include "durahub.clientEnv" . }}{{ trim . | nindent 12 }}{{ end }}
            {{- with .Values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          ports:
            - {name: grpc, containerPort: 8080}
            - {name: http, containerPort: 8082}
            - {name: peer, containerPort: 8083}
          # The path /livez only tests whether the process answers. So Kubernetes does not restart a node that waits for
          # other nodes.
          startupProbe:
            httpGet: {path: /livez, port: http, scheme: {{ $scheme }}}
            {{- toYaml .Values.startupProbe | nindent 12 }}
          livenessProbe:
            httpGet: {path: /livez, port: http, scheme: {{ $scheme }}}
            {{- toYaml .Values.livenessProbe | nindent 12 }}
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: {{ $scheme }}}
            {{- toYaml .Values.readinessProbe | nindent 12 }}
          {{- if and .Values.preStopSeconds (semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version) }}
          lifecycle:
            preStop:
              sleep: {seconds: {{ int .Values.preStopSeconds }}}
          {{- end }}
          securityContext: {{- include "durahub.containerSecurity" . | nindent 12 }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: config, mountPath: /etc/durahub/config, readOnly: true}
            {{- range include "durahub.secrets" . | fromJsonArray }}
            - {name: {{ index . 0 }}, mountPath: /etc/durahub/{{ index . 0 }}, readOnly: true}
            {{- end }}
            {{- if .Values.persistence.enabled }}
            - {name: data, mountPath: /data}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
        {{- with .Values.sidecars }}{{ toYaml . | nindent 8 }}{{ end }}
      volumes:
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
        - name: config
          configMap: {name: {{ $fullname }}}
        {{- range include "durahub.secrets" . | fromJsonArray }}
        - name: {{ index . 0 }}
          secret: {secretName: {{ index . 1 | quote }}, optional: {{ has (index . 0) (list "token" "ca" "backup-key") }}}
        {{- end }}
