{{/* Name of the application, for labels. */}}
{{- define "durahub.name" -}}
{{- .Values.nameOverride | default .Chart.Name | trunc 40 | trimSuffix "-" -}}
{{- end -}}

{{/* First part of the names of all objects. Kubernetes allows names of 63 characters. This part has at most 40
characters, because some objects add a suffix such as "-scale-in-guard". */}}
{{- define "durahub.fullname" -}}
{{- if .Values.fullnameOverride -}}
{{- .Values.fullnameOverride | trunc 40 | trimSuffix "-" -}}
{{- else if contains (include "durahub.name" .) .Release.Name -}}
{{- .Release.Name | trunc 40 | trimSuffix "-" -}}
{{- else -}}
{{- printf "%s-%s" .Release.Name (include "durahub.name" .) | trunc 40 | trimSuffix "-" -}}
{{- end -}}
{{- end -}}

{{- define "durahub.selector" -}}
app.kubernetes.io/name: {{ include "durahub.name" . }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{/* Labels that select the pods with a Durahub node. The other pods of the chart have another component label. */}}
{{- define "durahub.server" -}}
{{ include "durahub.selector" . }}
app.kubernetes.io/component: server
{{- end -}}

{{- define "durahub.labels" -}}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{ include "durahub.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}

{{- define "durahub.image" -}}
{{- if .Values.image.digest -}}
{{ .Values.image.repository }}@{{ .Values.image.digest }}
{{- else -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end -}}
{{- end -}}

{{- define "durahub.serviceAccount" -}}
{{- if .Values.serviceAccount.create -}}
{{ .Values.serviceAccount.name | default (include "durahub.fullname" .) }}
{{- else -}}
{{ .Values.serviceAccount.name | default "default" }}
{{- end -}}
{{- end -}}

{{/* Host names of the two services: durahub.host for clients, and durahub.peerHost for the other nodes. */}}
{{- define "durahub.host" -}}
{{ include "durahub.fullname" . }}.{{ .Release.Namespace }}.svc.{{ .Values.cluster.domain }}
{{- end -}}
{{- define "durahub.peerHost" -}}
{{ include "durahub.fullname" . }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.cluster.domain }}
{{- end -}}

{{/* Address under which the other nodes reach a pod. Argument: list ROOT POD_NUMBER. */}}
{{- define "durahub.peer" -}}
{{- $root := index . 0 -}}
{{ include "durahub.fullname" $root }}-{{ index . 1 }}.{{ include "durahub.peerHost" $root }}:8083
{{- end -}}

{{/* Names of the secrets with the certificates for clients and for other nodes. Without TLS, a name is empty. */}}
{{- define "durahub.tlsSecret" -}}
{{- if .Values.tls.existingSecret }}{{ .Values.tls.existingSecret }}
{{- else if ne .Values.certificates.provider "none" }}{{ include "durahub.fullname" . }}-tls{{ end -}}
{{- end -}}
{{- define "durahub.peerTlsSecret" -}}
{{- if .Values.peerTls.existingSecret }}{{ .Values.peerTls.existingSecret }}
{{- else if ne .Values.certificates.provider "none" }}{{ include "durahub.fullname" . }}-peer-tls{{ end -}}
{{- end -}}

{{/* Secret and key of the CA certificate that clients trust, as JSON. */}}
{{- define "durahub.clientCA" -}}
{{- if or .Values.client.ca.secret .Values.tls.existingSecret }}{{ toJson .Values.client.ca }}
{{- else }}{{ dict "secret" (include "durahub.tlsSecret" .) "key" "ca.crt" | toJson }}{{ end -}}
{{- end -}}

{{- define "durahub.endpoint" -}}
{{ ternary "https" "http" (ne (include "durahub.tlsSecret" .) "") }}://{{ include "durahub.host" . }}:{{ .Values.service.grpcPort }}
{{- end -}}

