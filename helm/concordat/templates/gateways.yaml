{{- include "concordat.defaults" . }}
{{- if not (or .Values.nodes.enabled .Values.gateways.enabled) }}{{ fail "neither nodes.enabled nor gateways.enabled is set: there is nothing to install" }}{{ end }}
{{- if .Values.gateways.enabled }}
{{- $name := printf "%s-gateway" (include "concordat.fullname" .) }}
{{- if and .Values.gateways.awayDays .Values.gateways.autoscaling.enabled }}
{{- fail "gateways.awayDays excludes gateways.autoscaling: a gateway that is scaled away takes its backlog along, and a new one cannot start without the line" }}
{{- end }}
{{- $hasTokenKeys := or .Values.gateways.tokenKeys.configMap .Values.gateways.tokenKeys.secret }}
{{- $hasSiteKeys := or .Values.gateways.siteTokenKeys.configMap .Values.gateways.siteTokenKeys.secret }}
{{- if and $hasSiteKeys (not (and .Values.gateways.awayDays .Values.gateways.settings.site_token_name)) }}{{ fail "gateways.siteTokenKeys needs gateways.awayDays and gateways.settings.site_token_name" }}{{ end }}
{{- $hasOidcCa := or .Values.gateways.oidcCa.configMap .Values.gateways.oidcCa.secret }}
{{- if and $hasOidcCa (not .Values.gateways.settings.oidc_issuer) }}{{ fail "gateways.oidcCa needs gateways.settings.oidc_issuer" }}{{ end }}
{{- with .Values.gateways.apns }}
{{- if and (or .secret .keyId .teamId .topic) (not (and .secret .keyId .teamId .topic)) }}{{ fail "gateways.apns needs all of secret, keyId, teamId and topic" }}{{ end }}
{{- end }}
{{- if and .Values.gateways.publicCertificate.secret .Values.gateways.settings.client_tls_cert }}{{ fail "gateways.publicCertificate replaces gateways.settings.client_tls_cert: set one of them" }}{{ end }}
{{- $pushKeys := pick .Values.gateways "apns" "fcm" }}
{{- /* Left out at its default, so that the chart also runs images that do not know the key. */}}
{{- $region := without (list .Values.region) "main" }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "concordat.labels" . | nindent 4 }}
    app.kubernetes.io/component: gateway
data:
  settings.toml: |
    data_dir = "/data"
    listen = "[::]:7400"
    admin_listen = "[::]:7401"
    log_json = true
    {{- range $region }}
    region = {{ toJson . }}
    {{- end }}
    {{- with .Values.gateways.awayDays }}
    away_days = {{ int . }}
    {{- end }}
    {{- with .Values.gateways.cipherSuites }}
    cipher_suites = {{ toJson . }}
    {{- end }}
    {{- range $quota, $limit := .Values.gateways.quotas }}
    quota_{{ $quota }} = {{ int64 $limit }}
    {{- end }}
    {{- with .Values.gateways.mesh.peers }}
    mesh_peer = {{ toJson . }}
    {{- end }}
    {{- with .Values.gateways.mesh.streamBytes }}
    mesh_stream_bytes = {{ int64 . }}
    {{- end }}
    {{- with .Values.gateways.mesh.totalBytes }}
    mesh_total_bytes = {{ int64 . }}
    {{- end }}
    {{- include "concordat.settings" .Values.gateways.settings | nindent 4 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "concordat.labels" . | nindent 4 }}
    app.kubernetes.io/component: gateway
