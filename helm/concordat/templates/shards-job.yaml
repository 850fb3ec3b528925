{{- include "concordat.defaults" . }}
{{- /* Gives a cell that joins its data shards. Unlike a bootstrap this is safe to repeat: it does nothing if the cell has as many already,
      as it has for a further site. The pods of a job cannot be changed, so its name goes with them. A restored node brings its shards. */}}
{{- if and .Values.nodes.enabled .Values.nodes.bootstrap.enabled (include "concordat.otherCell" .) (not .Values.nodes.restore.claim) }}
{{- $spec := include "concordat.addShards" . }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "concordat.fullname" . }}-shards-{{ sha256sum $spec | trunc 8 }}
  labels: {{- include "concordat.labels" . | nindent 4 }}
    app.kubernetes.io/component: operator
spec:
  {{- $spec | nindent 2 }}
{{- end }}

{{- define "concordat.addShards" -}}
{{- $nodes := .Values.nodes }}
{{- $command := list "ordering-service" "admin" "add-shards" "--cell" (include "concordat.otherCell" .) "--total" (int $nodes.bootstrap.dataShards) "--nodes" (int $nodes.replicas) "--wait" (int $nodes.bootstrap.waitSeconds) | toStrings -}}
# However long the nodes take to join.
backoffLimit: 100000
template:
  metadata:
    labels:
      {{- include "concordat.selector" . | nindent 6 }}
      app.kubernetes.io/component: operator
      concordat/job: shards
  spec:
    {{- include "concordat.jobPod" (dict "root" . "name" "add-shards" "role" "operator" "restartPolicy" "OnFailure" "command" $command) | nindent 4 }}
{{- end }}