{{/* Protocol of the port for probes and metrics: HTTP or HTTPS. */}}
{{- define "durahub.httpScheme" -}}
{{- $tls := .Values.config.tls | default dict -}}
{{- if and (include "durahub.tlsSecret" .) (get $tls "http" | toString | ne "false") -}}HTTPS{{- else -}}HTTP{{- end -}}
{{- end -}}

{{/* Writes values as a TOML table, with its subtables. Argument: list TABLE_NAME VALUES. */}}
{{- define "durahub.toml" -}}
{{- $name := index . 0 -}}
{{- $values := index . 1 -}}
{{- if $name }}
[{{ $name }}]
{{ end -}}
{{- range $key, $value := $values }}
{{- if not (kindIs "map" $value) }}
{{- $key }} = {{ toJson $value }}
{{ end -}}
{{- end }}
{{- range $key, $value := $values }}
{{- if kindIs "map" $value }}
{{- include "durahub.toml" (list (ternary (printf "%s.%s" $name $key) $key (ne $name "")) $value) }}
{{- end -}}
{{- end }}
{{- end -}}

{{/* The settings that are the same on all nodes, as JSON. */}}
{{- define "durahub.shared" -}}
{{- $own := dict
  "grpc_addr" "0.0.0.0:8080" "http_addr" "0.0.0.0:8082" "peer_addr" "0.0.0.0:8083"
  "replication_factor" .Values.cluster.replicationFactor "partitions" .Values.cluster.partitions
  "limits" (dict "drain_timeout" (printf "%ds" (int .Values.drainSeconds)))
-}}
{{- if .Values.persistence.enabled }}
{{- $_ := set $own "data_dir" "/data/durahub" }}
{{- else }}
{{- $_ := set $own "ephemeral" true }}
{{- end }}
{{- if include "durahub.tlsSecret" . }}
{{- $tls := dict "cert_file" "/etc/durahub/tls/tls.crt" "key_file" "/etc/durahub/tls/tls.key" }}
{{- if .Values.tls.clientCA }}{{- $_ := set $tls "client_ca_file" "/etc/durahub/tls/ca.crt" }}{{- end }}
{{- $_ := set $own "tls" $tls }}
{{- end }}
{{- if include "durahub.peerTlsSecret" . }}
{{- $peer := dict "cert_file" "/etc/durahub/peer-tls/tls.crt"
  "key_file" "/etc/durahub/peer-tls/tls.key" "ca_file" "/etc/durahub/peer-tls/ca.crt" }}
{{- /* Only nodes whose certificate has this name may join the cluster. The CA may also sign certificates for other
programs, which must not join. */}}
{{- if not (hasKey (.Values.config.peer_tls | default dict) "name") }}
{{- $_ := set $peer "name" (include "durahub.peerHost" .) }}
{{- end }}
{{- $_ := set $own "peer_tls" $peer }}
{{- end }}
{{- /* The REST API must not let pods change instances if the network policy keeps them from the gRPC port. */}}
{{- $isOpen := eq (get (.Values.config.auth | default dict) "mode" | default "none" | toString) "none" }}
{{- $isChosen := hasKey (.Values.config.http | default dict) "dashboard" }}
{{- if and .Values.networkPolicy.enabled .Values.networkPolicy.clients $isOpen (not $isChosen) }}
{{- $_ := set $own "http" (dict "dashboard" false) }}
{{- end }}
{{- $auth := dict }}
{{- with .Values.auth.tokens }}{{- if .secret }}{{- $_ := set $auth "tokens_file" (printf "/etc/durahub/tokens/%s" .key) }}{{- end }}{{- end }}
{{- with .Values.auth.grants }}{{- if .secret }}{{- $_ := set $auth "grants_file" (printf "/etc/durahub/grants/%s" .key) }}{{- end }}{{- end }}
{{- $jwt := dict }}
{{- with .Values.auth.jwks }}{{- if .secret }}{{- $_ := set $jwt "jwks_file" (printf "/etc/durahub/jwks/%s" .key) }}{{- end }}{{- end }}
{{- with .Values.auth.jwksCA }}{{- if .secret }}{{- $_ := set $jwt "jwks_ca_file" (printf "/etc/durahub/jwks-ca/%s" .key) }}{{- end }}{{- end }}
{{- if $jwt }}{{- $_ := set $auth "jwt" $jwt }}{{- end }}
{{- if $auth }}{{- $_ := set $own "auth" $auth }}{{- end }}
{{- with .Values.backupKey }}{{- if .secret }}{{- $_ := set $own "backup" (dict "secret_key_file" (printf "/etc/durahub/backup-key/%s" (.key | default "key.txt"))) }}{{- end }}{{- end }}
{{- mergeOverwrite (omit (deepCopy .Values.config) "trust_peer_network") $own | toJson -}}
{{- end -}}

