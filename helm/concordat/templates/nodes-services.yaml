{{- include "concordat.defaults" . }}
{{- if .Values.nodes.enabled }}
{{- $full := include "concordat.fullname" . }}
# Gives each node its name. Also before it is ready: nodes become ready by finding one another.
apiVersion: v1
kind: Service
metadata:
  name: {{ $full }}-nodes
  labels: {{- include "concordat.labels" . | nindent 4 }}
    app.kubernetes.io/component: node
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "concordat.selector" . | nindent 4 }}
    app.kubernetes.io/component: node
  ports:
    - { name: api, port: 7100, targetPort: api }
    - { name: peers, port: 7200, targetPort: peers }
    - { name: admin, port: 7300, targetPort: admin }
---
# Any node that is ready, for operators and for nodes that join.
apiVersion: v1
kind: Service
metadata:
  name: {{ $full }}-ordering
  labels: {{- include "concordat.labels" . | nindent 4 }}
spec:
  selector:
    {{- include "concordat.selector" . | nindent 4 }}
    app.kubernetes.io/component: node
  ports:
    - { name: api, port: 7100, targetPort: api }
    - { name: peers, port: 7200, targetPort: peers }
{{- if .Values.nodes.perPodService.enabled }}
{{- range $ordinal := until (int .Values.nodes.replicas) }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $full }}-node-{{ $ordinal }}
  labels: {{- include "concordat.labels" $ | nindent 4 }}
  {{- $names := list }}
  {{- range include "concordat.outsideDomains" $ | fromJsonArray }}{{ $names = append $names (printf "%s-node-%d.%s" $full $ordinal .) }}{{ end }}
  annotations: {{- include "concordat.dnsAnnotations" (dict "hostname" (join "," $names) "annotations" $.Values.nodes.perPodService.annotations) | nindent 4 }}
spec:
  type: {{ $.Values.nodes.perPodService.type }}
  {{- if ne $.Values.nodes.perPodService.type "ClusterIP" }}
  externalTrafficPolicy: Local
  {{- end }}
  publishNotReadyAddresses: true
  selector:
    {{- include "concordat.selector" $ | nindent 4 }}
    app.kubernetes.io/component: node
    statefulset.kubernetes.io/pod-name: {{ $full }}-node-{{ $ordinal }}
  ports:
    - { name: api, port: 7100, targetPort: api }
    - { name: peers, port: 7200, targetPort: peers }
{{- end }}
{{- end }}
{{- end }}
