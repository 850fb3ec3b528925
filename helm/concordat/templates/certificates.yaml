{{- include "concordat.defaults" . }}
{{- if eq .Values.tls.mode "certManager" }}
{{- $full := include "concordat.fullname" . }}
{{- $issuer := required "tls.mode is certManager, so tls.issuer.name has to name an issuer" .Values.tls.issuer.name }}
{{- if ge (int (include "concordat.seconds" .Values.tls.renewBefore)) (int (include "concordat.seconds" .Values.tls.duration)) }}
{{- fail (printf "tls.renewBefore (%s) has to be shorter than tls.duration (%s)" .Values.tls.renewBefore .Values.tls.duration) }}
{{- end }}
{{- /* A site may lose its line, and with it its issuer, just before a renewal. So renewBefore is all that its certificate is sure to last. */}}
{{- with int .Values.gateways.awayDays }}
{{- $hours := mul 24 (add . 7) }}
{{- if lt (int (include "concordat.seconds" $.Values.tls.renewBefore)) (mul $hours 3600) }}
{{- fail (printf "certificates could expire within the lease: with gateways.awayDays=%d, tls.renewBefore (%s) has to be at least %dh, and tls.duration longer still" . $.Values.tls.renewBefore $hours) }}
{{- end }}
{{- end }}
{{- if not (or .Values.nodes.enabled .Values.tls.trustDomain) }}{{ fail "without nodes.enabled, tls.trustDomain has to name the trust domain of the nodes" }}{{ end }}
{{- $ns := printf "%s.svc.%s" .Release.Namespace .Values.clusterDomain }}
{{- $nodeNames := list (printf "*.%s" (include "concordat.nodesDomain" .)) (printf "%s-ordering.%s" $full $ns) }}
{{- range include "concordat.outsideDomains" . | fromJsonArray }}{{ $nodeNames = append $nodeNames (printf "*.%s" .) }}{{ end }}
{{- $nodeNames = concat $nodeNames .Values.nodes.expose.hostnames }}
{{- $gatewayNames := concat (list (printf "%s.%s" $full $ns) (printf "%s.%s.svc" $full .Release.Namespace) (printf "*.%s-gateways.%s" $full $ns)) .Values.tls.gatewayDnsNames }}
{{- with .Values.gateways.advertiseDomain }}{{ $gatewayNames = append $gatewayNames (printf "*.%s" .) }}{{ end }}
{{- with .Values.gateways.route }}{{ if and .enabled (eq .kind "TLSRoute") }}{{ $gatewayNames = concat $gatewayNames .hostnames | uniq }}{{ end }}{{ end }}
{{- $roles := dict "node" $nodeNames "gateway" $gatewayNames "operator" (list) "client" (list) }}
{{- if not .Values.nodes.enabled }}{{ $roles = omit $roles "node" "operator" }}{{ end }}
{{- range $role, $names := $roles }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $full }}-{{ $role }}
  labels: {{- include "concordat.labels" $ | nindent 4 }}
spec:
  secretName: {{ include "concordat.secretName" (dict "root" $ "role" $role) }}
  duration: {{ $.Values.tls.duration }}
  renewBefore: {{ $.Values.tls.renewBefore }}
  privateKey:
    rotationPolicy: Always
    {{- toYaml $.Values.tls.privateKey | nindent 4 }}
  # Not looked at, but some issuers want one.
  commonName: {{ $full }}-{{ $role }}
  {{- with $.Values.tls.subject }}
  subject: {{- toYaml . | nindent 4 }}
  {{- end }}
  usages: [digital signature, server auth, client auth]
  uris: [{{ include "concordat.identity" (dict "root" $ "role" $role) | quote }}]
  {{- with $names }}
  dnsNames: {{- toYaml . | nindent 4 }}
  {{- end }}
  issuerRef:
    name: {{ $issuer }}
    kind: {{ $.Values.tls.issuer.kind }}
    group: {{ $.Values.tls.issuer.group }}
{{- end }}
{{- end }}