{{/* config.trust_peer_network as a variable, because a pod of an older version would refuse it in the shared file. */}}
{{- define "durahub.trustEnv" -}}
{{- if eq (toString .Values.config.trust_peer_network) "true" }}
- {name: DURAHUB_TRUST_PEER_NETWORK, value: "true"}
{{- end }}
{{- end -}}

{{/* Number of pods that have a configuration file. */}}
{{- define "durahub.maxReplicas" -}}
{{ max .Values.replicas .Values.cluster.maxReplicas }}
{{- end -}}

{{/* The node ids that the chart assigns, comma separated. The first pods create the cluster, and the id of each is its
number plus one. Pods that are added later, and pods that have lost their volume, get an id when they join. */}}
{{- define "durahub.nodeIds" -}}
{{- $ids := list -}}
{{- range until (int (min .Values.replicas .Values.cluster.initialReplicas)) -}}
{{- if not (has (toString .) (toStrings $.Values.cluster.rejoin)) }}{{- $ids = append $ids (add1 .) }}{{- end -}}
{{- end -}}
{{- join "," $ids -}}
{{- end -}}

{{/* The configuration file of one pod. Argument: list ROOT POD_NUMBER. */}}
{{- define "durahub.podConfig" -}}
{{- $root := index . 0 -}}
{{- $ordinal := int (index . 1) -}}
{{- $initial := int $root.Values.cluster.initialReplicas -}}
{{- $config := include "durahub.shared" $root | fromJson -}}
{{- $_ := set $config "advertise_peer" (include "durahub.peer" (list $root $ordinal)) -}}
{{- if not (has (toString (add1 $ordinal)) (splitList "," (include "durahub.nodeIds" $root))) -}}
{{- $others := list -}}
{{- range $other := until (int $root.Values.replicas) -}}
{{- if ne $other $ordinal }}{{- $others = append $others (include "durahub.peer" (list $root $other)) }}{{- end -}}
{{- end -}}
{{- $_ := set $config "join" $others -}}
{{- else -}}
{{- $_ := set $config "node_id" (add $ordinal 1) -}}
{{- if gt $initial 1 -}}
{{- $members := list -}}
{{- range $other := until $initial -}}
{{- $members = append $members (printf "%d=%s" (add $other 1) (include "durahub.peer" (list $root $other))) -}}
{{- end -}}
{{- $_ := set $config "initial_cluster" $members -}}
{{- end -}}
{{- end -}}
{{- include "durahub.toml" (list "" $config) -}}
{{- end -}}

{{/* The secrets that the pods of the nodes mount, as a JSON list of pairs: name of the volume, name of the secret. */}}
{{- define "durahub.secrets" -}}
{{- $all := list
  (list "tls" (include "durahub.tlsSecret" .)) (list "peer-tls" (include "durahub.peerTlsSecret" .))
  (list "tokens" .Values.auth.tokens.secret) (list "grants" .Values.auth.grants.secret)
  (list "jwks" .Values.auth.jwks.secret) (list "jwks-ca" .Values.auth.jwksCA.secret)
  (list "token" .Values.client.token.secret) (list "ca" (include "durahub.clientCA" . | fromJson).secret)
  (list "backup-key" (.Values.backupKey | default dict).secret)
-}}
{{- $used := list }}
{{- range $all }}{{- if index . 1 }}{{- $used = append $used . }}{{- end }}{{- end }}
{{- $used | toJson -}}
{{- end -}}

