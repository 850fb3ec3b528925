{{/* Checks gateways.attachments, and gives the gateways' variables for it. Images without attachments ignore those. */}}
{{- define "concordat.attachmentsEnv" -}}
{{- $gateways := .Values.gateways }}
{{- with $gateways.attachments }}
{{- $count := ternary $gateways.autoscaling.maxReplicas $gateways.replicas $gateways.autoscaling.enabled | int }}
{{- if and (or .folder $gateways.settings.attachment_dir) (gt $count 1) }}
{{- fail "gateways.attachments.folder is for a single gateway, because gateways cannot share a folder: set gateways.attachments.s3.bucket instead, or neither" }}
{{- end }}
{{- if and .s3.bucket $gateways.awayDays }}{{ fail "gateways.awayDays excludes gateways.attachments.s3: a site keeps attachments on its own volumes" }}{{ end }}
{{- $hasCa := or .s3.ca.configMap .s3.ca.secret }}
{{- if and (or .s3.endpoint .s3.region .s3.secret $hasCa) (not .s3.bucket) }}{{ fail "gateways.attachments.s3 needs a bucket" }}{{ end }}
{{- $all := dict "DIR" .folder "S3_BUCKET" .s3.bucket "S3_ENDPOINT" .s3.endpoint "S3_REGION" .s3.region "S3_CA" (and $hasCa "/s3-ca/ca.crt") }}
{{- $all = merge $all (dict "RETAIN_SECONDS" (mul .retainDays 86400) "STORE_BYTES" (int64 .storeBytes) "PERSON_BYTES" (int64 .personBytes) "PERSON_RATE" (int64 .personRate)) }}
{{- range $name, $value := ternary $all (dict "STORE_BYTES" "0") .enabled }}
{{- if $value }}
- { name: CONCORDAT_ATTACHMENT_{{ $name }}, value: {{ quote $value }} }
{{- end }}
{{- end }}
{{- with $secret := .s3.secret }}
{{- range list "AWS_ACCESS_KEY_ID" "AWS_SECRET_ACCESS_KEY" }}
- { name: {{ . }}, valueFrom: { secretKeyRef: { name: {{ quote $secret }}, key: {{ . }} } } }
{{- end }}
{{- end }}
{{- end }}
{{- end -}}
