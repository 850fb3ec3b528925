{{/* `helm upgrade --reuse-values` takes the values of the release as they were, without those that the chart has got since. Every template
     begins with this, which adds them. Templates cannot read values.yaml, so defaults.json says the same. */}}
{{- define "concordat.defaults" -}}
{{- include "concordat.fill" (dict "into" .Values "from" (.Files.Get "defaults.json" | fromJson)) -}}
{{- end -}}

{{- define "concordat.fill" -}}
{{- $into := .into -}}
{{- range $key, $value := .from -}}
{{- /* Of these null takes a default away, which is not to come back. */}}
{{- $own := has $key (list "settings" "resources" "podSecurityContext" "securityContext") -}}
{{- if not (hasKey $into $key) -}}{{- $_ := set $into $key (ternary dict $value $own) -}}
{{- else if $own -}}
{{- else if and (kindIs "map" $value) (kindIs "map" (get $into $key)) -}}
{{- include "concordat.fill" (dict "into" (get $into $key) "from" $value) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- define "concordat.name" -}}
{{- default .Chart.Name .Values.nameOverride | trunc 40 | trimSuffix "-" -}}
{{- end -}}

{{/* Names of services begin with a letter and have no dots; names of releases may be otherwise. */}}
{{- define "concordat.fullname" -}}
{{- $chart := include "concordat.name" . -}}
{{- $release := .Release.Name | replace "." "-" -}}
{{- $name := ternary $release (printf "%s-%s" $release $chart) (contains $chart $release) -}}
{{- if regexMatch "^[0-9]" $name -}}{{- $name = printf "%s-%s" "concordat" $release -}}{{- end -}}
{{- default $name .Values.fullnameOverride | trunc 40 | regexFind ".*[a-z0-9]" -}}
{{- end -}}

{{- define "concordat.selector" -}}
app.kubernetes.io/name: {{ include "concordat.name" . }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{- define "concordat.labels" -}}
{{ include "concordat.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
app.kubernetes.io/part-of: concordat
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end -}}

{{- define "concordat.serviceAccount" -}}
{{- if .Values.serviceAccount.create -}}
{{- default (include "concordat.fullname" .) .Values.serviceAccount.name -}}
{{- else -}}
{{- default "default" .Values.serviceAccount.name -}}
{{- end -}}
{{- end -}}

{{- define "concordat.image" -}}
{{- $tag := .Values.image.tag -}}
{{- /* A tag of digits only, such as a date, is read as a number. */}}
{{- printf "%s:%s" .Values.image.repository (ternary (int64 $tag | toString) (default .Chart.AppVersion $tag) (or (kindIs "int64" $tag) (kindIs "float64" $tag))) -}}
{{- end -}}

{{/* The domain that the node pods' names are below, for everybody in this Kubernetes cluster. */}}
{{- define "concordat.nodesDomain" -}}
{{- printf "%s-nodes.%s.svc.%s" (include "concordat.fullname" .) .Release.Namespace .Values.clusterDomain -}}
{{- end -}}

{{/* The cell of this release's nodes, or nothing for main/1, which is all that a cluster without regions has. */}}
{{- define "concordat.otherCell" -}}
{{- $cell := printf "%s/%d" .Values.region (int .Values.nodes.cell) -}}
{{- if ne $cell "main/1" }}{{ $cell }}{{ end -}}
{{- end -}}

{{/* The domains under which other sites reach the node pods, as a JSON list. */}}
{{- define "concordat.outsideDomains" -}}
{{- prepend .Values.nodes.extraDomains .Values.nodes.advertiseDomain | compact | uniq | toJson -}}
{{- end -}}

{{/* Where node number .ordinal of this release is reached, by peers of every site. */}}
{{- define "concordat.nodeHost" -}}
{{- $root := .root -}}
{{- printf "%s-node-%d.%s" (include "concordat.fullname" $root) (int .ordinal) (default (include "concordat.nodesDomain" $root) $root.Values.nodes.advertiseDomain) -}}
{{- end -}}

{{/* Where the node of a pod is reached, as variables of its environment. */}}
{{- define "concordat.advertise" -}}
{{- $domain := default (include "concordat.nodesDomain" .) .Values.nodes.advertiseDomain -}}
- name: POD_NAME
  valueFrom: { fieldRef: { fieldPath: metadata.name } }
