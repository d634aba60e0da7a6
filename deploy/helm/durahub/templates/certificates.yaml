{{- $fullname := include "durahub.fullname" . }}
{{- $settings := .Values.certificates }}
{{- /* The DNS names of each certificate, by the name of its secret. */}}
{{- $wanted := dict }}
{{- if not .Values.tls.existingSecret }}
{{- $short := printf "%s.%s" $fullname .Release.Namespace }}
{{- $names := list (include "durahub.host" .) (printf "%s.svc" $short) $short $fullname "localhost" }}
{{- $_ := set $wanted (include "durahub.tlsSecret" .) (concat $names $settings.extraNames) }}
{{- end }}
{{- if not .Values.peerTls.existingSecret }}
{{- $host := include "durahub.peerHost" . }}
{{- $names := list $host (printf "*.%s" $host) (dig "peer_tls" "name" "" .Values.config) }}
{{- $_ := set $wanted (include "durahub.peerTlsSecret" .) (compact $names) }}
{{- end }}

{{- if eq $settings.provider "cert-manager" }}
{{- range $secret, $names := $wanted }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $secret }}
  labels: {{- include "durahub.labels" $ | nindent 4 }}
spec:
  secretName: {{ $secret }}
  dnsNames: {{ toJson $names }}
  duration: {{ mul $settings.days 24 }}h
  usages: [digital signature, key encipherment, server auth, client auth]
  issuerRef: {{ toJson $settings.issuerRef }}
{{- end }}
{{- end }}

{{- if and (eq $settings.provider "helm") $wanted }}
{{- /* An upgrade must keep the CA. Nodes with certificates of different CAs cannot connect to each other. */}}
{{- $ca := "" }}
{{- with (lookup "v1" "Secret" .Release.Namespace (printf "%s-ca" $fullname)).data }}
{{- $ca = buildCustomCert (get . "tls.crt") (get . "tls.key") }}
{{- else }}
{{- $ca = genCA (printf "%s-ca" $fullname) 3650 }}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $fullname }}-ca
  labels: {{- include "durahub.labels" . | nindent 4 }}
type: kubernetes.io/tls
data:
  tls.crt: {{ b64enc $ca.Cert }}
  tls.key: {{ b64enc $ca.Key }}
{{- range $secret, $names := $wanted }}
{{- $checksum := list $names $settings.days $ca.Cert | toJson | sha256sum }}
{{- $installed := lookup "v1" "Secret" $.Release.Namespace $secret }}
{{- $data := $installed.data }}
{{- if ne $checksum (dig "metadata" "annotations" "checksum/certificate" "" $installed) }}
{{- $new := genSignedCert $secret nil $names (int $settings.days) $ca }}
{{- $data = dict "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) "ca.crt" (b64enc $ca.Cert) }}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $secret }}
  labels: {{- include "durahub.labels" $ | nindent 4 }}
  annotations:
    checksum/certificate: {{ $checksum }}
type: kubernetes.io/tls
data: {{- toYaml $data | nindent 2 }}
{{- end }}
{{- end }}
