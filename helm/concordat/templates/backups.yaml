{{- include "concordat.defaults" . }}
{{- with .Values.backups }}
{{- if .claim }}
{{- if not $.Values.nodes.enabled }}{{ fail "backups.claim needs nodes.enabled: back the cluster up in the release that has its nodes" }}{{ end }}
{{- $name := printf "%s-backup" (include "concordat.fullname" $) }}
{{- $mount := dict "name" "backups" "mountPath" "/backups" }}
{{- $tmp := dict "name" "tmp" "mountPath" "/tmp" }}
{{- $volume := dict "name" "backups" "persistentVolumeClaim" (dict "claimName" .claim) }}
{{- $command := list "ordering-service" "admin" "backup" "--into" "/backups" "--keep" (toString (int .keep)) }}
{{- $then := dict }}
{{- with .copy }}
{{- $own := dict "name" "copy" "securityContext" $.Values.securityContext "volumeMounts" (list $tmp (merge (dict "readOnly" true) $mount)) }}
{{- $then = merge (deepCopy .) $own (dict "resources" (dict "requests" (dict "cpu" "50m" "memory" "64Mi") "limits" (dict "memory" "512Mi"))) }}
{{- end }}
# Each backup is a job: `kubectl create job NAME --from=cronjob/{{ $name }}` makes one now.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}
  labels: {{- include "concordat.labels" $ | nindent 4 }}
    app.kubernetes.io/component: operator
spec:
  schedule: {{ .schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A job that hangs would block all later ones without ever failing.
      activeDeadlineSeconds: {{ int .deadlineSeconds }}
      template:
        metadata:
          labels:
            {{- include "concordat.selector" $ | nindent 12 }}
            app.kubernetes.io/component: operator
        spec:
          {{- include "concordat.jobPod" (dict "root" $ "name" "backup" "role" "operator" "restartPolicy" "OnFailure" "command" $command "then" $then "volumes" (list $volume) "mounts" (list $mount)) | nindent 10 }}
{{- end }}
{{- end }}