- { name: CONCORDAT_ADVERTISE, value: "$(POD_NAME).{{ $domain }}:7100" }
- { name: CONCORDAT_ADVERTISE_PEER, value: "$(POD_NAME).{{ $domain }}:7200" }
{{- end -}}

{{/* host:port of the nodes of this release, comma-separated: of .count (all without one) at .port. */}}
{{- define "concordat.nodeAddresses" -}}
{{- $root := .root -}}
{{- $port := .port -}}
{{- $all := list -}}
{{- range $ordinal := until (min (int $root.Values.nodes.replicas) (int (default 1000 .count)) | int) -}}
{{- $all = append $all (printf "%s:%d" (include "concordat.nodeHost" (dict "root" $root "ordinal" $ordinal)) (int $port)) -}}
{{- end -}}
{{- join "," $all -}}
{{- end -}}

{{/* host:port of the relays of this release's gateways, comma-separated. With autoscaling, of those that there may be. A gateway takes 64
     in all: those above agree on branches once they reach a quorum again. */}}
{{- define "concordat.relayAddresses" -}}
{{- $root := . -}}
{{- $count := ternary .Values.gateways.autoscaling.maxReplicas .Values.gateways.replicas .Values.gateways.autoscaling.enabled | int -}}
{{- $count = min $count (sub 64 (len .Values.gateways.relay)) | int -}}
{{- $domain := default (printf "%s-gateways.%s.svc.%s" (include "concordat.fullname" .) .Release.Namespace .Values.clusterDomain) .Values.gateways.advertiseDomain -}}
{{- $all := list -}}
{{- range $ordinal := until $count -}}
{{- $all = append $all (printf "%s-gateway-%d.%s:7402" (include "concordat.fullname" $root) $ordinal $domain) -}}
{{- end -}}
{{- join "," $all -}}
{{- end -}}

{{/* A map of settings as TOML. Helm reads every number as a float, and the services want whole ones; YAML reads the words on and off as
     true and false, and no setting is either. */}}
{{- define "concordat.settings" -}}
{{- range $key, $value := . }}
{{- if kindIs "bool" $value }}
{{ $key }} = {{ ternary "on" "off" $value | quote }}
{{- else if kindIs "float64" $value }}
{{ $key }} = {{ int64 $value }}
{{- else }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{- end }}
{{- end -}}

{{- define "concordat.secretName" -}}
{{- $root := .root -}}
{{- if eq $root.Values.tls.mode "secrets" -}}
{{- required (printf "tls.mode is secrets, so tls.secrets.%s has to name one" .role) (get $root.Values.tls.secrets .role) -}}
{{- else -}}
{{- printf "%s-%s-tls" (include "concordat.fullname" $root) .role -}}
{{- end -}}
{{- end -}}

{{/* Whom a certificate of .role stands for: all pods of a role share one. */}}
{{- define "concordat.identity" -}}
{{- $domain := default (printf "concordat.%s" .root.Release.Namespace) .root.Values.tls.trustDomain -}}
{{- $name := get (dict "node" "any" "client" (printf "%s-check" (include "concordat.fullname" .root))) .role | default (include "concordat.fullname" .root) -}}
{{- printf "spiffe://%s/concordat/%s/%s" $domain .role $name -}}
{{- end -}}

{{/* Where pods find the CAs that they trust. */}}
{{- define "concordat.caFile" -}}
{{- ternary "/ca-bundle/ca.crt" "/tls/ca.crt" (not (empty (or .Values.tls.caBundle.configMap .Values.tls.caBundle.secret))) -}}
{{- end -}}

{{- define "concordat.tlsEnv" -}}
- { name: CONCORDAT_TLS_CERT, value: /tls/tls.crt }
- { name: CONCORDAT_TLS_KEY, value: /tls/tls.key }
- { name: CONCORDAT_TLS_CA, value: {{ include "concordat.caFile" . }} }
{{- if or .Values.tls.crl.configMap .Values.tls.crl.secret }}
- { name: CONCORDAT_TLS_CRL, value: /crl/crl.pem }
{{- end }}
{{- end -}}

