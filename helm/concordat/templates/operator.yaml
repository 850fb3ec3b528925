{{- include "concordat.defaults" . }}
{{- /* Its certificate administers the whole cluster, and so stays where the nodes are. */}}
{{- if and .Values.nodes.enabled .Values.operator.enabled }}
# A pod to give commands in: it holds the operator's certificate. Whoever may exec into it runs the cluster.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "concordat.fullname" . }}-operator
  labels: {{- include "concordat.labels" . | nindent 4 }}
    app.kubernetes.io/component: operator
spec:
  replicas: 1
  # Volumes for backups can often be mounted by one pod only.
  strategy: { type: Recreate }
  selector:
    matchLabels:
      {{- include "concordat.selector" . | nindent 6 }}
      app.kubernetes.io/component: operator
      concordat/shell: "true"
  template:
    metadata:
      labels:
        {{- include "concordat.labels" . | nindent 8 }}
        app.kubernetes.io/component: operator
        concordat/shell: "true"
    spec:
      {{- /* The first process of a pod hears SIGTERM only if it asks for it. */}}
      {{- $idle := list "sh" "-c" "trap 'exit 0' TERM; sleep infinity & wait" }}
      {{- include "concordat.jobPod" (dict "root" . "name" "operator" "role" "operator" "restartPolicy" "Always" "command" $idle "volumes" .Values.operator.extraVolumes "mounts" .Values.operator.extraVolumeMounts) | nindent 6 }}
{{- end }}
