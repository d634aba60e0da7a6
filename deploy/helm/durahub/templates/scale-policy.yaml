{{- if and .Values.scalePolicy.enabled (semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version) }}
{{- $name := printf "%s.%s" (include "durahub.fullname" .) (.Release.Namespace | default "default") }}
{{- $max := ternary (include "durahub.maxReplicas" .) "1" .Values.persistence.enabled }}
# `kubectl scale` and autoscalers run no Helm hooks, so the API server checks their changes. Helm does not use the
# subresource `scale`.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}
  labels: {{- include "durahub.labels" . | nindent 4 }}
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ .Release.Namespace | quote }}}
    resourceRules:
      - apiGroups: [apps]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [statefulsets/scale]
        resourceNames: [{{ include "durahub.fullname" . | quote }}]
  variables:
    - {name: before, expression: "oldObject.spec.?replicas.orValue(0)"}
    - {name: after, expression: "object.spec.?replicas.orValue(0)"}
  validations:
    # All nodes may stop together if their volumes remain.
    - expression: variables.after >= variables.before{{ if eq .Values.persistence.whenScaled "Retain" }} || variables.after == 0{{ end }}
      message: >-
        Durahub can lose its quorum if members stop. Remove the nodes with `durahub cluster remove-node ID`, and then
        lower `replicas` with `helm upgrade`. See docs/kubernetes.md#fewer-nodes.
    - expression: variables.after <= {{ $max }}
      message: The maximum number of pods of this release is {{ $max }}. Raise `replicas` with `helm upgrade`.
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}
  labels: {{- include "durahub.labels" . | nindent 4 }}
spec:
  policyName: {{ $name }}
  validationActions: [Deny]
{{- end }}