{{- define "concordat.tlsVolume" -}}
- name: tls
  secret:
    secretName: {{ include "concordat.secretName" . }}
    defaultMode: 0440
{{- include "concordat.fileVolume" (dict "name" "ca-bundle" "value" "tls.caBundle" "from" .root.Values.tls.caBundle "path" "ca.crt") }}
{{- include "concordat.fileVolume" (dict "name" "crl" "value" "tls.crl" "from" .root.Values.tls.crl "path" "crl.pem") }}
{{- end -}}

{{/* A volume with one file, .path, out of the ConfigMap or Secret that .from names, if it names one. */}}
{{- define "concordat.fileVolume" -}}
{{- $items := list (dict "key" .from.key "path" .path) }}
{{- if and .from.configMap .from.secret }}{{ fail (printf "%s names a configMap and a secret: name one of them" .value) }}{{ end }}
{{- with .from.configMap }}
- {{ toJson (dict "name" $.name "configMap" (dict "name" . "items" $items)) }}
{{- end }}
{{- with .from.secret }}
- {{ toJson (dict "name" $.name "secret" (dict "secretName" . "items" $items)) }}
{{- end }}
{{- end -}}

{{/* Whole volumes: Kubernetes does not update files that are mounted by subPath. */}}
{{- define "concordat.tlsMount" -}}
- { name: tls, mountPath: /tls, readOnly: true }
{{- range $name, $from := dict "ca-bundle" .Values.tls.caBundle "crl" .Values.tls.crl }}
{{- if or $from.configMap $from.secret }}
- { name: {{ $name }}, mountPath: /{{ $name }}, readOnly: true }
{{- end }}
{{- end }}
{{- end -}}

{{- define "concordat.tracingEnv" -}}
{{- with .Values.tracing.endpoint -}}
- { name: OTEL_EXPORTER_OTLP_ENDPOINT, value: {{ quote . }} }
{{- end }}
{{- with .Values.tracing.env }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{/* The variables of the StatefulSet .set, from the YAML list .env. Server-side apply, which Helm 4 uses, refuses a name that occurs twice, so
     only the last one is kept. It keeps its place, because it may refer to those before it; POD_NAME stays first, for the same reason.
     A name that the running set has twice stays so, because a client-side patch that removes one of the two removes both. */}}
{{- define "concordat.env" -}}
{{- $seen := dict }}
{{- $twice := dict }}
{{- range lookup "apps/v1" "StatefulSet" .namespace .set | dig "spec" "template" "spec" "containers" list }}
{{- range .env }}{{ $_ := set (ternary $twice $seen (hasKey $seen .name)) .name true }}{{ end }}
{{- end }}
{{- $kept := list }}
{{- range $variable := fromYamlArray .env }}
{{- $others := list }}
{{- range $earlier := $kept }}
{{- if or (ne $earlier.name $variable.name) (hasKey $twice $variable.name) }}{{ $others = append $others $earlier }}
{{- else if and $earlier.value $variable.value }}{{ $_ := set $variable "value" (replace (printf "$(%s)" $variable.name) $earlier.value $variable.value) }}
{{- end }}
{{- end }}
{{- $kept = ternary (prepend $others $variable) (append $others $variable) (and (eq $variable.name "POD_NAME") (not (hasKey $twice "POD_NAME"))) }}
{{- end }}
{{- toYaml $kept }}
{{- end -}}

{{/* The .annotations of a service, with .hostname for external-dns unless they name one. Versions before 0.22 read only the first key, and
     later ones only the second. */}}
{{- define "concordat.dnsAnnotations" -}}
{{- $all := deepCopy .annotations }}
{{- $old := "external-dns.alpha.kubernetes.io/hostname" }}
{{- $new := "external-dns.kubernetes.io/hostname" }}
{{- with coalesce (get $all $new) (get $all $old) .hostname }}{{ $all = merge $all (dict $old . $new .) }}{{ end }}
{{- toYaml $all }}
{{- end -}}

{{/* Seconds that a stopping node waits at most while the quorum depends on it. */}}
{{- define "concordat.stopHold" -}}
{{- ternary (int .Values.nodes.stopHoldSeconds) 0 .Values.nodes.shrink.enabled -}}
{{- end -}}