{{/* Template of the volume claims. */}}
{{- define "durahub.claim" -}}
metadata:
  name: data
  labels: {{- merge (include "durahub.server" . | fromYaml) .Values.persistence.labels | toYaml | nindent 4 }}
  annotations: {{- merge (include "durahub.fixed" . | fromYaml) .Values.persistence.annotations | toYaml | nindent 4 }}
spec:
  accessModes: [ReadWriteOnce]
  {{- with .Values.persistence.storageClass }}
  storageClassName: {{ tpl . $ | quote }}
  {{- end }}
  resources:
    requests: {storage: {{ .Values.persistence.size | quote }}}
{{- end -}}

{{- define "durahub.podSecurity" -}}
runAsNonRoot: true
{{- with .Values.runAsUser }}
runAsUser: {{ int64 . }}
runAsGroup: {{ int64 . }}
{{- end }}
{{- with .Values.fsGroup }}
fsGroup: {{ int64 . }}
fsGroupChangePolicy: OnRootMismatch
{{- end }}
seccompProfile: {type: RuntimeDefault}
{{- end -}}

{{- define "durahub.containerSecurity" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
runAsNonRoot: true
capabilities: {drop: [ALL]}
{{- end -}}

{{/* Fields that the pods of all hooks have. Argo CD runs hooks before it creates the service account of the chart, so
these pods do not use it. */}}
{{- define "durahub.hookPod" -}}
restartPolicy: Never
{{- if not .Values.serviceAccount.create }}
serviceAccountName: {{ include "durahub.serviceAccount" . }}
{{- end }}
automountServiceAccountToken: false
enableServiceLinks: false
{{- with .Values.imagePullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ . | quote }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
securityContext: {{- include "durahub.podSecurity" . | nindent 2 }}
{{- end -}}

{{/* Labels and annotations of the pod of a job. Argument: a list of the root context and the component. */}}
{{- define "durahub.jobPodMetadata" -}}
{{- $root := first . -}}
labels:
  {{- include "durahub.selector" $root | nindent 2 }}
  app.kubernetes.io/component: {{ last . }}
  {{- with $root.Values.podLabels }}{{ toYaml . | nindent 2 }}{{ end }}
{{- with $root.Values.podAnnotations }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* Variables, mounts and volumes of the client pods: the pod of `helm test` and the scale-in guard. */}}
{{- define "durahub.clientEnv" -}}
{{- with .Values.client.token }}{{- if .secret }}
- {name: DURAHUB_TOKEN_FILE, value: /etc/durahub/token/{{ .key }}}
{{- end }}{{- end }}
{{- end -}}
{{- define "durahub.clientMounts" -}}
- {name: tmp, mountPath: /tmp}
{{- if .Values.client.token.secret }}
- {name: token, mountPath: /etc/durahub/token, readOnly: true}
{{- end }}
{{- end -}}
{{- define "durahub.clientVolumes" -}}
- {name: tmp, emptyDir: {sizeLimit: 64Mi}}
{{- with .Values.client.token }}{{- if .secret }}
- name: token
  secret: {secretName: {{ .secret | quote }}, optional: true}
{{- end }}{{- end }}
{{- end -}}

{{/* The same for a pod that connects through the service, and so also needs the CA of its certificate. */}}
{{- define "durahub.serviceClientEnv" -}}
{{- include "durahub.clientEnv" . }}
{{- with include "durahub.clientCA" . | fromJson }}{{- if .secret }}
- {name: DURAHUB_CA_FILE, value: /etc/durahub/ca/{{ .key }}}
{{- end }}{{- end }}
{{- end -}}
{{- define "durahub.serviceClientMounts" -}}
{{- include "durahub.clientMounts" . }}
{{- if (include "durahub.clientCA" . | fromJson).secret }}
- {name: ca, mountPath: /etc/durahub/ca, readOnly: true}
{{- end }}
{{- end -}}
{{- define "durahub.serviceClientVolumes" -}}
{{- include "durahub.clientVolumes" . }}
{{- with (include "durahub.clientCA" . | fromJson).secret }}
- name: ca
  secret: {secretName: {{ . | quote }}}
{{- end }}
{{- end -}}

{{/* Checks the values of the chart. values.schema.json cannot express these checks. */}}
{{- define "durahub.check" -}}
{{- $replicas := int .Values.replicas -}}
{{- $initial := int .Values.cluster.initialReplicas -}}
{{- if and (lt $replicas $initial) (not .Values.cluster.scaledIn) -}}
{{- fail (printf "replicas (%d) is below cluster.initialReplicas (%d): the missing nodes may still be members of the cluster. Remove each of them with `durahub cluster remove-node ID`, wait until `durahub cluster status` no longer lists it, then set cluster.scaledIn=true" $replicas $initial) -}}
{{- end -}}
{{- if and (not .Values.persistence.enabled) (or (gt $replicas 1) (gt $initial 1)) -}}
{{- fail "persistence.enabled=false is for a single node: the nodes of a cluster must keep their data when a pod restarts" -}}
{{- end -}}
{{- range .Values.cluster.rejoin -}}
{{- if and (eq $replicas 1) (eq (int .) 0) -}}
{{- fail "cluster.rejoin contains the only node: there is nothing that it could join" -}}
{{- end -}}
{{- end -}}
{{- $repartition := int (.Values.config.backup | default dict).restore_repartition -}}
{{- if and $repartition (ne $repartition (int .Values.cluster.partitions)) -}}
{{- fail (printf "config.backup.restore_repartition is %d: set cluster.partitions to the same number" $repartition) -}}
{{- end -}}
{{- if and .Values.grpcRoute.enabled (not .Values.grpcRoute.parentRefs) -}}
{{- fail "grpcRoute.parentRefs is empty: add the gateway of this route" -}}
{{- end -}}
{{- if and (ne .Values.service.type "LoadBalancer") (or .Values.service.loadBalancerClass .Values.service.loadBalancerSourceRanges) -}}
{{- fail "service.loadBalancerClass and service.loadBalancerSourceRanges need service.type=LoadBalancer" -}}
{{- end -}}
{{- if and (eq .Values.service.type "ClusterIP") .Values.service.externalTrafficPolicy -}}
{{- fail "service.externalTrafficPolicy needs service.type=LoadBalancer or NodePort" -}}
{{- end -}}
{{- if and .Values.ingress.enabled (not .Values.ingress.hosts) -}}
{{- fail "ingress.hosts is empty: add the host names that clients use" -}}
{{- end -}}
{{- if and (eq .Values.certificates.provider "cert-manager") (not .Values.certificates.issuerRef.name) -}}
{{- fail "certificates.issuerRef.name is empty: name the issuer that signs the certificates" -}}
{{- end -}}
{{- if and .Values.tls.clientCA (not .Values.tls.existingSecret) -}}
{{- fail "tls.clientCA needs tls.existingSecret: set it to a secret that contains ca.crt" -}}
{{- end -}}
{{- $variables := list -}}
{{- range .Values.extraEnv }}{{- $variables = append $variables .name }}{{- end -}}
{{- $missing := list -}}
{{- if not (or (get (.Values.config.auth | default dict) "mode") (has "DURAHUB_AUTH_MODE" $variables)) -}}
{{- $missing = append $missing "config.auth.mode is empty, so each pod could read and change all data: set it to token, jwt or certificate, or to none for an open server" -}}
{{- end -}}
{{- if not (or (include "durahub.peerTlsSecret" .) (include "durahub.trustEnv" .) (has "DURAHUB_TRUST_PEER_NETWORK" $variables)) -}}
{{- $missing = append $missing "the peer port has no protection, so each pod could join the cluster and read all data: set peerTls.existingSecret or certificates.provider, or, if only the nodes and their operators can reach port 8083, config.trust_peer_network=true" -}}
{{- end -}}
{{- with $missing }}{{- fail (join ". Also, " .) }}{{- end -}}
{{- end -}}
