{{- include "concordat.defaults" . }}
{{- /* A public certificate does not have the service's name. */}}
{{- if and .Values.gateways.enabled (not .Values.gateways.publicCertificate.secret) (or (ne .Values.tls.mode "secrets") .Values.tls.secrets.client) }}
{{- $gateway := printf "https://%s.%s.svc.%s:%d" (include "concordat.fullname" .) .Release.Namespace .Values.clusterDomain (int .Values.gateways.service.port) }}
{{- $env := list (dict "name" "CONCORDAT_CHECK_ATTACHMENT" "value" (toString .Values.gateways.attachments.enabled)) }}
# Creates a group, submits a commit, submits the same bytes again, reads the commit back, and sends a picture.
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "concordat.fullname" . }}-test-commit
  labels: {{- include "concordat.labels" . | nindent 4 }}
    app.kubernetes.io/component: operator
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  {{- include "concordat.jobPod" (dict "root" . "name" "commit" "role" "client" "restartPolicy" "Never" "env" $env "command" (list "mls-client" "--gateway" $gateway "check" "--name" (printf "%s-check" (include "concordat.fullname" .)))) | nindent 2 }}
{{- end }}
