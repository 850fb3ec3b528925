{{- include "concordat.defaults" . }}
{{- $test := .Values.gateways.publicTest }}
{{- if and .Values.gateways.enabled $test.url }}
{{- $full := include "concordat.fullname" . }}
{{- $command := list "mls-client" "--gateway" $test.url "check" "--name" (printf "%s-check" $full) }}
{{- $env := list (dict "name" "CONCORDAT_CHECK_ATTACHMENT" "value" (toString .Values.gateways.attachments.enabled)) }}
{{- $role := "client" }}
{{- $volumes := "" }}
{{- if $test.token.secret }}
{{- $role = "" }}
{{- $command = concat $command (list "--token-file" "/token/token") }}
{{- $volumes = include "concordat.fileVolume" (dict "name" "token" "from" $test.token "path" "token") }}
{{- else if and .Values.gateways.publicCertificate.secret (not (or $test.ca.configMap $test.ca.secret)) }}
{{- fail "with gateways.publicCertificate, gateways.publicTest needs token.secret, or a ca with both that certificate's CA and the release's" }}
{{- else if and (eq .Values.tls.mode "secrets") (not .Values.tls.secrets.client) }}
{{- fail "gateways.publicTest needs a credential: set gateways.publicTest.token.secret or tls.secrets.client" }}
{{- end }}
{{- with include "concordat.fileVolume" (dict "name" "public-ca" "value" "gateways.publicTest.ca" "from" $test.ca "path" "ca.crt") }}
{{- $command = concat $command (list "--ca" "/public-ca/ca.crt") }}
{{- $volumes = print $volumes . }}
{{- end }}
{{- $volumes = fromYamlArray $volumes }}
{{- $mounts := list }}
{{- range $volumes }}{{ $mounts = append $mounts (dict "name" .name "mountPath" (print "/" .name) "readOnly" true) }}{{ end }}
# Runs the check of test-commit through the address that clients use.
apiVersion: v1
kind: Pod
metadata:
  name: {{ $full }}-test-public
  labels: {{- include "concordat.labels" . | nindent 4 }}
    app.kubernetes.io/component: public-test
  annotations:
    helm.sh/hook: test
    # After test-commit, so that a failure here points to the way in.
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  {{- include "concordat.jobPod" (dict "root" . "name" "public" "role" $role "restartPolicy" "Never" "env" $env "command" $command "volumes" $volumes "mounts" $mounts) | nindent 2 }}
{{- end }}
