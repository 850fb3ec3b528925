{{- include "concordat.defaults" . }}
{{- define "concordat.bootstrapAccount" -}}
{{- ternary (printf "%s-bootstrap" (include "concordat.fullname" .)) (include "concordat.serviceAccount" .) (and .Values.serviceAccount.create .Values.nodes.enabled) -}}
{{- end -}}

{{- /* What pods may ask the Kubernetes API. Only those get a token, in a volume of their own, that need it. */}}
{{- $full := include "concordat.fullname" . }}
{{- $set := printf "%s-node" $full }}
{{- $pods := list }}
{{- range $ordinal := until (int .Values.nodes.replicas) }}{{ $pods = append $pods (printf "%s-%d" $set $ordinal) }}{{ end }}
{{- $scale := dict "apiGroups" (list "apps") "resources" (list "statefulsets/scale") "resourceNames" (list $set) "verbs" (list "get") }}
{{- $see := dict "apiGroups" (list "apps") "resources" (list "statefulsets") "resourceNames" (list $set) "verbs" (list "get") }}
{{- $renew := dict "apiGroups" (list "") "resources" (list "pods") "resourceNames" $pods "verbs" (list "get" "delete") }}
{{- $accounts := list }}
{{- if and .Values.nodes.enabled .Values.nodes.shrink.enabled }}
{{- /* Nodes see how many of them there are to be. */}}
{{- $accounts = append $accounts (dict "name" $set "account" (include "concordat.serviceAccount" .) "rules" (list $scale)) }}
{{- end }}
{{- if and .Values.nodes.enabled .Values.nodes.bootstrap.enabled (not .Values.nodes.join) }}
{{- /* Until the cluster is formed its pods can be made anew. */}}
{{- $accounts = append $accounts (dict "name" (printf "%s-bootstrap" $full) "account" (include "concordat.bootstrapAccount" .) "rules" (list $see $renew)) }}
{{- end }}
{{- if .Values.serviceAccount.create }}
{{- range $name := uniq (list (include "concordat.serviceAccount" .) (include "concordat.bootstrapAccount" .)) }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{- include "concordat.labels" $ | nindent 4 }}
  {{- with $.Values.serviceAccount.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
automountServiceAccountToken: false
{{- end }}
{{- end }}
{{- if .Values.serviceAccount.roles }}
{{- range $accounts }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ .name }}
  labels: {{- include "concordat.labels" $ | nindent 4 }}
rules: {{- toYaml .rules | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ .name }}
  labels: {{- include "concordat.labels" $ | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ .name }} }
subjects: [{ kind: ServiceAccount, name: {{ .account }}, namespace: {{ $.Release.Namespace }} }]
{{- end }}
{{- end }}
