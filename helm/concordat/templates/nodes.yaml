{{- include "concordat.defaults" . }}
{{- if .Values.nodes.enabled }}
{{- $name := printf "%s-node" (include "concordat.fullname" .) }}
{{- $hold := include "concordat.stopHold" . | int }}
{{- $grace := int .Values.nodes.terminationGracePeriodSeconds }}
{{- $source := or .Values.nodes.restore.claim .Values.nodes.recover.claim }}
{{- $fill := ternary "recover" "restore" (empty .Values.nodes.restore.claim) }}
{{- if and .Values.nodes.restore.claim .Values.nodes.recover.claim }}{{ fail "nodes.restore and nodes.recover both name a claim: choose one" }}{{ end }}
{{- if hasPrefix (printf "data-%s-" $name) .Values.nodes.recover.claim }}{{ fail "nodes.recover.claim is a volume of this release: recover into a release with another name" }}{{ end }}
{{- $cell := include "concordat.otherCell" . }}
{{- /* Left out at their defaults, so that the chart also runs images that do not know the keys. Such an image refuses them, whereas it
      would ignore variables and join main/1. */}}
{{- $optional := dict }}
{{- if $cell }}{{ $optional = dict "region" .Values.region "cell" (int .Values.nodes.cell) }}{{ end }}
{{- if .Values.nodes.updateAddresses }}{{ $_ := set $optional "update_addresses" true }}{{ end }}
{{- $fillWith := list }}
{{- with .Values.nodes.restore.clusterId }}{{ $fillWith = list "--cluster-id" . }}{{ end }}
{{- if .Values.nodes.restore.ignoreDirectory }}{{ $fillWith = append $fillWith "--ignore-directory" }}{{ end }}
{{- range .Values.nodes.restore.directoryFrom }}{{ $fillWith = concat $fillWith (list "--directory-from" (printf "/backups/%s" .)) }}{{ end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "concordat.labels" . | nindent 4 }}
    app.kubernetes.io/component: node
data:
  settings.toml: |
    data_dir = "/data"
    listen = "[::]:7100"
    peer_listen = "[::]:7200"
    admin_listen = "[::]:7300"
    log_json = true
    site = {{ toJson .Values.site }}
    retain_entries = {{ int64 .Values.nodes.retention.entries }}
    retain_hours = {{ int64 .Values.nodes.retention.hours }}
    retain_entries_max = {{ int64 .Values.nodes.retention.entriesMax }}
    retain_hours_max = {{ int64 .Values.nodes.retention.hoursMax }}
    {{- /* Left out at its default, so that the chart also runs images that do not know the key. */}}
    {{- if ne (int .Values.nodes.maxAwayDays) 90 }}
    max_away_days = {{ int .Values.nodes.maxAwayDays }}
    {{- end }}
    {{- range $key, $value := $optional }}
    {{ $key }} = {{ toJson $value }}
    {{- end }}
    {{- include "concordat.settings" .Values.nodes.settings | nindent 4 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "concordat.labels" . | nindent 4 }}
    app.kubernetes.io/component: node
  {{- with $cell }}
  annotations:
    concordat/cell: {{ . }}
  {{- end }}