spec:
  serviceName: {{ include "concordat.fullname" . }}-gateways
  {{- if not .Values.gateways.autoscaling.enabled }}
  replicas: {{ .Values.gateways.replicas }}
  {{- end }}
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  minReadySeconds: 5
  # A volume may hold branches that were not reported yet.
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels:
      {{- include "concordat.selector" . | nindent 6 }}
      app.kubernetes.io/component: gateway
  template:
    metadata:
      labels:
        {{- include "concordat.labels" . | nindent 8 }}
        app.kubernetes.io/component: gateway
        {{- with .Values.gateways.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations:
        checksum/settings: {{ toJson (concat (list .Values.gateways.settings .Values.gateways.quotas .Values.gateways.mesh .Values.gateways.awayDays) $region .Values.gateways.cipherSuites) | sha256sum }}
        {{- with .Values.gateways.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      serviceAccountName: {{ include "concordat.serviceAccount" . }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ .Values.gateways.terminationGracePeriodSeconds }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.gateways.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- with .Values.gateways.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.gateways.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.gateways.affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      topologySpreadConstraints:
        {{- include "concordat.topologySpread" (dict "root" . "component" "gateway" "spread" .Values.gateways.topologySpread) | nindent 8 }}
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      containers:
        - name: gateway
          image: {{ include "concordat.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [mls-gateway, serve, --config, /etc/concordat/settings.toml]
          env: {{- include "concordat.env" (dict "namespace" .Release.Namespace "set" $name "env" (include "concordat.gatewayEnv" .)) | nindent 12 }}
          ports:
            - { name: api, containerPort: 7400 }
            - { name: admin, containerPort: 7401 }
            - { name: relay, containerPort: 7402 }
          lifecycle:
            # Nobody is sent here any more when it begins to refuse.
            preStop:
              sleep: { seconds: 5 }
          startupProbe:
            httpGet: { path: /livez, port: admin }
            periodSeconds: 2
            failureThreshold: 60
          # Neither probe fails because a quorum or a site's line is lost: that is when a gateway is needed most.
          livenessProbe:
            httpGet: { path: /livez, port: admin }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: "/readyz?exclude=leaders", port: admin }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          securityContext: {{- toYaml .Values.securityContext | nindent 12 }}
          resources: {{- toYaml .Values.gateways.resources | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: settings, mountPath: /etc/concordat, readOnly: true }
            - { name: tmp, mountPath: /tmp }
            {{- include "concordat.tlsMount" . | nindent 12 }}
            {{- if .Values.gateways.publicCertificate.secret }}
            - { name: public-certificate, mountPath: /public-certificate, readOnly: true }
            {{- end }}
            {{- if $hasTokenKeys }}
            - { name: token-keys, mountPath: /token-keys, readOnly: true }
            {{- end }}
            {{- if $hasSiteKeys }}
            - { name: site-token-keys, mountPath: /site-token-keys, readOnly: true }
            {{- end }}
            {{- if or .Values.gateways.attachments.s3.ca.configMap .Values.gateways.attachments.s3.ca.secret }}
            - { name: s3-ca, mountPath: /s3-ca, readOnly: true }
            {{- end }}
            {{- if $hasOidcCa }}
            - { name: oidc-ca, mountPath: /oidc-ca, readOnly: true }
            {{- end }}
            {{- range $service, $from := $pushKeys }}
            {{- if $from.secret }}
            - { name: {{ $service }}-key, mountPath: /{{ $service }}-key, readOnly: true }
            {{- end }}
            {{- end }}
            {{- with .Values.gateways.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - name: settings
          configMap:
            name: {{ $name }}
        - name: tmp
          emptyDir: { sizeLimit: 64Mi }
        {{- include "concordat.tlsVolume" (dict "root" . "role" "gateway") | nindent 8 }}
        {{- with .Values.gateways.publicCertificate.secret }}
        - { name: public-certificate, secret: { secretName: {{ quote . }} } }
        {{- end }}
        {{- with include "concordat.fileVolume" (dict "name" "token-keys" "value" "gateways.tokenKeys" "from" .Values.gateways.tokenKeys "path" "keys") }}{{ indent 8 . }}{{ end }}
        {{- with include "concordat.fileVolume" (dict "name" "site-token-keys" "value" "gateways.siteTokenKeys" "from" .Values.gateways.siteTokenKeys "path" "keys") }}{{ indent 8 . }}{{ end }}
        {{- with include "concordat.fileVolume" (dict "name" "oidc-ca" "value" "gateways.oidcCa" "from" .Values.gateways.oidcCa "path" "ca.crt") }}{{ indent 8 . }}{{ end }}
        {{- range $service, $from := $pushKeys }}
        {{- with include "concordat.fileVolume" (dict "name" (print $service "-key") "from" $from "path" "key") }}{{ indent 8 . }}{{ end }}
        {{- end }}
        {{- with include "concordat.fileVolume" (dict "name" "s3-ca" "value" "gateways.attachments.s3.ca" "from" .Values.gateways.attachments.s3.ca "path" "ca.crt") }}{{ indent 8 . }}{{ end }}
        {{- with .Values.gateways.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  volumeClaimTemplates:
    - metadata:
        name: data
        {{- with .Values.gateways.persistence.annotations }}
        annotations: {{- toYaml . | nindent 10 }}
        {{- end }}
      spec:
        accessModes: {{ toJson .Values.gateways.persistence.accessModes }}
        {{- with .Values.gateways.persistence.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.gateways.persistence.size }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "concordat.fullname" . }}-gateways
  labels: {{- include "concordat.labels" . | nindent 4 }}
    app.kubernetes.io/component: gateway
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "concordat.selector" . | nindent 4 }}
    app.kubernetes.io/component: gateway
  ports:
    - { name: api, port: 7400, targetPort: api }
    - { name: admin, port: 7401, targetPort: admin }
    - { name: relay, port: 7402, targetPort: relay }
{{- if .Values.gateways.perPodService.enabled }}
{{- $count := ternary .Values.gateways.autoscaling.maxReplicas .Values.gateways.replicas .Values.gateways.autoscaling.enabled | int }}
{{- range $ordinal := until $count }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-{{ $ordinal }}
  labels: {{- include "concordat.labels" $ | nindent 4 }}
  {{- $hostname := and $.Values.gateways.advertiseDomain (printf "%s-%d.%s" $name $ordinal $.Values.gateways.advertiseDomain) }}
  annotations: {{- include "concordat.dnsAnnotations" (dict "hostname" $hostname "annotations" $.Values.gateways.perPodService.annotations) | nindent 4 }}
spec:
  type: {{ $.Values.gateways.perPodService.type }}
  {{- if ne $.Values.gateways.perPodService.type "ClusterIP" }}
  externalTrafficPolicy: Local
  {{- end }}
  publishNotReadyAddresses: true
  selector:
    {{- include "concordat.selector" $ | nindent 4 }}
    app.kubernetes.io/component: gateway
    statefulset.kubernetes.io/pod-name: {{ $name }}-{{ $ordinal }}
  ports:
    - { name: relay, port: 7402, targetPort: relay }
{{- end }}
{{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "concordat.fullname" . }}
  labels: {{- include "concordat.labels" . | nindent 4 }}
  {{- with .Values.gateways.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.gateways.service.type }}
  {{- if ne .Values.gateways.service.type "ClusterIP" }}
  # Policies that name clients have to see who connects.
  externalTrafficPolicy: {{ default (ternary "Local" "Cluster" (and .Values.networkPolicy.enabled (not (empty .Values.networkPolicy.clients)))) .Values.gateways.service.externalTrafficPolicy }}
  {{- end }}
  selector:
    {{- include "concordat.selector" . | nindent 4 }}
    app.kubernetes.io/component: gateway
  ports:
    - { name: api, port: {{ .Values.gateways.service.port }}, targetPort: api{{ with .Values.gateways.service.appProtocol }}, appProtocol: {{ quote . }}{{ end }} }
{{- if .Values.gateways.podDisruptionBudget.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "concordat.labels" . | nindent 4 }}
spec:
  maxUnavailable: {{ .Values.gateways.podDisruptionBudget.maxUnavailable }}
  selector:
    matchLabels:
      {{- include "concordat.selector" . | nindent 6 }}
      app.kubernetes.io/component: gateway
{{- end }}
{{- if .Values.gateways.autoscaling.enabled }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ $name }}
  labels: {{- include "concordat.labels" . | nindent 4 }}
spec:
  scaleTargetRef:
    apiVersion: apps/v1
    kind: StatefulSet
    name: {{ $name }}
  minReplicas: {{ .Values.gateways.autoscaling.minReplicas }}
  maxReplicas: {{ .Values.gateways.autoscaling.maxReplicas }}
  metrics:
    - type: Resource
      resource:
        name: cpu
        target:
          type: Utilization
          averageUtilization: {{ .Values.gateways.autoscaling.targetCPUUtilizationPercentage }}
  behavior:
    scaleDown:
      stabilizationWindowSeconds: {{ .Values.gateways.autoscaling.scaleDownStabilizationSeconds }}
      policies:
        - { type: Pods, value: 1, periodSeconds: 300 }
{{- end }}
{{- end }}

{{- define "concordat.gatewayEnv" -}}
{{- $ordering := .Values.gateways.ordering }}
{{- if .Values.nodes.enabled }}{{ $ordering = concat (splitList "," (include "concordat.nodeAddresses" (dict "root" . "port" 7100 "count" 3))) $ordering }}{{ end }}
{{- if not $ordering }}{{ fail "without nodes.enabled, gateways.ordering has to say where the nodes are" }}{{ end }}
# A few are enough, the others are learnt from them; and scaling the nodes restarts no gateway.
- name: CONCORDAT_ORDERING
  value: {{ join "," $ordering | quote }}
# Gateways that reach one another without a quorum agree on one branch of a DeMLS group.
- { name: CONCORDAT_RELAY_LISTEN, value: "[::]:7402" }
- name: CONCORDAT_RELAY
  value: {{ join "," (concat (splitList "," (include "concordat.relayAddresses" .)) .Values.gateways.relay) | quote }}
- { name: CONCORDAT_SITE, value: {{ .Values.site | quote }} }
- { name: CONCORDAT_PROFILE, value: {{ default "lan" .Values.nodes.settings.timing | quote }} }
- { name: CONCORDAT_LOG, value: {{ .Values.log | quote }} }
{{- with include "concordat.tracingEnv" . }}{{ nindent 0 . }}{{ end }}
{{- include "concordat.tlsEnv" . | nindent 0 }}
{{- if .Values.gateways.publicCertificate.secret }}
- { name: CONCORDAT_CLIENT_TLS_CERT, value: /public-certificate/tls.crt }
- { name: CONCORDAT_CLIENT_TLS_KEY, value: /public-certificate/tls.key }
{{- end }}
{{- if or .Values.gateways.tokenKeys.configMap .Values.gateways.tokenKeys.secret }}
- { name: CONCORDAT_TOKEN_KEYS, value: /token-keys/keys }
{{- end }}
{{- if or .Values.gateways.siteTokenKeys.configMap .Values.gateways.siteTokenKeys.secret }}
- { name: CONCORDAT_SITE_TOKEN_KEYS, value: /site-token-keys/keys }
{{- end }}
{{- if or .Values.gateways.oidcCa.configMap .Values.gateways.oidcCa.secret }}
- { name: CONCORDAT_OIDC_CA, value: /oidc-ca/ca.crt }
{{- end }}
{{- if .Values.gateways.apns.secret }}
- { name: CONCORDAT_APNS_KEY, value: /apns-key/key }
- { name: CONCORDAT_APNS_KEY_ID, value: {{ .Values.gateways.apns.keyId | quote }} }
- { name: CONCORDAT_APNS_TEAM_ID, value: {{ .Values.gateways.apns.teamId | quote }} }
- { name: CONCORDAT_APNS_TOPIC, value: {{ .Values.gateways.apns.topic | quote }} }
{{- end }}
{{- if .Values.gateways.fcm.secret }}
- { name: CONCORDAT_FCM_KEY, value: /fcm-key/key }
{{- end }}
{{- include "concordat.attachmentsEnv" . }}
{{- with .Values.gateways.extraEnv }}{{ toYaml . | nindent 0 }}{{ end }}
{{- end }}
