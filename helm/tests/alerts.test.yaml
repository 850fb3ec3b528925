# promtool test rules: each alert fires when it should, and not before.
rule_files: [../concordat/alerts/concordat.yaml]
evaluation_interval: 15s
tests:
  - name: a lost quorum, seen by all nodes, and no leader
    interval: 15s
    input_series:
      - { series: 'concordat_raft_has_quorum{namespace="n",node_id="1",shard="1"}', values: '1 1 0x20' }
      - { series: 'concordat_raft_has_quorum{namespace="n",node_id="2",shard="1"}', values: '1 0 0x20' }
      - { series: 'concordat_raft_leader_node_id{namespace="n",node_id="1",shard="1"}', values: '1 1 0x20' }
      - { series: 'concordat_raft_leader_node_id{namespace="n",node_id="2",shard="1"}', values: '1 0 0x20' }
    alert_rule_test:
      - { eval_time: 15s, alertname: ConcordatQuorumLost, exp_alerts: [] }
      - eval_time: 45s
        alertname: ConcordatQuorumLost
        exp_alerts:
          - exp_labels: { severity: critical, namespace: n, shard: "1" }
            exp_annotations:
              summary: Shard 1 has no quorum
              description: No node is in touch with a majority of the shard's voters. Nothing can be ordered; DeMLS groups go on in branches.
              runbook: docs/operations.md
      - { eval_time: 45s, alertname: ConcordatNoLeader, exp_alerts: [] }
      - eval_time: 2m
        alertname: ConcordatNoLeader
        exp_alerts:
          - exp_labels: { severity: critical, namespace: n, shard: "1" }
            exp_annotations:
              summary: Shard 1 has no leader
              description: No node knows a leader although elections take a second or two.
              runbook: docs/operations.md
      - { eval_time: 4m, alertname: ConcordatNodeCutOff, exp_alerts: [] }
      - { eval_time: 4m, alertname: ConcordatNodesSilent, exp_alerts: [] }
  - name: one node is cut off
    interval: 15s
    input_series:
      - { series: 'concordat_raft_has_quorum{namespace="n",node_id="1",shard="1"}', values: '1x40' }
      - { series: 'concordat_raft_has_quorum{namespace="n",node_id="2",shard="1"}', values: '0x40' }
    alert_rule_test:
      - { eval_time: 5m, alertname: ConcordatQuorumLost, exp_alerts: [] }
      - eval_time: 3m
        alertname: ConcordatNodeCutOff
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n, shard: "1", node_id: "2" }
            exp_annotations:
              summary: Node 2 is cut off in shard 1
              description: Others have a quorum, this node does not hear of it. One more failure may stop the service.
              runbook: docs/operations.md
  - name: two clusters in one namespace, of which one has no quorum and misses a node
    interval: 15s
    input_series:
      - { series: 'concordat_raft_has_quorum{namespace="n",job="a",node_id="1",shard="1"}', values: '1x40' }
      - { series: 'concordat_raft_has_quorum{namespace="n",job="b",node_id="1",shard="1"}', values: '0x40' }
      - { series: 'concordat_raft_peers_away{namespace="n",job="a",node_id="1"}', values: '0x40' }
      - { series: 'concordat_raft_peers_away{namespace="n",job="b",node_id="1"}', values: '2x40' }
      - { series: 'concordat_clock_ahead_seconds{namespace="n",job="b",node_id="1"}', values: '-3600x40' }
    alert_rule_test:
      - eval_time: 3m
        alertname: ConcordatQuorumLost
        exp_alerts:
          - exp_labels: { severity: critical, namespace: n, job: b, shard: "1" }
            exp_annotations:
              summary: Shard 1 has no quorum
              description: No node is in touch with a majority of the shard's voters. Nothing can be ordered; DeMLS groups go on in branches.
              runbook: docs/operations.md
      - { eval_time: 3m, alertname: ConcordatNodeCutOff, exp_alerts: [] }
      - eval_time: 3m
        alertname: ConcordatNodeAway
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n, job: b }
            exp_annotations:
              summary: A member of the cluster does not answer
              description: 2 nodes are missed by another. `admin health` names them. One more failure may stop the service.
              runbook: docs/operations.md
      - eval_time: 6m
        alertname: ConcordatClockOff
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n, job: b, node_id: "1" }
            exp_annotations:
              summary: The clock of node 1 is wrong
              description: It differs by 3600 seconds from those of the other nodes. The cluster goes by the others; tokens and certificates are judged by it.
              runbook: docs/operations.md
  - name: nothing is scraped
    interval: 15s
    input_series: []
    alert_rule_test:
      - { eval_time: 1m, alertname: ConcordatNodesSilent, exp_alerts: [] }
      - eval_time: 3m
        alertname: ConcordatNodesSilent
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: No ordering node reports anything
              description: No node is scraped, or none runs. Look at the pods first, then at the monitoring.
              runbook: docs/operations.md
  - name: all nodes of one cluster end, while another one goes on
    interval: 15s
    input_series:
      - { series: 'concordat_raft_has_quorum{namespace="n",job="a",node_id="1",shard="1"}', values: '1x240' }
      - { series: 'concordat_raft_has_quorum{namespace="n",job="b",node_id="1",shard="1"}', values: '1x20 stale' }
      - { series: 'concordat_raft_has_quorum{namespace="n",job="b",node_id="2",shard="1"}', values: '1x20 stale' }
    alert_rule_test:
      - { eval_time: 5m, alertname: ConcordatNodesSilent, exp_alerts: [] }
      - eval_time: 50m
        alertname: ConcordatNodesSilent
        exp_alerts:
          - exp_labels: { severity: critical, namespace: n, job: b }
            exp_annotations:
              summary: No ordering node of b reports anything
              description: No node is scraped, or none runs. Look at the pods first, then at the monitoring.
              runbook: docs/operations.md
  - name: terms that change once are an election, many are a fault
    interval: 15s
    input_series:
      - { series: 'concordat_raft_term{namespace="n",node_id="1",shard="1"}', values: '1x10 2x110' }
      - { series: 'concordat_raft_term{namespace="n",node_id="1",shard="2"}', values: '1+1x120' }
    alert_rule_test:
      - eval_time: 20m
        alertname: ConcordatLeaderChanges
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n, shard: "2" }
            exp_annotations:
              summary: Shard 2 elects leaders again and again
              description: More than five terms in a quarter of an hour. The network or a disk is slower than the timing allows.
              runbook: docs/operations.md
  - name: a node that is behind
    interval: 15s
    input_series:
      - { series: 'concordat_raft_apply_lag_count{namespace="n",node_id="3",shard="1"}', values: '10001x20' }
      - { series: 'concordat_raft_apply_lag_count{namespace="n",node_id="2",shard="1"}', values: '10000x20' }
    alert_rule_test:
      - { eval_time: 1m, alertname: ConcordatApplyLag, exp_alerts: [] }
      - eval_time: 3m
        alertname: ConcordatApplyLag
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n, node_id: "3", shard: "1" }
            exp_annotations:
              summary: Node 3 is behind in shard 1
              description: It has more than 10000 committed entries to apply. What it is asked for is old.
              runbook: docs/operations.md
  - name: slow syncs
    interval: 15s
    input_series:
      - { series: 'concordat_storage_fsync_seconds_bucket{namespace="n",pod="slow",le="0.1"}', values: '0+90x80' }
      - { series: 'concordat_storage_fsync_seconds_bucket{namespace="n",pod="slow",le="0.2"}', values: '0+100x80' }
      - { series: 'concordat_storage_fsync_seconds_bucket{namespace="n",pod="slow",le="+Inf"}', values: '0+100x80' }
      - { series: 'concordat_storage_fsync_seconds_bucket{namespace="n",pod="fast",le="0.1"}', values: '0+100x80' }
      - { series: 'concordat_storage_fsync_seconds_bucket{namespace="n",pod="fast",le="0.2"}', values: '0+100x80' }
      - { series: 'concordat_storage_fsync_seconds_bucket{namespace="n",pod="fast",le="+Inf"}', values: '0+100x80' }
    alert_rule_test:
      - eval_time: 15m
        alertname: ConcordatSlowSync
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n, pod: slow }
            exp_annotations:
              summary: The disk of slow syncs slowly
              description: One sync in a hundred takes more than 100 ms. Every commit waits for syncs on a majority.
              runbook: docs/operations.md
  - name: a disk that fills, and one that is full
    interval: 1m
    input_series:
      # 60 MB a minute out of 50 GB: full in 14 hours.
      - { series: 'concordat_storage_disk_free_bytes{pod="fills"}', values: '50000000000-60000000x120' }
      - { series: 'concordat_storage_disk_free_bytes{pod="stays"}', values: '50000000000x120' }
      - { series: 'concordat_storage_disk_free_bytes{pod="full"}', values: '900000000x120' }
    alert_rule_test:
      - eval_time: 100m
        alertname: ConcordatDiskFilling
        exp_alerts:
          - exp_labels: { severity: warning, pod: fills }
            exp_annotations:
              summary: The disk of fills is full within a day
              description: At its reserve of 512 MiB a node refuses writes and stays readable.
              runbook: docs/operations.md
      - eval_time: 10m
        alertname: ConcordatDiskFull
        exp_alerts:
          - exp_labels: { severity: critical, pod: full }
            exp_annotations:
              summary: The disk of full is almost full
              description: Less than 1 GiB is free. At 512 MiB the node refuses writes.
              runbook: docs/operations.md
  - name: submissions that are not decided
    interval: 15s
    input_series:
      - { series: 'concordat_ordering_submissions_total{namespace="n",outcome="accepted"}', values: '0+90x80' }
      - { series: 'concordat_ordering_submissions_total{namespace="n",outcome="unknown"}', values: '0+10x80' }
      - { series: 'concordat_ordering_submissions_total{namespace="well",outcome="accepted"}', values: '0+99x80' }
      - { series: 'concordat_ordering_submissions_total{namespace="well",outcome="unknown"}', values: '0+1x80' }
    alert_rule_test:
      - eval_time: 15m
        alertname: ConcordatSubmissionsFail
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n }
            exp_annotations:
              summary: One submission in twenty is not decided
              description: Nodes are overloaded, or lose their quorum while they decide.
              runbook: docs/operations.md
  - name: gateways
    interval: 15s
    input_series:
      - { series: 'concordat_gateway_shard_mode{pod="g",shard="1"}', values: '1x4 2x4 3x20' }
      - { series: 'concordat_gateway_log_mismatches_total{pod="g"}', values: '0x8 1x20' }
      - { series: 'concordat_gateway_log_mismatches_total{pod="h"}', values: '5x30' }
    alert_rule_test:
      - { eval_time: 2m, alertname: ConcordatGatewayUnavailable, exp_alerts: [] }
      - eval_time: 4m
        alertname: ConcordatGatewayUnavailable
        exp_alerts:
          - exp_labels: { severity: critical, pod: g, shard: "1" }
            exp_annotations:
              summary: Gateway g has no quorum of shard 1
              description: Groups that do not fork are refused with NO_QUORUM there.
              runbook: docs/operations.md
      - eval_time: 3m
        alertname: ConcordatLogMismatch
        exp_alerts:
          - exp_labels: { severity: critical, pod: g }
            exp_annotations:
              summary: Gateway g was shown a log that does not fit its hashes
              description: A node is damaged or lies. Its readers were protected, and it has to be found.
              runbook: docs/operations.md
  - name: branches, while the quorum is lost and afterwards
    interval: 1m
    input_series:
      - { series: 'concordat_gateway_groups{namespace="n",pod="g",mode="forked"}', values: '0x4 2x10 0x60' }
      - { series: 'concordat_gateway_groups{namespace="n",pod="g",mode="ordered"}', values: '5x74' }
      - { series: 'concordat_gateway_open_branches{namespace="n",pod="g"}', values: '0x4 2x70' }
      - { series: 'concordat_gateway_open_branches{namespace="n",pod="h"}', values: '0x4 2x12 0x58' }
      - { series: 'concordat_gateway_shard_mode{namespace="n",pod="g",shard="1"}', values: '1x4 3x10 1x60' }
      - { series: 'concordat_gateway_shard_mode{namespace="n",pod="h",shard="1"}', values: '1x4 3x10 1x60' }
    alert_rule_test:
      - { eval_time: 4m, alertname: ConcordatForkedMode, exp_alerts: [] }
      - eval_time: 8m
        alertname: ConcordatForkedMode
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n }
            exp_annotations:
              summary: DeMLS groups go on without a quorum
              description: 2 groups are kept in branches by gateways. What they accept is provisional until the network is whole again.
              runbook: docs/operations.md
      - { eval_time: 22m, alertname: ConcordatForkedMode, exp_alerts: [] }
      - { eval_time: 22m, alertname: ConcordatReconciliationStuck, exp_alerts: [] }
      - eval_time: 35m
        alertname: ConcordatReconciliationStuck
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n, pod: g }
            exp_annotations:
              summary: Gateway g holds branches that the log does not record
              description: It reaches a quorum of every shard, and still the branches of 2 groups were not brought together for a quarter of an hour.
              runbook: docs/operations.md
  - name: certificates
    interval: 5m
    input_series:
      # 8 days and 6 days after the beginning of 1970, when these tests take place.
      - { series: 'concordat_tls_certificate_expiry_timestamp_seconds{pod="renewed",use="internal"}', values: '691200x30' }
      - { series: 'concordat_tls_certificate_expiry_timestamp_seconds{pod="old",use="internal"}', values: '518400x30' }
      - { series: 'concordat_tls_reloads_total{pod="old",use="internal",result="refused"}', values: '0x10 1x20' }
    alert_rule_test:
      - { eval_time: 30m, alertname: ConcordatCertificateExpiring, exp_alerts: [] }
      - eval_time: 90m
        alertname: ConcordatCertificateExpiring
        exp_alerts:
          - exp_labels: { severity: warning, pod: old, use: internal }
            exp_annotations:
              summary: The certificate of old ends within a week
              description: It should have been renewed by now. When it ends nobody speaks to the process any more.
              runbook: docs/operations.md
      - eval_time: 60m
        alertname: ConcordatCertificateRefused
        exp_alerts:
          - exp_labels: { severity: warning, pod: old, use: internal, result: refused }
            exp_annotations:
              summary: old refuses its new certificate, key or CA
              description: It goes on with the old ones, until they end.
              runbook: docs/operations.md
  - name: backups that stop, that go on with one node missing them, and that never begin
    interval: 5m
    input_series:
      - { series: 'concordat_ordering_last_backup_timestamp_seconds{namespace="stopped",node_id="1"}', values: '60x330' }
      - { series: 'concordat_ordering_last_backup_timestamp_seconds{namespace="well",node_id="1"}', values: '60x280 84000x49' }
      - { series: 'concordat_ordering_last_backup_timestamp_seconds{namespace="well",node_id="2"}', values: '0x330' }
      - { series: 'concordat_ordering_last_backup_timestamp_seconds{namespace="never",node_id="1"}', values: '0x330' }
    alert_rule_test:
      - { eval_time: 25h, alertname: ConcordatBackupOld, exp_alerts: [] }
      - { eval_time: 25h, alertname: ConcordatBackupMissing, exp_alerts: [] }
      - eval_time: 27h
        alertname: ConcordatBackupOld
        exp_alerts:
          - exp_labels: { severity: warning, namespace: stopped }
            exp_annotations:
              summary: The newest backup is too old
              description: Scheduled backups fail, hang or do not start. Look at the newest backup job.
              runbook: docs/operations.md
      - eval_time: 27h
        alertname: ConcordatBackupMissing
        exp_alerts:
          - exp_labels: { severity: warning, namespace: never }
            exp_annotations:
              summary: The cluster has never been backed up
              description: No node knows of a backup of this cluster. Schedule backups, or look at why they fail.
              runbook: docs/operations.md
  - name: a gateway's disk
    interval: 1m
    input_series:
      - { series: 'concordat_gateway_disk_free_bytes{pod="g"}', values: '5000000000-10000000x100' }
      - { series: 'concordat_gateway_disk_free_bytes{pod="h"}', values: '5000000000-1000x100' }
      - { series: 'concordat_gateway_storage_usable{pod="g"}', values: '1x90 0x10' }
    alert_rule_test:
      - { eval_time: 20m, alertname: ConcordatGatewayDiskFilling, exp_alerts: [] }
      - eval_time: 60m
        alertname: ConcordatGatewayDiskFilling
        exp_alerts:
          - exp_labels: { severity: warning, pod: g }
            exp_annotations:
              summary: The disk of gateway g is full within a day
              description: With less than 64 MiB free a gateway is not ready. Enlarge the volume.
              runbook: docs/operations.md
      - { eval_time: 90m, alertname: ConcordatGatewayDiskFull, exp_alerts: [] }
      - eval_time: 95m
        alertname: ConcordatGatewayDiskFull
        exp_alerts:
          - exp_labels: { severity: critical, pod: g }
            exp_annotations:
              summary: The disk of gateway g is full or fails
              description: The gateway is not ready, and cannot serve DeMLS and DiMLS groups once writes fail.
              runbook: docs/operations.md
  - name: nodes of another cluster, and a clone
    interval: 1m
    input_series:
      - { series: 'concordat_gateway_foreign_nodes{pod="g"}', values: '0x4 1x10' }
      - { series: 'concordat_gateway_id_shared{pod="g"}', values: '0x4 1x10' }
    alert_rule_test:
      - { eval_time: 4m, alertname: ConcordatForeignNode, exp_alerts: [] }
      - { eval_time: 4m, alertname: ConcordatGatewayCloned, exp_alerts: [] }
      - eval_time: 10m
        alertname: ConcordatForeignNode
        exp_alerts:
          - exp_labels: { severity: warning, pod: g }
            exp_annotations:
              summary: Gateway g reaches nodes of another cluster
              description: It ignores them. Stop the old cluster's nodes, or move the gateway to the restored cluster.
              runbook: docs/operations.md
      - eval_time: 10m
        alertname: ConcordatGatewayCloned
        exp_alerts:
          - exp_labels: { severity: critical, pod: g }
            exp_annotations:
              summary: Gateway g shares its id with another
              description: A data directory was copied. Branches of DeMLS groups can be lost until the clone starts with an empty one.
              runbook: docs/operations.md
