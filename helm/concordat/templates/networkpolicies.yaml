{{- include "concordat.defaults" . }}
{{- if .Values.networkPolicy.enabled }}
{{- $full := include "concordat.fullname" . }}
{{- /* Policies hold for the pods behind a service, and those of OpenShift's DNS listen on 5353. */}}
{{- $dns := list }}
{{- range $port := list 53 5353 }}{{ $dns = concat $dns (list (dict "port" $port "protocol" "UDP") (dict "port" $port "protocol" "TCP")) }}{{ end }}
{{- /* The Kubernetes API has no pods to name. These are its ports in common distributions. */}}
{{- $kubernetes := dict "ports" (list (dict "port" 443) (dict "port" 6443) (dict "port" 8443) (dict "port" 16443)) }}
{{- with .Values.networkPolicy.kubernetes }}{{ $_ := set $kubernetes "to" . }}{{ end }}
{{- $kubernetes = toYaml (list $kubernetes) }}
{{- $always := prepend .Values.networkPolicy.egress (dict "ports" $dns) }}
{{- with .Values.tracing.endpoint }}
{{- $url := urlParse . }}
{{- $port := regexFind ":[0-9]+$" $url.host | trimPrefix ":" | default (ternary 443 80 (eq $url.scheme "https")) }}
{{- $always = append $always (dict "ports" (list (dict "port" (int $port)))) }}
{{- end }}
{{- $always = toYaml $always }}
{{- /* The cluster's other releases, as items of a list of peers. */}}
{{- $sites := list }}
{{- range .Values.networkPolicy.siteCIDRs }}{{ $sites = append $sites (printf "- ipBlock: { cidr: %s }" .) }}{{ end }}
{{- range .Values.networkPolicy.sitePeers }}{{ $sites = append $sites (printf "- %s" (toJson .)) }}{{ end }}
{{- $sites = join "\n" $sites }}
{{- if .Values.nodes.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $full }}-node
  labels: {{- include "concordat.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "concordat.selector" . | nindent 6 }}
      app.kubernetes.io/component: node
  policyTypes: [Ingress, Egress]
  ingress:
    - ports: [{ port: peers }]
      from:
        - podSelector:
            matchLabels:
              {{- include "concordat.selector" . | nindent 14 }}
              app.kubernetes.io/component: node
        {{- with $sites }}{{ nindent 8 . }}{{ end }}
    - ports: [{ port: api }]
      from:
        - podSelector:
            matchLabels:
              {{- include "concordat.selector" . | nindent 14 }}
            matchExpressions:
              - { key: app.kubernetes.io/component, operator: In, values: [gateway, operator] }
        {{- with .Values.networkPolicy.remoteGateways }}{{ toYaml . | nindent 8 }}{{ end }}
        {{- with $sites }}{{ nindent 8 . }}{{ end }}
    - ports: [{ port: admin }]
      from:
        {{- if .Values.networkPolicy.monitoring }}
        {{- toYaml .Values.networkPolicy.monitoring | nindent 8 }}
        {{- else }}
        - namespaceSelector: {}
        {{- end }}
  egress:
    {{- $always | nindent 4 }}
    {{- $kubernetes | nindent 4 }}
    - ports: [{ port: 7200 }]
      to:
        - podSelector:
            matchLabels:
              {{- include "concordat.selector" . | nindent 14 }}
              app.kubernetes.io/component: node
        {{- with $sites }}{{ nindent 8 . }}{{ end }}
{{- end }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $full }}-gateway
  labels: {{- include "concordat.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "concordat.selector" . | nindent 6 }}
      app.kubernetes.io/component: gateway
  policyTypes: [Ingress, Egress]
  ingress:
    - ports: [{ port: api }]
      {{- with .Values.networkPolicy.clients }}
      from: {{- toYaml . | nindent 8 }}
        # The pod of `helm test`.
        - podSelector:
            matchLabels:
              {{- include "concordat.selector" $ | nindent 14 }}
              app.kubernetes.io/component: operator
      {{- end }}
    - ports: [{ port: relay }]
      from:
        - podSelector:
            matchLabels:
              {{- include "concordat.selector" . | nindent 14 }}
              app.kubernetes.io/component: gateway
        {{- with $sites }}{{ nindent 8 . }}{{ end }}
    - ports: [{ port: admin }]
      from:
        {{- if .Values.networkPolicy.monitoring }}
        {{- toYaml .Values.networkPolicy.monitoring | nindent 8 }}
        {{- else }}
        - namespaceSelector: {}
        {{- end }}
  egress:
    {{- $always | nindent 4 }}
    {{- if or .Values.gateways.apns.secret .Values.gateways.fcm.secret }}
    - ports: [{ port: 443 }]
    {{- end }}
    {{- if .Values.gateways.attachments.s3.bucket }}
    {{- $url := urlParse .Values.gateways.attachments.s3.endpoint }}
    - ports: [{ port: {{ regexFind ":[0-9]+$" $url.host | trimPrefix ":" | default (ternary 80 443 (eq $url.scheme "http")) }} }]
    {{- if not .Values.gateways.attachments.s3.secret }}
    # A pod's role: the agent of EKS Pod Identity, and STS.
    - ports: [{ port: 80 }]
      to: [{ ipBlock: { cidr: 169.254.170.23/32 } }, { ipBlock: { cidr: "fd00:ec2::23/128" } }]
    - ports: [{ port: 443 }]
    {{- end }}
    {{- end }}
    {{- if not .Values.nodes.enabled }}
    {{- $ports := list }}
    {{- range .Values.gateways.ordering }}{{ $ports = append $ports (dict "port" (regexFind "[0-9]+$" . | atoi)) }}{{ end }}
    - ports: {{ toJson (uniq $ports) }}
      {{- with $sites }}
      to: {{- nindent 8 . }}
      {{- end }}
    {{- end }}
    - ports: [{ port: 7100 }, { port: 7402 }, { port: 7403 }]
      to:
        - podSelector:
            matchLabels:
              {{- include "concordat.selector" . | nindent 14 }}
        {{- with $sites }}{{ nindent 8 . }}{{ end }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $full }}-operator
  labels: {{- include "concordat.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "concordat.selector" . | nindent 6 }}
      app.kubernetes.io/component: operator
  policyTypes: [Ingress, Egress]
  egress:
    {{- $always | nindent 4 }}
    {{- $kubernetes | nindent 4 }}
    - ports: [{ port: 7100 }, { port: 7400 }]
      to:
        - podSelector:
            matchLabels:
              {{- include "concordat.selector" . | nindent 14 }}
        {{- with $sites }}{{ nindent 8 . }}{{ end }}
{{- if and .Values.gateways.enabled .Values.gateways.publicTest.url }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $full }}-public-test
  labels: {{- include "concordat.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "concordat.selector" . | nindent 6 }}
      app.kubernetes.io/component: public-test
  policyTypes: [Ingress, Egress]
  # Kubernetes can rewrite the public address to a pod and port of the controller, which the chart does not know.
  egress: [{}]
{{- end }}
{{- end }}