spec:
  serviceName: {{ include "concordat.fullname" . }}-nodes
  replicas: {{ .Values.nodes.replicas }}
  # All at once: none can become ready before a quorum of them runs.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
    # With this a pod that is deleted during an upgrade comes back upgraded: that is how an upgrade repairs a node that others wait for.
    rollingUpdate: { partition: 0 }
  minReadySeconds: 5
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels:
      {{- include "concordat.selector" . | nindent 6 }}
      app.kubernetes.io/component: node
  template:
    metadata:
      labels:
        {{- include "concordat.labels" . | nindent 8 }}
        app.kubernetes.io/component: node
        {{- with .Values.nodes.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations:
        checksum/settings: {{ toJson (merge (dict "site" .Values.site "settings" .Values.nodes.settings "retention" .Values.nodes.retention "maxAwayDays" .Values.nodes.maxAwayDays) $optional) | sha256sum }}
        {{- with .Values.nodes.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      serviceAccountName: {{ include "concordat.serviceAccount" . }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ add $grace $hold }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.nodes.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- with .Values.nodes.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.nodes.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.nodes.affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      topologySpreadConstraints:
        {{- include "concordat.topologySpread" (dict "root" . "component" "node" "spread" .Values.nodes.topologySpread) | nindent 8 }}
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- if $source }}
      {{- if ne (int $.Values.nodes.replicas) 1 }}{{ fail (printf "nodes.%s fills the first node of a new cluster: set nodes.replicas=1, and more when it is ready" $fill) }}{{ end }}
      initContainers:
        - name: {{ $fill }}
          image: {{ include "concordat.image" $ }}
          imagePullPolicy: {{ $.Values.image.pullPolicy }}
          # What a node has written since is not touched.
          command: [sh, -c, 'test -e /data/marker || exec ordering-service {{ $fill }} --from "$0" --data-dir /data{{ if $fillWith }} "$@"{{ end }}', {{ printf "/backups/%s" (ternary $.Values.nodes.restore.folder "" (eq $fill "restore")) | quote }}{{ range $fillWith }}, {{ quote . }}{{ end }}]
          env:
            {{- include "concordat.advertise" $ | nindent 12 }}
            - { name: CONCORDAT_SITE, value: {{ $.Values.site | quote }} }
          securityContext: {{- toYaml $.Values.securityContext | nindent 12 }}
          resources: {{- toYaml $.Values.nodes.resources | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: backups, mountPath: /backups, readOnly: true }
            - { name: tmp, mountPath: /tmp }
      {{- end }}
      containers:
        - name: node
          image: {{ include "concordat.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [ordering-service, serve, --config, /etc/concordat/settings.toml]
          env: {{- include "concordat.env" (dict "namespace" .Release.Namespace "set" $name "env" (include "concordat.nodeEnv" .)) | nindent 12 }}
          ports:
            - { name: api, containerPort: 7100 }
            - { name: peers, containerPort: 7200 }
            - { name: admin, containerPort: 7300 }
          # A node that replays a long log lives, but is not ready.
          startupProbe:
            httpGet: { path: /livez, port: admin }
            periodSeconds: 2
            failureThreshold: 150
            terminationGracePeriodSeconds: {{ $grace }}
          livenessProbe:
            httpGet: { path: /livez, port: admin }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
            # A node that hangs is not given the time of one that holds the quorum.
            terminationGracePeriodSeconds: {{ $grace }}
          readinessProbe:
            httpGet: { path: /readyz, port: admin }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          securityContext: {{- toYaml .Values.securityContext | nindent 12 }}
          resources: {{- toYaml .Values.nodes.resources | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: settings, mountPath: /etc/concordat, readOnly: true }
            {{- if .Values.nodes.shrink.enabled }}
            {{- include "concordat.kubernetesMount" . | nindent 12 }}
            {{- end }}
            - { name: tmp, mountPath: /tmp }
            {{- include "concordat.tlsMount" . | nindent 12 }}
            {{- with .Values.nodes.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - name: settings
          configMap:
            name: {{ $name }}
        - name: tmp
          emptyDir: { sizeLimit: 64Mi }
        {{- if .Values.nodes.shrink.enabled }}
        {{- /* Tokens are renewed daily, but not for a pod that is terminating. */}}
        {{- include "concordat.kubernetesVolume" (dict "seconds" (and $hold (add $hold 90000))) | nindent 8 }}
        {{- end }}
        {{- include "concordat.tlsVolume" (dict "root" . "role" "node") | nindent 8 }}
        {{- with $source }}
        - name: backups
          persistentVolumeClaim: { claimName: {{ . }}, readOnly: true }
        {{- end }}
        {{- with .Values.nodes.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  volumeClaimTemplates:
    - metadata:
        name: data
        {{- with .Values.nodes.persistence.annotations }}
        annotations: {{- toYaml . | nindent 10 }}
        {{- end }}
      spec:
        accessModes: {{ toJson .Values.nodes.persistence.accessModes }}
        {{- with .Values.nodes.persistence.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.nodes.persistence.size }}
{{- if .Values.nodes.podDisruptionBudget.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "concordat.labels" . | nindent 4 }}
spec:
  maxUnavailable: {{ .Values.nodes.podDisruptionBudget.maxUnavailable }}
  selector:
    matchLabels:
      {{- include "concordat.selector" . | nindent 6 }}
      app.kubernetes.io/component: node
{{- end }}
{{- end }}

{{- define "concordat.nodeEnv" -}}
{{- include "concordat.advertise" . | nindent 0 }}
# Any ready node of this release, and those of other sites. Asked after every start: whoever is a voter already stays one.
- name: CONCORDAT_JOIN
  value: {{ join "," (concat (list (printf "%s-ordering.%s.svc.%s:7200" (include "concordat.fullname" .) .Release.Namespace .Values.clusterDomain)) .Values.nodes.join) | quote }}
{{- if .Values.nodes.shrink.enabled }}
- { name: CONCORDAT_STATEFUL_SET, value: {{ include "concordat.fullname" . }}-node }
{{- end }}
{{- with include "concordat.stopHold" . | int }}
- { name: CONCORDAT_STOP_HOLD_SECONDS, value: {{ quote . }} }
{{- end }}
- { name: CONCORDAT_LOG, value: {{ .Values.log | quote }} }
{{- with include "concordat.tracingEnv" . }}{{ nindent 0 . }}{{ end }}
{{- include "concordat.tlsEnv" . | nindent 0 }}
{{- with .Values.nodes.extraEnv }}{{ toYaml . | nindent 0 }}{{ end }}
{{- end }}
