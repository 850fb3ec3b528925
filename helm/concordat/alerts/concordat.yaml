# Prometheus rules; docs/operations.md says for each what it means and what to do. Checked and tested with promtool. Clusters of one
# namespace are told apart by their job.
groups:
  - name: concordat-ordering
    rules:
      - alert: ConcordatNodesSilent
        # Each cluster that reported within a day; or none at all, except at a site, which has no nodes.
        expr: |
          group by (namespace, job) (present_over_time(concordat_raft_has_quorum[1d])) unless group by (namespace, job) (concordat_raft_has_quorum)
            or (absent_over_time(concordat_raft_has_quorum[1d]) unless on () present_over_time(concordat_gateway_line_up[1d]))
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: No ordering node{{ with $labels.job }} of {{ . }}{{ end }} reports anything
          description: No node is scraped, or none runs. Look at the pods first, then at the monitoring.
          runbook: docs/operations.md
      - alert: ConcordatQuorumLost
        expr: max by (namespace, job, shard) (concordat_raft_has_quorum) == 0
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: Shard {{ $labels.shard }} has no quorum
          description: No node is in touch with a majority of the shard's voters. Nothing can be ordered; DeMLS groups go on in branches.
          runbook: docs/operations.md
      - alert: ConcordatNoLeader
        expr: max by (namespace, job, shard) (concordat_raft_leader_node_id) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: Shard {{ $labels.shard }} has no leader
          description: No node knows a leader although elections take a second or two.
          runbook: docs/operations.md
      - alert: ConcordatNodeCutOff
        expr: concordat_raft_has_quorum == 0 and on (namespace, job, shard) max by (namespace, job, shard) (concordat_raft_has_quorum) == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.node_id }} is cut off in shard {{ $labels.shard }}
          description: Others have a quorum, this node does not hear of it. One more failure may stop the service.
          runbook: docs/operations.md
      - alert: ConcordatNodeAway
        expr: max by (namespace, job) (concordat_raft_peers_away) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: A member of the cluster does not answer
          description: "{{ $value }} nodes are missed by another. `admin health` names them. One more failure may stop the service."
          runbook: docs/operations.md
      - alert: ConcordatClockOff
        expr: abs(concordat_clock_ahead_seconds) > 10
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The clock of node {{ $labels.node_id }} is wrong
          description: "It differs by {{ $value }} seconds from those of the other nodes. The cluster goes by the others; tokens and certificates are judged by it."
          runbook: docs/operations.md
      - alert: ConcordatLeaderChanges
        expr: max by (namespace, job, shard) (changes(concordat_raft_term[15m])) > 5
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Shard {{ $labels.shard }} elects leaders again and again
          description: More than five terms in a quarter of an hour. The network or a disk is slower than the timing allows.
          runbook: docs/operations.md
      - alert: ConcordatApplyLag
        expr: concordat_raft_apply_lag_count > 10000
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.node_id }} is behind in shard {{ $labels.shard }}
          description: It has more than 10000 committed entries to apply. What it is asked for is old.
          runbook: docs/operations.md
      - alert: ConcordatSlowSync
        expr: histogram_quantile(0.99, sum by (namespace, pod, le) (rate(concordat_storage_fsync_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The disk of {{ $labels.pod }} syncs slowly
          description: One sync in a hundred takes more than 100 ms. Every commit waits for syncs on a majority.
          runbook: docs/operations.md
      - alert: ConcordatDiskFilling
        expr: predict_linear(concordat_storage_disk_free_bytes[1h], 24 * 3600) < 536870912
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: The disk of {{ $labels.pod }} is full within a day
          description: At its reserve of 512 MiB a node refuses writes and stays readable.
          runbook: docs/operations.md
      - alert: ConcordatDiskFull
        expr: concordat_storage_disk_free_bytes < 1073741824
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The disk of {{ $labels.pod }} is almost full
          description: Less than 1 GiB is free. At 512 MiB the node refuses writes.
          runbook: docs/operations.md
      - alert: ConcordatSubmissionsFail
        expr: |
          sum by (namespace, job) (rate(concordat_ordering_submissions_total{outcome=~"unknown|overloaded"}[5m]))
            / sum by (namespace, job) (rate(concordat_ordering_submissions_total[5m])) > 0.05
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: One submission in twenty is not decided
          description: Nodes are overloaded, or lose their quorum while they decide.
          runbook: docs/operations.md
      # The chart puts backups.maxAgeHours in the place of the 26 hours of these two.
      - alert: ConcordatBackupOld
        expr: time() - (max by (namespace, job) (concordat_ordering_last_backup_timestamp_seconds) > 0) > 26 * 3600
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The newest backup is too old
          description: Scheduled backups fail, hang or do not start. Look at the newest backup job.
          runbook: docs/operations.md
      - alert: ConcordatBackupMissing
        expr: max by (namespace, job) (concordat_ordering_last_backup_timestamp_seconds) == 0
        for: 26h
        labels: { severity: warning }
        annotations:
          summary: The cluster has never been backed up
          description: No node knows of a backup of this cluster. Schedule backups, or look at why they fail.
          runbook: docs/operations.md
      - alert: ConcordatGatewayEvictionNear
        expr: min by (namespace, job) (concordat_ordering_gateway_eviction_seconds) < 3 * 86400
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: An absent gateway is evicted within three days
          description: "`admin gateways` names it. After the eviction, messages that it holds arrive only when their authors resend them."
          runbook: docs/operations.md
      - alert: ConcordatGatewayHoldsEpochs
        expr: max by (namespace, job) (concordat_ordering_gateway_epochs_held) >= 450
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A site or an absent gateway holds back {{ $value }} epochs of a group
          description: At 600 the group evicts it, whatever its lease. `admin gateways` names it.
          runbook: docs/operations.md
  # Only sites (gateways with --away-days) export concordat_gateway_line_up. For them a missing quorum and open branches are normal.
  - name: concordat-gateway
    rules:
      - alert: ConcordatGatewayUnavailable
        expr: concordat_gateway_shard_mode == 3 unless on (namespace, job, instance, pod) concordat_gateway_line_up
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Gateway {{ $labels.pod }} has no quorum of shard {{ $labels.shard }}
          description: Groups that do not fork are refused with NO_QUORUM there.
          runbook: docs/operations.md
      - alert: ConcordatLogMismatch
        expr: increase(concordat_gateway_log_mismatches_total[10m]) > 0
        labels: { severity: critical }
        annotations:
          summary: Gateway {{ $labels.pod }} was shown a log that does not fit its hashes
          description: A node is damaged or lies. Its readers were protected, and it has to be found.
          runbook: docs/operations.md
      - alert: ConcordatForkedMode
        expr: sum by (namespace, job) (concordat_gateway_groups{mode="forked"} unless on (namespace, job, instance, pod) concordat_gateway_line_up) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: DeMLS groups go on without a quorum
          description: "{{ $value }} groups are kept in branches by gateways. What they accept is provisional until the network is whole again."
          runbook: docs/operations.md
      - alert: ConcordatReconciliationStuck
        expr: |
          concordat_gateway_open_branches > 0 and on (namespace, job, instance, pod) max by (namespace, job, instance, pod) (concordat_gateway_shard_mode) == 1
            unless on (namespace, job, instance, pod) concordat_gateway_line_up
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Gateway {{ $labels.pod }} holds branches that the log does not record
          description: It reaches a quorum of every shard, and still the branches of {{ $value }} groups were not brought together for a quarter of an hour.
          runbook: docs/operations.md
      - alert: ConcordatGatewayDiskFilling
        expr: predict_linear(concordat_gateway_disk_free_bytes[1h], 24 * 3600) < 67108864
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: The disk of gateway {{ $labels.pod }} is full within a day
          description: With less than 64 MiB free a gateway is not ready. Enlarge the volume.
          runbook: docs/operations.md
      - alert: ConcordatGatewayDiskFull
        expr: concordat_gateway_storage_usable == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The disk of gateway {{ $labels.pod }} is full or fails
          description: The gateway is not ready, and cannot serve DeMLS and DiMLS groups once writes fail.
          runbook: docs/operations.md
      - alert: ConcordatForeignNode
        expr: concordat_gateway_foreign_nodes > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: Gateway {{ $labels.pod }} reaches nodes of another cluster
          description: It ignores them. Stop the old cluster's nodes, or move the gateway to the restored cluster.
          runbook: docs/operations.md
      - alert: ConcordatGatewayCloned
        expr: concordat_gateway_id_shared == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Gateway {{ $labels.pod }} shares its id with another
          description: A data directory was copied. Branches of DeMLS groups can be lost until the clone starts with an empty one.
          runbook: docs/operations.md
  - name: concordat-site
    rules:
      - alert: ConcordatSiteLeaseEnding
        expr: concordat_gateway_lease_remaining_seconds < concordat_gateway_lease_seconds / 4
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Less than a quarter of the lease of {{ $labels.pod }} is left
          description: Bring the line up. After the lease, messages in the backlog arrive only when their authors resend them.
          runbook: docs/operations.md
      - alert: ConcordatSiteBacklogOld
        expr: concordat_gateway_backlog_age_seconds > concordat_gateway_lease_seconds * 0.75
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The backlog of {{ $labels.pod }} is almost as old as its lease is long
          description: Its oldest messages are on the disks of this site only. The line has not been up for long enough to carry them.
          runbook: docs/operations.md
      - alert: ConcordatSiteBacklogStuck
        expr: |
          concordat_gateway_backlog_age_seconds > 3600
            and avg_over_time(concordat_gateway_line_up[1h]) > 0.5
            and concordat_gateway_backlog_bytes >= concordat_gateway_backlog_bytes offset 1h
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The backlog of {{ $labels.pod }} does not shrink
          description: The line was up for most of an hour. It carries less than the site writes, or the cluster does not take the reports.
          runbook: docs/operations.md
      - alert: ConcordatSiteDiskLow
        expr: concordat_gateway_disk_free_bytes < 536870912 and concordat_gateway_line_up
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The disk of {{ $labels.pod }} has less than 512 MiB free
          description: At 256 MiB a site refuses new messages. It keeps those that it has accepted.
          runbook: docs/operations.md
      - alert: ConcordatCertificateEndsWithinLease
        # Compared with what is left of the lease: both run down together while the site is away.
        expr: concordat_tls_certificate_expiry_timestamp_seconds - time() < ignoring (use) group_left concordat_gateway_lease_remaining_seconds
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: The {{ $labels.use }} certificate of {{ $labels.pod }} ends before its lease
          description: Renew it before the site leaves. With an expired certificate the gateway can neither serve nor deliver its backlog.
          runbook: docs/operations.md
  - name: concordat-tls
    rules:
      - alert: ConcordatCertificateExpiring
        expr: (concordat_tls_certificate_expiry_timestamp_seconds - time()) / 86400 < 7
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: The certificate of {{ $labels.pod }} ends within a week
          description: It should have been renewed by now. When it ends nobody speaks to the process any more.
          runbook: docs/operations.md
      - alert: ConcordatCertificateRefused
        expr: increase(concordat_tls_reloads_total{result="refused"}[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.pod }} refuses its new certificate, key or CA"
          description: It goes on with the old ones, until they end.
          runbook: docs/operations.md
