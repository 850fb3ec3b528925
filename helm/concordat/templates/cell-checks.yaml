{{- include "concordat.defaults" . }}
{{- /* Refuses values that do not fit the release's cell. Renders nothing. */}}
{{- $nodes := .Values.nodes }}
{{- $restore := $nodes.restore }}
{{- $cell := include "concordat.otherCell" . }}
{{- if and (or $restore.clusterId $restore.directoryFrom) (not $restore.claim) }}
{{- fail "nodes.restore.clusterId and directoryFrom need a backup: set nodes.restore.claim and nodes.restore.folder, or remove them" }}
{{- end }}

{{- if not $nodes.enabled }}
{{- if ne (int $nodes.cell) 1 }}{{ fail "nodes.cell needs nodes.enabled: gateways belong to a region and use all of its cells, so set only region" }}{{ end }}

{{- else if $cell }}
{{- if not $nodes.join }}
{{- fail (printf "the cell %s cannot bootstrap a cluster: set nodes.join to peer addresses (host:7200) of a running one. The first release keeps region=main and nodes.cell=1" $cell) }}
{{- end }}
{{- if and .Values.networkPolicy.enabled (not (or .Values.networkPolicy.siteCIDRs .Values.networkPolicy.sitePeers)) }}
{{- fail (printf "the network policy would cut the cell %s off: list the other releases in networkPolicy.siteCIDRs or networkPolicy.sitePeers, and this one in theirs" $cell) }}
{{- end }}
{{- if and (eq .Values.tls.mode "certManager") (not .Values.tls.trustDomain) }}
{{- fail (printf "the cell %s needs the trust domain of the cluster that it joins: set tls.trustDomain. A release without that value has concordat.NAMESPACE" $cell) }}
{{- end }}
{{- if $nodes.recover.claim }}
{{- fail (printf "nodes.recover makes a new cluster, which the cell %s cannot be: turn the volume into a backup with `ordering-service recover --to`, and use nodes.restore" $cell) }}
{{- end }}
{{- if and $restore.claim (not $restore.clusterId) }}
{{- fail (printf "the cell %s is restored into a running cluster: run `admin give-up-cell %s`, and set nodes.restore.clusterId to the id that `admin status` shows" $cell $cell) }}
{{- end }}
{{- if $restore.directoryFrom }}
{{- fail (printf "nodes.restore.directoryFrom is for main/1: remove it, because the cell %s gets the directory from the cluster that it joins" $cell) }}
{{- end }}

{{- else if $restore.clusterId }}
{{- fail "restoring main/1 makes a new cluster: remove nodes.restore.clusterId, or set region and nodes.cell to the cell of the backup" }}
{{- end }}

{{- /* The nodes would refuse another cell too, but by then one of them is down and the gateways create groups in the wrong region. Only
      Helm itself can look. Until a node is ready, an upgrade may still correct the cell. */}}
{{- if $nodes.enabled }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace (printf "%s-node" (include "concordat.fullname" .)) }}
{{- $joined := dig "metadata" "annotations" "concordat/cell" "" $running }}
{{- if and (dig "status" "readyReplicas" 0 $running) (ne $joined $cell) }}
{{- fail (printf "this release's nodes belong to the cell %s and cannot move to %s: keep region and nodes.cell, and install another release for another cell" (default "main/1" $joined) (default "main/1" $cell)) }}
{{- end }}
{{- end }}
