{{- include "concordat.defaults" . }}
{{- /* Forms the cluster, once: every node has to answer, and none may belong to one. An ordinary object, so that installations, upgrades that
      mend a failed installation, `kubectl apply` and Argo CD all have it. The pods of a job can not be changed, so its name goes with them. A
      job that has succeeded stays as it is and never runs again: nodes that lost all their disks are not made a second cluster. */}}
{{- if and .Values.nodes.enabled .Values.nodes.bootstrap.enabled (not .Values.nodes.join) }}
{{- $name := printf "%s-bootstrap" (include "concordat.fullname" .) }}
{{- $spec := include "concordat.bootstrap" . }}
{{- range (lookup "batch/v1" "Job" .Release.Namespace "").items }}
{{- if and (hasPrefix $name .metadata.name) (.status).succeeded }}{{ $spec = default $spec (get (default dict .metadata.annotations) "concordat/spec") }}{{ end }}
{{- end }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ sha256sum $spec | trunc 8 }}
  labels: {{- include "concordat.labels" . | nindent 4 }}
    app.kubernetes.io/component: operator
  annotations:
    concordat/spec: {{ toJson $spec }}
spec:
  {{- $spec | nindent 2 }}
{{- end }}

{{- define "concordat.bootstrap" -}}
{{- $nodes := list }}
{{- range $ordinal := until (int .Values.nodes.replicas) }}
{{- $host := include "concordat.nodeHost" (dict "root" $ "ordinal" $ordinal) }}
{{- $nodes = concat $nodes (list "--node" (printf "%s:7200,%s:7100%s" $host $host (ternary "" (printf ",%s" $.Values.site) (empty $.Values.site)))) }}
{{- end }}
{{- $first := printf "%s:7100" (include "concordat.nodeHost" (dict "root" . "ordinal" 0)) }}
{{- $command := concat (list "ordering-service" "admin" "--server" $first "bootstrap") $nodes (list "--data-shards" (toString (int .Values.nodes.bootstrap.dataShards)) "--wait" (toString (int .Values.nodes.bootstrap.waitSeconds)) "--unless-formed") -}}
# However long the nodes take to start.
backoffLimit: 100000
template:
  metadata:
    labels:
      {{- include "concordat.selector" . | nindent 6 }}
      app.kubernetes.io/component: operator
  spec:
    {{- $set := list (dict "name" "CONCORDAT_STATEFUL_SET" "value" (printf "%s-node" (include "concordat.fullname" .))) }}
    {{- $volume := include "concordat.kubernetesVolume" dict | fromYamlArray }}
    {{- $mount := include "concordat.kubernetesMount" . | fromYamlArray }}
    {{- include "concordat.jobPod" (dict "root" . "name" "bootstrap" "role" "operator" "restartPolicy" "OnFailure" "command" $command "account" (include "concordat.bootstrapAccount" .) "env" $set "volumes" $volume "mounts" $mount) | nindent 4 }}
{{- end }}
