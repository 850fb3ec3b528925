{{- include "concordat.defaults" . }}
{{- $full := include "concordat.fullname" . }}
{{- $port := int .Values.gateways.service.port }}
{{- with .Values.gateways.ingress }}
{{- if and .enabled $.Values.gateways.enabled }}
{{- /* A stream of submissions is one request body that never ends. */}}
{{- $nginx := dict "nginx.ingress.kubernetes.io/backend-protocol" "GRPCS" "nginx.ingress.kubernetes.io/proxy-body-size" "0" }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ $full }}
  labels: {{- include "concordat.labels" $ | nindent 4 }}
  annotations: {{- merge (deepCopy .annotations) $nginx | toYaml | nindent 4 }}
spec:
  {{- with .className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  tls:
    - hosts: [{{ quote .host }}]
      {{- with .tlsSecret }}
      secretName: {{ quote . }}
      {{- end }}
  rules:
    - host: {{ quote .host }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend: { service: { name: {{ $full }}, port: { number: {{ $port }} } } }
{{- end }}
{{- end }}
{{- with .Values.gateways.route }}
{{- if and .enabled $.Values.gateways.enabled }}
---
apiVersion: {{ .apiVersion }}
kind: {{ .kind }}
metadata:
  name: {{ $full }}
  labels: {{- include "concordat.labels" $ | nindent 4 }}
  {{- with .annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  parentRefs: {{ toJson .parentRefs }}
  hostnames: {{ toJson .hostnames }}
  rules:
    - backendRefs: [{ name: {{ $full }}, port: {{ $port }} }]
      {{- if eq .kind "HTTPRoute" }}
      # A subscription is one response that never ends.
      timeouts: { request: 0s }
      {{- end }}
{{- if ne .kind "TLSRoute" }}
{{- if and $.Values.gateways.publicCertificate.secret (not .backendTLS.hostname) }}
{{- fail "a route that ends TLS gets gateways.publicCertificate from the gateways: gateways.route.backendTLS has to give a hostname in it, and its CA" }}
{{- end }}
{{- $bundle := ternary $.Values.tls.caBundle.configMap "" (eq $.Values.tls.caBundle.key "ca.crt") }}
{{- $ca := default $bundle .backendTLS.caConfigMap | required "a route that ends TLS has to check the gateways' certificate: gateways.route.backendTLS.caConfigMap has to name a ConfigMap with the key ca.crt" }}
---
apiVersion: gateway.networking.k8s.io/v1
kind: BackendTLSPolicy
metadata:
  name: {{ $full }}
  labels: {{- include "concordat.labels" $ | nindent 4 }}
spec:
  targetRefs: [{ group: "", kind: Service, name: {{ $full }} }]
  validation:
    caCertificateRefs: [{ group: "", kind: ConfigMap, name: {{ quote $ca }} }]
    hostname: {{ default (printf "%s.%s.svc.%s" $full $.Release.Namespace $.Values.clusterDomain) .backendTLS.hostname | quote }}
{{- end }}
{{- end }}
{{- end }}
