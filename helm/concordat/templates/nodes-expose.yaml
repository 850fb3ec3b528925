{{- include "concordat.defaults" . }}
{{- /* The nodes' API for sites. Each name leads to one node: an interrupted upload resumes only at the node that has its pieces, and a site
      fails over by itself. */}}
{{- $full := include "concordat.fullname" . }}
{{- $expose := .Values.nodes.expose }}
{{- if or $expose.route.enabled $expose.service.enabled }}
{{- if not .Values.nodes.enabled }}{{ fail "nodes.expose needs nodes.enabled" }}{{ end }}
{{- if not $expose.hostnames }}{{ fail "nodes.expose.hostnames has to name the nodes that sites use" }}{{ end }}
{{- if and .Values.networkPolicy.enabled (not .Values.networkPolicy.remoteGateways) }}
{{- fail "the network policy would refuse every site: networkPolicy.remoteGateways has to say who may use nodes.expose" }}
{{- end }}
{{- $type := ternary $expose.service.type "ClusterIP" $expose.service.enabled }}
{{- range $ordinal, $hostname := $expose.hostnames }}
{{- $name := printf "%s-ordering-%d" $full $ordinal }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "concordat.labels" $ | nindent 4 }}
  {{- if $expose.service.enabled }}
  annotations: {{- include "concordat.dnsAnnotations" (dict "hostname" $hostname "annotations" $expose.service.annotations) | nindent 4 }}
  {{- end }}
spec:
  type: {{ $type }}
  {{- if ne $type "ClusterIP" }}
  # The network policy has to see who connects.
  externalTrafficPolicy: Local
  {{- end }}
  selector:
    {{- include "concordat.selector" $ | nindent 4 }}
    app.kubernetes.io/component: node
    statefulset.kubernetes.io/pod-name: {{ $full }}-node-{{ $ordinal }}
  ports:
    - { name: api, port: {{ $expose.service.port }}, targetPort: api }
{{- if $expose.route.enabled }}
---
apiVersion: {{ $expose.route.apiVersion }}
kind: TLSRoute
metadata:
  name: {{ $name }}
  labels: {{- include "concordat.labels" $ | nindent 4 }}
  {{- with $expose.route.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  parentRefs: {{ toJson $expose.route.parentRefs }}
  hostnames: [{{ quote $hostname }}]
  rules:
    - backendRefs: [{ name: {{ $name }}, port: {{ $expose.service.port }} }]
{{- end }}
{{- end }}
{{- end }}