{{/* Spread over zones and machines; .component, .spread and .root. */}}
{{- define "concordat.topologySpread" -}}
{{- range $key, $when := dict "topology.kubernetes.io/zone" .spread.zones "kubernetes.io/hostname" .spread.hosts }}
- maxSkew: 1
  topologyKey: {{ $key }}
  whenUnsatisfiable: {{ $when }}
  {{- if and $.spread.minDomains (eq $when "DoNotSchedule") }}
  minDomains: {{ $.spread.minDomains }}
  {{- end }}
  labelSelector:
    matchLabels:
      {{- include "concordat.selector" $.root | nindent 6 }}
      app.kubernetes.io/component: {{ $.component }}
{{- end }}
{{- end -}}

{{/* What a pod needs to ask the Kubernetes API, as far as the account of its pod may; with a token that lasts for .seconds, if given. */}}
{{- define "concordat.kubernetesVolume" -}}
- name: kubernetes
  projected:
    sources:
      - serviceAccountToken: { path: token{{ with .seconds }}, expirationSeconds: {{ . }}{{ end }} }
      - configMap: { name: kube-root-ca.crt, items: [{ key: ca.crt, path: ca.crt }] }
      - downwardAPI: { items: [{ path: namespace, fieldRef: { fieldPath: metadata.namespace } }] }
{{- end -}}

{{- define "concordat.kubernetesMount" -}}
- { name: kubernetes, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true }
{{- end -}}

{{/* One-off pods have the certificate of .role, or none if that is empty; .env, .volumes and .mounts are added, and .account takes the place of the release's. .then is
     a container that follows when the first one has succeeded. */}}
{{- define "concordat.jobPod" -}}
restartPolicy: {{ .restartPolicy }}
serviceAccountName: {{ default (include "concordat.serviceAccount" .root) .account }}
automountServiceAccountToken: false
enableServiceLinks: false
{{- with .root.Values.imagePullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
securityContext: {{- toYaml .root.Values.podSecurityContext | nindent 2 }}
{{- with .then }}
containers: {{- toYaml (list .) | nindent 2 }}
{{- end }}
{{ ternary "initContainers" "containers" (not (empty .then)) }}:
  - name: {{ .name }}
    image: {{ include "concordat.image" .root }}
    imagePullPolicy: {{ .root.Values.image.pullPolicy }}
    command: {{ toJson .command }}
    env:
      - { name: CONCORDAT_LOG, value: warn }
      {{- if eq .role "client" }}
      - { name: CONCORDAT_CERT, value: /tls/tls.crt }
      - { name: CONCORDAT_KEY, value: /tls/tls.key }
      - { name: CONCORDAT_CA, value: {{ include "concordat.caFile" .root }} }
      {{- else if .role }}
      {{- include "concordat.tlsEnv" .root | nindent 6 }}
      # Any node that is ready; and where that fails, one of the first five by its name.
      - name: CONCORDAT_SERVER
        value: "{{ include "concordat.fullname" .root }}-ordering.{{ .root.Release.Namespace }}.svc.{{ .root.Values.clusterDomain }}:7100,{{ include "concordat.nodeAddresses" (dict "root" .root "port" 7100 "count" 5) }}"
      {{- end }}
      {{- with .env }}{{ toYaml . | nindent 6 }}{{ end }}
    securityContext: {{- toYaml .root.Values.securityContext | nindent 6 }}
    resources:
      requests: { cpu: 50m, memory: 64Mi }
      limits: { memory: 256Mi }
    volumeMounts:
      - { name: tmp, mountPath: /tmp }
      {{- if .role }}{{ include "concordat.tlsMount" .root | nindent 6 }}{{ end }}
      {{- with .mounts }}{{ toYaml . | nindent 6 }}{{ end }}
volumes:
  - name: tmp
    emptyDir: { sizeLimit: 64Mi }
  {{- if .role }}{{ include "concordat.tlsVolume" (dict "root" .root "role" .role) | nindent 2 }}{{ end }}
  {{- with .volumes }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end -}}

{{/* The seconds of a duration such as 720h or 1h30m. */}}
{{- define "concordat.seconds" -}}
{{- $seconds := 0 }}
{{- range $unit, $each := dict "h" 3600 "m" 60 "s" 1 }}
{{- $seconds = add $seconds (mul $each (regexFind (printf "[0-9]+%s" $unit) $ | trimSuffix $unit | default "0" | int)) }}
{{- end }}
{{- $seconds }}
{{- end }}
