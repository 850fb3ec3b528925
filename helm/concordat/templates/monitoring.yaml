{{- include "concordat.defaults" . }}
{{- $full := include "concordat.fullname" . }}
{{- if .Values.monitoring.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $full }}
  labels:
    {{- include "concordat.labels" . | nindent 4 }}
    {{- with .Values.monitoring.serviceMonitor.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels:
      {{- include "concordat.selector" . | nindent 6 }}
    # The headless services: each process is scraped once.
    matchExpressions:
      - { key: app.kubernetes.io/component, operator: In, values: [node, gateway] }
  namespaceSelector:
    matchNames: [{{ .Release.Namespace }}]
  endpoints:
    - port: admin
      path: /metrics
      interval: {{ .Values.monitoring.serviceMonitor.interval }}
      # Dashboards of before know these labels as `node`. Where Prometheus sets that to the machine, it stays the machine.
      metricRelabelings:
        - sourceLabels: [node, node_id, address]
          regex: ;(.*);(.*)
          replacement: $1$2
          targetLabel: node
{{- end }}
{{- if .Values.monitoring.prometheusRule.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $full }}
  labels:
    {{- include "concordat.labels" . | nindent 4 }}
    {{- with .Values.monitoring.prometheusRule.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  {{- $hours := int .Values.backups.maxAgeHours }}
  {{- $rules := .Files.Get "alerts/concordat.yaml" | replace "> 26 * 3600" (printf "> %d * 3600" $hours) | replace "for: 26h" (printf "for: %dh" $hours) | fromYaml }}
  groups:
    {{- range $rules.groups }}
    {{- /* Without nodes, their silence is no fault. */}}
    {{- if or $.Values.nodes.enabled (ne .name "concordat-ordering") }}{{ toYaml (list .) | nindent 4 }}{{ end }}
    {{- end }}
    {{- if .Values.monitoring.serviceMonitor.enabled }}
    # A pod that has no address yet is no target, so Prometheus has to be told which jobs there should be.
    - name: concordat-release
      rules:
        {{- range $role := list "nodes" "gateways" }}
        {{- if (get $.Values $role).enabled }}
        - { record: "concordat:expected", expr: vector(1), labels: { namespace: {{ quote $.Release.Namespace }}, job: {{ $full }}-{{ $role }} } }
        {{- end }}
        {{- end }}
    {{- end }}
{{- end }}
{{- if .Values.monitoring.dashboards.enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $full }}-dashboards
  labels:
    {{- include "concordat.labels" . | nindent 4 }}
    {{- with .Values.monitoring.dashboards.labels }}{{ toYaml . | nindent 4 }}{{ end }}
data:
  {{- range $path, $_ := .Files.Glob "dashboards/*.json" }}
  concordat-{{ base $path }}: |-
    {{- $.Files.Get $path | nindent 4 }}
  {{- end }}
{{- end }}
