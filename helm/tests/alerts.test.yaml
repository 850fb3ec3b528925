# promtool test rules: each alert fires when it should, and not before.
rule_files: [../concordat/alerts/concordat.yaml]
evaluation_interval: 15s
group_eval_order: [concordat-targets, concordat-ordering, concordat-gateway, concordat-site, concordat-tls]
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
              description: No node can reach a majority of the shard's voters. No entries can be ordered. DeMLS groups continue on branches.
              runbook: docs/operate/alerts.md#concordatquorumlost
      - { eval_time: 45s, alertname: ConcordatNoLeader, exp_alerts: [] }
      - eval_time: 2m
        alertname: ConcordatNoLeader
        exp_alerts:
          - exp_labels: { severity: critical, namespace: n, shard: "1" }
            exp_annotations:
              summary: Shard 1 has no leader
              description: No node knows of a leader. An election normally takes a second or two.
              runbook: docs/operate/alerts.md#concordatnoleader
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
              summary: Node 2 is partitioned from shard 1
              description: The other nodes have a quorum, but this node cannot reach it. One more failure may cause an outage.
              runbook: docs/operate/alerts.md#concordatnodecutoff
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
              description: No node can reach a majority of the shard's voters. No entries can be ordered. DeMLS groups continue on branches.
              runbook: docs/operate/alerts.md#concordatquorumlost
      - { eval_time: 3m, alertname: ConcordatNodeCutOff, exp_alerts: [] }
      - eval_time: 3m
        alertname: ConcordatNodeAway
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n, job: b }
            exp_annotations:
              summary: A cluster member is not responding
              description: "2 nodes are unreachable from a peer. `admin health` lists them. One more failure may cause an outage."
              runbook: docs/operate/alerts.md#concordatnodeaway
      - eval_time: 6m
        alertname: ConcordatClockOff
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n, job: b, node_id: "1" }
            exp_annotations:
              summary: The clock of node 1 is wrong
              description: It differs from the other nodes' clocks by 3600 seconds. The cluster uses their time, but tokens and certificates are validated against the local clock.
              runbook: docs/operate/alerts.md#concordatclockoff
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
              summary: No ordering node reports metrics
              description: The nodes are down or are not being scraped. Check the pods first, then the monitoring setup.
              runbook: docs/operate/alerts.md#concordatnodessilent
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
              summary: No ordering node of b reports metrics
              description: The nodes are down or are not being scraped. Check the pods first, then the monitoring setup.
              runbook: docs/operate/alerts.md#concordatnodessilent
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
              summary: Shard 2 is electing leaders repeatedly
              description: The Raft term changed more than five times in 15 minutes. The network or a disk is too slow for the timing setting.
              runbook: docs/operate/alerts.md#concordatleaderchanges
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
              description: The node has more than 10000 committed entries left to apply, and serves stale reads.
              runbook: docs/operate/alerts.md#concordatapplylag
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
              description: The 99th percentile of fsync latency is above 100 ms. Every commit waits for a majority to sync.
              runbook: docs/operate/alerts.md#concordatslowsync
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
              summary: The disk of fills will be full within a day
              description: At 512 MiB free, a node rejects writes and serves only reads.
              runbook: docs/operate/alerts.md#concordatdiskfilling
      - eval_time: 10m
        alertname: ConcordatDiskFull
        exp_alerts:
          - exp_labels: { severity: critical, pod: full }
            exp_annotations:
              summary: The disk of full is almost full
              description: Less than 1 GiB is free. At 512 MiB the node rejects writes.
              runbook: docs/operate/alerts.md#concordatdiskfull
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
              summary: More than 5% of submissions get no decision
              description: The nodes are overloaded, or are losing their quorum while submissions are in flight.
              runbook: docs/operate/alerts.md#concordatsubmissionsfail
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
              summary: Gateway g cannot reach a quorum of shard 1
              description: The gateway rejects submissions to groups that cannot fork with NO_QUORUM.
              runbook: docs/operate/alerts.md#concordatgatewayunavailable
      - eval_time: 3m
        alertname: ConcordatLogMismatch
        exp_alerts:
          - exp_labels: { severity: critical, pod: g }
            exp_annotations:
              summary: Gateway g received a log that failed hash chain verification
              description: A node is corrupt or malicious. Clients were not affected. Find the node in the gateway's log and remove it.
              runbook: docs/operate/alerts.md#concordatlogmismatch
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
              summary: DeMLS groups are running without a quorum
              description: Gateways are serving 2 groups on branches. New entries are provisional until the partition heals.
              runbook: docs/operate/alerts.md#concordatforkedmode
      - { eval_time: 22m, alertname: ConcordatForkedMode, exp_alerts: [] }
      - { eval_time: 22m, alertname: ConcordatReconciliationStuck, exp_alerts: [] }
      - eval_time: 35m
        alertname: ConcordatReconciliationStuck
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n, pod: g }
            exp_annotations:
              summary: Gateway g has branches that are not recorded in the log
              description: The gateway reaches a quorum, but the branches of 2 groups have not been reconciled for 15 minutes.
              runbook: docs/operate/alerts.md#concordatreconciliationstuck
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
              summary: The certificate of old expires within a week
              description: It should have been renewed by now. Once it expires, peers and clients cannot connect to the process.
              runbook: docs/operate/alerts.md#concordatcertificateexpiring
      - eval_time: 60m
        alertname: ConcordatCertificateRefused
        exp_alerts:
          - exp_labels: { severity: warning, pod: old, use: internal, result: refused }
            exp_annotations:
              summary: old rejected its new certificate, key or CA
              description: The process keeps using the old files until they expire.
              runbook: docs/operate/alerts.md#concordatcertificaterefused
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
              summary: The disk of gateway g will be full within a day
              description: With less than 64 MiB free a gateway is not ready. Enlarge the volume.
              runbook: docs/operate/alerts.md#concordatgatewaydiskfilling
      - { eval_time: 90m, alertname: ConcordatGatewayDiskFull, exp_alerts: [] }
      - eval_time: 95m
        alertname: ConcordatGatewayDiskFull
        exp_alerts:
          - exp_labels: { severity: critical, pod: g }
            exp_annotations:
              summary: The disk of gateway g is full or failing
              description: The gateway is not ready, and cannot serve DeMLS and DiMLS groups once writes fail.
              runbook: docs/operate/alerts.md#concordatgatewaydiskfull
  - name: an attachment store fills up
    interval: 1m
    input_series:
      - { series: 'concordat_gateway_attachment_stored_bytes{pod="g"}', values: '80x10 95x10' }
      - { series: 'concordat_gateway_attachment_limit_bytes{pod="g"}', values: '100x21' }
    alert_rule_test:
      - { eval_time: 10m, alertname: ConcordatAttachmentStoreFull, exp_alerts: [] }
      - eval_time: 20m
        alertname: ConcordatAttachmentStoreFull
        exp_alerts:
          - exp_labels: { severity: warning, pod: g }
            exp_annotations:
              summary: The attachment store of gateway g is full or nearly full
              description: A full store refuses uploads. Messages are not affected.
              runbook: docs/operate/alerts.md#concordatattachmentstorefull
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
              description: The gateway ignores these nodes. Stop the old cluster's nodes, or move the gateway to the restored cluster.
              runbook: docs/operate/alerts.md#concordatforeignnode
      - eval_time: 10m
        alertname: ConcordatGatewayCloned
        exp_alerts:
          - exp_labels: { severity: critical, pod: g }
            exp_annotations:
              summary: Gateway g has the same id as another gateway
              description: A data directory was copied. Branches of DeMLS groups can be lost until the clone restarts with an empty data directory.
              runbook: docs/operate/alerts.md#concordatgatewaycloned
  - name: day 30 of a lease of 45 days, with a certificate for 22 more, is no fault
    interval: 1m
    input_series:
      - { series: 'concordat_gateway_line_up{namespace="n",pod="g"}', values: '0x120' }
      - { series: 'concordat_gateway_lease_seconds{namespace="n",pod="g"}', values: '3888000x120' }
      - { series: 'concordat_gateway_lease_remaining_seconds{namespace="n",pod="g"}', values: '1296000-60x120' }
      - { series: 'concordat_gateway_backlog_age_seconds{namespace="n",pod="g"}', values: '2592000+60x120' }
      - { series: 'concordat_gateway_backlog_bytes{namespace="n",pod="g"}', values: '50000000+1000x120' }
      - { series: 'concordat_tls_certificate_expiry_timestamp_seconds{namespace="n",pod="g",use="internal"}', values: '1900800x120' }
      - { series: 'concordat_gateway_shard_mode{namespace="n",pod="g",shard="1"}', values: '3x120' }
      - { series: 'concordat_gateway_groups{namespace="n",pod="g",mode="forked"}', values: '12x120' }
      - { series: 'concordat_gateway_open_branches{namespace="n",pod="g"}', values: '12x120' }
    alert_rule_test:
      - { eval_time: 2h, alertname: ConcordatSiteLeaseEnding, exp_alerts: [] }
      - { eval_time: 2h, alertname: ConcordatSiteBacklogOld, exp_alerts: [] }
      - { eval_time: 2h, alertname: ConcordatSiteBacklogStuck, exp_alerts: [] }
      - { eval_time: 2h, alertname: ConcordatCertificateEndsWithinLease, exp_alerts: [] }
      - { eval_time: 2h, alertname: ConcordatNodesSilent, exp_alerts: [] }
      - { eval_time: 2h, alertname: ConcordatGatewayUnavailable, exp_alerts: [] }
      - { eval_time: 2h, alertname: ConcordatForkedMode, exp_alerts: [] }
      - { eval_time: 2h, alertname: ConcordatCertificateExpiring, exp_alerts: [] }
  - name: day 37 of that lease, with a public certificate for 7 more
    interval: 1m
    input_series:
      - { series: 'concordat_gateway_line_up{namespace="n",pod="g"}', values: '0x120' }
      - { series: 'concordat_gateway_lease_seconds{namespace="n",pod="g"}', values: '3888000x120' }
      - { series: 'concordat_gateway_lease_remaining_seconds{namespace="n",pod="g"}', values: '691200-60x120' }
      - { series: 'concordat_gateway_backlog_age_seconds{namespace="n",pod="g"}', values: '3196800+60x120' }
      - { series: 'concordat_gateway_backlog_bytes{namespace="n",pod="g"}', values: '50000000+1000x120' }
      - { series: 'concordat_tls_certificate_expiry_timestamp_seconds{namespace="n",pod="g",use="internal"}', values: '1296000x120' }
      - { series: 'concordat_tls_certificate_expiry_timestamp_seconds{namespace="n",pod="g",use="public"}', values: '604800x120' }
    alert_rule_test:
      - { eval_time: 10m, alertname: ConcordatSiteLeaseEnding, exp_alerts: [] }
      - { eval_time: 10m, alertname: ConcordatSiteBacklogOld, exp_alerts: [] }
      - { eval_time: 10m, alertname: ConcordatSiteBacklogStuck, exp_alerts: [] }
      - { eval_time: 10m, alertname: ConcordatCertificateEndsWithinLease, exp_alerts: [] }
      - eval_time: 20m
        alertname: ConcordatSiteLeaseEnding
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n, pod: g }
            exp_annotations:
              summary: Less than a quarter of the lease of g is left
              description: Restore the uplink. After the lease expires, messages in the backlog are delivered only when their authors resend them.
              runbook: docs/operate/alerts.md#concordatsiteleaseending
      - eval_time: 20m
        alertname: ConcordatSiteBacklogOld
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n, pod: g }
            exp_annotations:
              summary: The backlog of g is older than three quarters of its lease
              description: The oldest messages exist only on this site's disks. The uplink has not been up for long enough to send them.
              runbook: docs/operate/alerts.md#concordatsitebacklogold
      - eval_time: 70m
        alertname: ConcordatCertificateEndsWithinLease
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n, pod: g, use: public }
            exp_annotations:
              summary: The public certificate of g expires before its lease
              description: Renew it before the site goes offline. With an expired certificate, the gateway can neither serve clients nor deliver its backlog.
              runbook: docs/operate/alerts.md#concordatcertificateendswithinlease
  - name: the line returns after an hour, and only a backlog that is old and does not shrink is a fault
    interval: 1m
    input_series:
      - { series: 'concordat_gateway_line_up{namespace="n",pod="drains"}', values: '0x59 1x120' }
      - { series: 'concordat_gateway_backlog_age_seconds{namespace="n",pod="drains"}', values: '2592000x180' }
      - { series: 'concordat_gateway_backlog_bytes{namespace="n",pod="drains"}', values: '50000000+1000x59 50000000-200000x120' }
      - { series: 'concordat_gateway_line_up{namespace="n",pod="stuck"}', values: '0x59 1x120' }
      - { series: 'concordat_gateway_backlog_age_seconds{namespace="n",pod="stuck"}', values: '2592000+60x180' }
      - { series: 'concordat_gateway_backlog_bytes{namespace="n",pod="stuck"}', values: '50000000+1000x180' }
      - { series: 'concordat_gateway_line_up{namespace="n",pod="busy"}', values: '0x59 1x120' }
      - { series: 'concordat_gateway_backlog_age_seconds{namespace="n",pod="busy"}', values: '2x180' }
      - { series: 'concordat_gateway_backlog_bytes{namespace="n",pod="busy"}', values: '1000x180' }
      - { series: 'concordat_gateway_open_branches{namespace="n",pod="drains"}', values: '12x180' }
      - { series: 'concordat_gateway_shard_mode{namespace="n",pod="drains",shard="1"}', values: '3x59 1x120' }
    alert_rule_test:
      - { eval_time: 100m, alertname: ConcordatSiteBacklogStuck, exp_alerts: [] }
      - eval_time: 2h
        alertname: ConcordatSiteBacklogStuck
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n, pod: stuck }
            exp_annotations:
              summary: The backlog of stuck is not shrinking
              description: The uplink was up for most of the last hour. Either the site writes more than it can carry, or the cluster is not accepting the reports.
              runbook: docs/operate/alerts.md#concordatsitebacklogstuck
      - { eval_time: 3h, alertname: ConcordatReconciliationStuck, exp_alerts: [] }
  - name: ashore, a site is near its eviction by time and by epochs, and another cluster has a site that is away as planned
    interval: 1m
    input_series:
      - { series: 'concordat_ordering_gateway_eviction_seconds{namespace="n",job="a",shard="1"}', values: '259800-60x60' }
      - { series: 'concordat_ordering_gateway_eviction_seconds{namespace="n",job="a",shard="2"}', values: 'Inf+0x60' }
      - { series: 'concordat_ordering_gateway_eviction_seconds{namespace="n",job="b",shard="1"}', values: '1296000-60x60' }
      - { series: 'concordat_ordering_gateway_epochs_held{namespace="n",job="a",shard="1"}', values: '430+1x60' }
      - { series: 'concordat_ordering_gateway_epochs_held{namespace="n",job="a",shard="2"}', values: '0x60' }
      - { series: 'concordat_ordering_gateway_epochs_held{namespace="n",job="b",shard="1"}', values: '300x60' }
    alert_rule_test:
      - { eval_time: 20m, alertname: ConcordatGatewayEvictionNear, exp_alerts: [] }
      - { eval_time: 20m, alertname: ConcordatGatewayHoldsEpochs, exp_alerts: [] }
      - eval_time: 30m
        alertname: ConcordatGatewayEvictionNear
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n, job: a }
            exp_annotations:
              summary: An offline gateway will be evicted within three days
              description: "`admin gateways` shows which one. After the eviction, its unreported messages are delivered only when their authors resend them."
              runbook: docs/operate/alerts.md#concordatgatewayevictionnear
      - eval_time: 30m
        alertname: ConcordatGatewayHoldsEpochs
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n, job: a }
            exp_annotations:
              summary: A site or an offline gateway has not acknowledged 460 epochs of a group
              description: At 600, the group evicts the gateway even if its lease has not expired. `admin gateways` shows which one.
              runbook: docs/operate/alerts.md#concordatgatewayholdsepochs
  - name: a site does not hide the lost quorum of an ordinary gateway
    interval: 1m
    input_series:
      - { series: 'concordat_gateway_line_up{namespace="n",pod="site"}', values: '0x10' }
      - { series: 'concordat_gateway_shard_mode{namespace="n",pod="site",shard="1"}', values: '3x10' }
      - { series: 'concordat_gateway_shard_mode{namespace="n",pod="g",shard="1"}', values: '3x10' }
    alert_rule_test:
      - eval_time: 5m
        alertname: ConcordatGatewayUnavailable
        exp_alerts:
          - exp_labels: { severity: critical, namespace: n, pod: g, shard: "1" }
            exp_annotations:
              summary: Gateway g cannot reach a quorum of shard 1
              description: The gateway rejects submissions to groups that cannot fork with NO_QUORUM.
              runbook: docs/operate/alerts.md#concordatgatewayunavailable
  - name: a site's disk is low long before an ordinary gateway's
    interval: 1m
    input_series:
      - { series: 'concordat_gateway_line_up{namespace="n",pod="site"}', values: '0x20' }
      - { series: 'concordat_gateway_disk_free_bytes{namespace="n",pod="site"}', values: '600000000x9 400000000x10' }
      - { series: 'concordat_gateway_disk_free_bytes{namespace="n",pod="g"}', values: '400000000x20' }
    alert_rule_test:
      - { eval_time: 10m, alertname: ConcordatSiteDiskLow, exp_alerts: [] }
      - eval_time: 20m
        alertname: ConcordatSiteDiskLow
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n, pod: site }
            exp_annotations:
              summary: The disk of site has less than 512 MiB free
              description: At 256 MiB a site rejects new messages. Messages that it has already accepted are kept.
              runbook: docs/operate/alerts.md#concordatsitedisklow
  - name: eu is cut off, and each release is a job
    interval: 15s
    input_series:
      - { series: 'concordat_cell_info{namespace="n",job="main",node_id="1",cell="main/1"}', values: '1x40' }
      - { series: 'concordat_raft_has_quorum{namespace="n",job="main",node_id="1",shard="0"}', values: '1x40' }
      - { series: 'concordat_raft_has_quorum{namespace="n",job="main",node_id="1",shard="1"}', values: '1x40' }
      - { series: 'concordat_cell_has_quorum{namespace="n",job="main",node_id="1",cell="main/1"}', values: '1x40' }
      - { series: 'concordat_cell_has_quorum{namespace="n",job="main",node_id="1",cell="eu/1"}', values: '1x4 0x20 1x15' }
      - { series: 'concordat_cell_has_quorum{namespace="n",job="main",node_id="1",cell="us/1"}', values: '1x40' }
      - { series: 'concordat_cell_info{namespace="n",job="eu",node_id="2",cell="eu/1"}', values: '1x40' }
      - { series: 'concordat_raft_has_quorum{namespace="n",job="eu",node_id="2",shard="0"}', values: '1x4 0x20 1x15' }
      - { series: 'concordat_raft_has_quorum{namespace="n",job="eu",node_id="2",shard="2"}', values: '1x40' }
      - { series: 'concordat_cell_has_quorum{namespace="n",job="eu",node_id="2",cell="main/1"}', values: '1x4 0x20 1x15' }
      - { series: 'concordat_cell_has_quorum{namespace="n",job="eu",node_id="2",cell="eu/1"}', values: '1x40' }
      - { series: 'concordat_cell_has_quorum{namespace="n",job="eu",node_id="2",cell="us/1"}', values: '1x4 0x20 1x15' }
      - { series: 'concordat_cell_info{namespace="n",job="us",node_id="3",cell="us/1"}', values: '1x40' }
      - { series: 'concordat_raft_has_quorum{namespace="n",job="us",node_id="3",shard="0"}', values: '1x40' }
      - { series: 'concordat_raft_has_quorum{namespace="n",job="us",node_id="3",shard="3"}', values: '1x40' }
      - { series: 'concordat_cell_has_quorum{namespace="n",job="us",node_id="3",cell="eu/1"}', values: '1x4 0x20 1x15' }
      - { series: 'concordat_raft_leader_node_id{namespace="n",job="eu",node_id="2",shard="0"}', values: '1x4 0x20 1x15' }
    alert_rule_test:
      - { eval_time: 90s, alertname: ConcordatRegionCutOff, exp_alerts: [] }
      - eval_time: 5m
        alertname: ConcordatRegionCutOff
        exp_alerts:
          - exp_labels: { severity: critical, namespace: n, job: eu, cell: eu/1 }
            exp_annotations:
              summary: Cell eu/1 is cut off from the directory
              description: Its own groups continue. New devices and KeyPackage uploads wait, and revocations made elsewhere do not reach it.
              runbook: docs/operate/alerts.md#concordatregioncutoff
      - eval_time: 5m
        alertname: ConcordatCellUnreachable
        exp_alerts:
          - exp_labels: { severity: critical, namespace: n, job: main, cell: eu/1 }
            exp_annotations:
              summary: Cell eu/1 is unreachable or has no quorum
              description: The cell is cut off or down. Its groups wait for members in other regions, and DeMLS groups continue on branches.
              runbook: docs/operate/alerts.md#concordatcellunreachable
      - { eval_time: 5m, alertname: ConcordatQuorumLost, exp_alerts: [] }
      - { eval_time: 5m, alertname: ConcordatNoLeader, exp_alerts: [] }
      - { eval_time: 5m, alertname: ConcordatNodeCutOff, exp_alerts: [] }
      - { eval_time: 8m, alertname: ConcordatRegionCutOff, exp_alerts: [] }
      - { eval_time: 8m, alertname: ConcordatCellUnreachable, exp_alerts: [] }
  - name: a copy of the directory is behind, and a site with an uplink misses a cell
    interval: 1m
    input_series:
      - { series: 'concordat_cell_info{namespace="n",job="eu",node_id="4",cell="eu/1"}', values: '1x30' }
      - { series: 'concordat_directory_copy_age_seconds{namespace="n",job="eu",node_id="4"}', values: '0+60x30' }
      - { series: 'concordat_cell_info{namespace="n",job="eu",node_id="5",cell="eu/1"}', values: '1x30' }
      - { series: 'concordat_directory_copy_age_seconds{namespace="n",job="eu",node_id="5"}', values: '0x30' }
      - { series: 'concordat_gateway_line_up{namespace="n",job="ship",pod="in-port"}', values: '1x30' }
      - { series: 'concordat_gateway_cell_reachable{namespace="n",job="ship",pod="in-port",cell="main/1"}', values: '1x30' }
      - { series: 'concordat_gateway_cell_reachable{namespace="n",job="ship",pod="in-port",cell="eu/1"}', values: '0x30' }
      - { series: 'concordat_gateway_line_up{namespace="n",job="ship",pod="at-sea"}', values: '0x30' }
      - { series: 'concordat_gateway_cell_reachable{namespace="n",job="ship",pod="at-sea",cell="eu/1"}', values: '0x30' }
    alert_rule_test:
      - eval_time: 5m
        alertname: ConcordatDirectoryCopyBehind
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n, job: eu, node_id: "4" }
            exp_annotations:
              summary: The copy of the directory on node 4 is behind
              description: It was last known to be current 5m 0s ago. Gateways that reach no newer copy miss the revocations since then.
              runbook: docs/operate/alerts.md#concordatdirectorycopybehind
      - eval_time: 20m
        alertname: ConcordatSiteCellUnreachable
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n, job: ship, pod: in-port, cell: eu/1 }
            exp_annotations:
              summary: in-port does not reach cell eu/1, although its uplink is up
              description: The backlog of that cell's groups waits, and the site's lease there is running down.
              runbook: docs/operate/alerts.md#concordatsitecellunreachable
  - name: eu is cut off, and one job has all nodes
    interval: 15s
    input_series:
      - { series: 'concordat_cell_info{namespace="n",job="all",node_id="1",cell="main/1"}', values: '1x40' }
      - { series: 'concordat_raft_has_quorum{namespace="n",job="all",node_id="1",shard="0"}', values: '1x40' }
      - { series: 'concordat_raft_has_quorum{namespace="n",job="all",node_id="1",shard="1"}', values: '1x40' }
      - { series: 'concordat_cell_has_quorum{namespace="n",job="all",node_id="1",cell="main/1"}', values: '1x40' }
      - { series: 'concordat_cell_has_quorum{namespace="n",job="all",node_id="1",cell="eu/1"}', values: '1x4 0x20 1x15' }
      - { series: 'concordat_cell_has_quorum{namespace="n",job="all",node_id="1",cell="us/1"}', values: '1x40' }
      - { series: 'concordat_cell_info{namespace="n",job="all",node_id="2",cell="eu/1"}', values: '1x40' }
      - { series: 'concordat_raft_has_quorum{namespace="n",job="all",node_id="2",shard="0"}', values: '1x4 0x20 1x15' }
      - { series: 'concordat_raft_has_quorum{namespace="n",job="all",node_id="2",shard="2"}', values: '1x40' }
      - { series: 'concordat_cell_has_quorum{namespace="n",job="all",node_id="2",cell="main/1"}', values: '1x4 0x20 1x15' }
      - { series: 'concordat_cell_has_quorum{namespace="n",job="all",node_id="2",cell="eu/1"}', values: '1x40' }
      - { series: 'concordat_cell_has_quorum{namespace="n",job="all",node_id="2",cell="us/1"}', values: '1x4 0x20 1x15' }
      - { series: 'concordat_cell_info{namespace="n",job="all",node_id="3",cell="us/1"}', values: '1x40' }
      - { series: 'concordat_raft_has_quorum{namespace="n",job="all",node_id="3",shard="0"}', values: '1x40' }
      - { series: 'concordat_raft_has_quorum{namespace="n",job="all",node_id="3",shard="3"}', values: '1x40' }
      - { series: 'concordat_cell_has_quorum{namespace="n",job="all",node_id="3",cell="eu/1"}', values: '1x4 0x20 1x15' }
      - { series: 'concordat_raft_leader_node_id{namespace="n",job="all",node_id="2",shard="0"}', values: '1x4 0x20 1x15' }
    alert_rule_test:
      - { eval_time: 90s, alertname: ConcordatRegionCutOff, exp_alerts: [] }
      - eval_time: 5m
        alertname: ConcordatRegionCutOff
        exp_alerts:
          - exp_labels: { severity: critical, namespace: n, job: all, cell: eu/1 }
            exp_annotations:
              summary: Cell eu/1 is cut off from the directory
              description: Its own groups continue. New devices and KeyPackage uploads wait, and revocations made elsewhere do not reach it.
              runbook: docs/operate/alerts.md#concordatregioncutoff
      - eval_time: 5m
        alertname: ConcordatCellUnreachable
        exp_alerts:
          - exp_labels: { severity: critical, namespace: n, job: all, cell: eu/1 }
            exp_annotations:
              summary: Cell eu/1 is unreachable or has no quorum
              description: The cell is cut off or down. Its groups wait for members in other regions, and DeMLS groups continue on branches.
              runbook: docs/operate/alerts.md#concordatcellunreachable
      - { eval_time: 5m, alertname: ConcordatQuorumLost, exp_alerts: [] }
      - { eval_time: 5m, alertname: ConcordatNoLeader, exp_alerts: [] }
      - { eval_time: 5m, alertname: ConcordatNodeCutOff, exp_alerts: [] }
      - { eval_time: 8m, alertname: ConcordatRegionCutOff, exp_alerts: [] }
      - { eval_time: 8m, alertname: ConcordatCellUnreachable, exp_alerts: [] }
  - name: one node of eu does not reach the directory, and us has lost its own quorum
    interval: 15s
    input_series:
      - { series: 'concordat_cell_info{namespace="n",job="eu",node_id="1",cell="eu/1"}', values: '1x40' }
      - { series: 'concordat_raft_has_quorum{namespace="n",job="eu",node_id="1",shard="0"}', values: '1x40' }
      - { series: 'concordat_raft_has_quorum{namespace="n",job="eu",node_id="1",shard="2"}', values: '1x40' }
      - { series: 'concordat_cell_info{namespace="n",job="eu",node_id="2",cell="eu/1"}', values: '1x40' }
      - { series: 'concordat_raft_has_quorum{namespace="n",job="eu",node_id="2",shard="0"}', values: '0x40' }
      - { series: 'concordat_raft_has_quorum{namespace="n",job="eu",node_id="2",shard="2"}', values: '1x40' }
      - { series: 'concordat_cell_info{namespace="n",job="us",node_id="3",cell="us/1"}', values: '1x40' }
      - { series: 'concordat_raft_has_quorum{namespace="n",job="us",node_id="3",shard="0"}', values: '1x40' }
      - { series: 'concordat_raft_has_quorum{namespace="n",job="us",node_id="3",shard="3"}', values: '0x40' }
    alert_rule_test:
      - { eval_time: 5m, alertname: ConcordatRegionCutOff, exp_alerts: [] }
      - eval_time: 5m
        alertname: ConcordatNodeCutOff
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n, job: eu, node_id: "2", shard: "0" }
            exp_annotations:
              summary: Node 2 is partitioned from shard 0
              description: The other nodes have a quorum, but this node cannot reach it. One more failure may cause an outage.
              runbook: docs/operate/alerts.md#concordatnodecutoff
      - eval_time: 5m
        alertname: ConcordatQuorumLost
        exp_alerts:
          - exp_labels: { severity: critical, namespace: n, job: us, shard: "3" }
            exp_annotations:
              summary: Shard 3 has no quorum
              description: No node can reach a majority of the shard's voters. No entries can be ordered. DeMLS groups continue on branches.
              runbook: docs/operate/alerts.md#concordatquorumlost
  - name: the directory has lost its quorum, in a cluster with regions and in one without
    interval: 15s
    input_series:
      - { series: 'concordat_cell_info{namespace="n",job="main",node_id="1",cell="main/1"}', values: '1x40' }
      - { series: 'concordat_raft_has_quorum{namespace="n",job="main",node_id="1",shard="0"}', values: '0x40' }
      - { series: 'concordat_raft_has_quorum{namespace="n",job="main",node_id="1",shard="1"}', values: '1x40' }
      - { series: 'concordat_cell_has_quorum{namespace="n",job="main",node_id="1",cell="eu/1"}', values: '0x40' }
      - { series: 'concordat_raft_has_quorum{namespace="n",job="plain",node_id="1",shard="0"}', values: '0x40' }
    alert_rule_test:
      - eval_time: 5m
        alertname: ConcordatQuorumLost
        exp_alerts:
          - exp_labels: { severity: critical, namespace: n, job: main, shard: "0" }
            exp_annotations:
              summary: Shard 0 has no quorum
              description: No node can reach a majority of the shard's voters. No entries can be ordered. DeMLS groups continue on branches.
              runbook: docs/operate/alerts.md#concordatquorumlost
          - exp_labels: { severity: critical, namespace: n, job: plain, shard: "0" }
            exp_annotations:
              summary: Shard 0 has no quorum
              description: No node can reach a majority of the shard's voters. No entries can be ordered. DeMLS groups continue on branches.
              runbook: docs/operate/alerts.md#concordatquorumlost
      - { eval_time: 5m, alertname: ConcordatRegionCutOff, exp_alerts: [] }
      - { eval_time: 5m, alertname: ConcordatCellUnreachable, exp_alerts: [] }
  - name: eu gets its shards after ten minutes and us never does, and older gateways matter only with a catalogue
    interval: 1m
    input_series:
      - { series: 'concordat_cell_info{namespace="n",job="eu",node_id="1",cell="eu/1"}', values: '1x60' }
      - { series: 'concordat_cell_info{namespace="n",job="us",node_id="2",cell="us/1"}', values: '1x60' }
      - { series: 'concordat_shard_info{namespace="n",job="eu",node_id="1",shard="3",cell="eu/1"}', values: '_x10 1x50' }
      - { series: 'concordat_shard_info{namespace="n",job="us",node_id="2",shard="3",cell="eu/1"}', values: '_x10 1x50' }
      - { series: 'concordat_ordering_older_gateways{namespace="n",job="eu",node_id="1"}', values: '2x60' }
      - { series: 'concordat_ordering_older_gateways{namespace="n",job="us",node_id="2"}', values: '0x60' }
      - { series: 'concordat_ordering_older_gateways{namespace="n",job="plain",node_id="1"}', values: '2x60' }
    alert_rule_test:
      - { eval_time: 20m, alertname: ConcordatCellWithoutShards, exp_alerts: [] }
      - eval_time: 40m
        alertname: ConcordatCellWithoutShards
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n, job: us, cell: us/1 }
            exp_annotations:
              summary: Cell us/1 has no shards
              description: Its nodes have joined, but store no groups. A region without shards rejects new groups with NO_QUORUM.
              runbook: docs/operate/alerts.md#concordatcellwithoutshards
      - eval_time: 10m
        alertname: ConcordatGatewayTooOld
        exp_alerts:
          - exp_labels: { severity: critical, namespace: n, job: eu }
            exp_annotations:
              summary: Gateways are too old for a cluster with regions
              description: The nodes refuse 2 gateways, and name them in their logs. Upgrade these gateways.
              runbook: docs/operate/alerts.md#concordatgatewaytooold
  - name: gateways tell their own region from others
    interval: 1m
    input_series:
      # Both sides of a cut.
      - { series: 'concordat_gateway_shard_mode{namespace="n",job="main",pod="m",shard="0"}', values: '1x40' }
      - { series: 'concordat_gateway_shard_mode{namespace="n",job="main",pod="m",shard="1"}', values: '1x40' }
      - { series: 'concordat_gateway_shard_mode{namespace="n",job="main",pod="m",shard="2"}', values: '3x40' }
      - { series: 'concordat_gateway_shard_info{namespace="n",job="main",pod="m",shard="1",cell="main/1",own="true"}', values: '1x40' }
      - { series: 'concordat_gateway_shard_info{namespace="n",job="main",pod="m",shard="2",cell="eu/1",own="false"}', values: '1x40' }
      - { series: 'concordat_gateway_shard_mode{namespace="n",job="eu",pod="e",shard="0"}', values: '3x40' }
      - { series: 'concordat_gateway_shard_mode{namespace="n",job="eu",pod="e",shard="1"}', values: '3x40' }
      - { series: 'concordat_gateway_shard_mode{namespace="n",job="eu",pod="e",shard="2"}', values: '1x40' }
      - { series: 'concordat_gateway_shard_info{namespace="n",job="eu",pod="e",shard="1",cell="main/1",own="false"}', values: '1x40' }
      - { series: 'concordat_gateway_shard_info{namespace="n",job="eu",pod="e",shard="2",cell="eu/1",own="true"}', values: '1x40' }
      # Without their own regions.
      - { series: 'concordat_gateway_shard_mode{namespace="n",job="main",pod="m2",shard="0"}', values: '3x40' }
      - { series: 'concordat_gateway_shard_mode{namespace="n",job="main",pod="m2",shard="1"}', values: '1x40' }
      - { series: 'concordat_gateway_shard_mode{namespace="n",job="main",pod="m2",shard="2"}', values: '1x40' }
      - { series: 'concordat_gateway_shard_info{namespace="n",job="main",pod="m2",shard="1",cell="main/1",own="true"}', values: '1x40' }
      - { series: 'concordat_gateway_shard_info{namespace="n",job="main",pod="m2",shard="2",cell="eu/1",own="false"}', values: '1x40' }
      - { series: 'concordat_gateway_shard_mode{namespace="n",job="eu",pod="e2",shard="0"}', values: '1x40' }
      - { series: 'concordat_gateway_shard_mode{namespace="n",job="eu",pod="e2",shard="1"}', values: '1x40' }
      - { series: 'concordat_gateway_shard_mode{namespace="n",job="eu",pod="e2",shard="2"}', values: '3x40' }
      - { series: 'concordat_gateway_shard_info{namespace="n",job="eu",pod="e2",shard="1",cell="main/1",own="false"}', values: '1x40' }
      - { series: 'concordat_gateway_shard_info{namespace="n",job="eu",pod="e2",shard="2",cell="eu/1",own="true"}', values: '1x40' }
      # A site without its uplink.
      - { series: 'concordat_gateway_shard_mode{namespace="n",job="ship",pod="ship",shard="0"}', values: '3x40' }
      - { series: 'concordat_gateway_shard_mode{namespace="n",job="ship",pod="ship",shard="1"}', values: '3x40' }
      - { series: 'concordat_gateway_shard_mode{namespace="n",job="ship",pod="ship",shard="2"}', values: '3x40' }
      - { series: 'concordat_gateway_shard_info{namespace="n",job="ship",pod="ship",shard="1",cell="main/1",own="false"}', values: '1x40' }
      - { series: 'concordat_gateway_shard_info{namespace="n",job="ship",pod="ship",shard="2",cell="eu/1",own="true"}', values: '1x40' }
      - { series: 'concordat_gateway_line_up{namespace="n",job="ship",pod="ship"}', values: '0x40' }
    alert_rule_test:
      - eval_time: 10m
        alertname: ConcordatGatewayUnavailable
        exp_alerts:
          - exp_labels: { severity: critical, namespace: n, job: main, pod: m2, shard: "0" }
            exp_annotations:
              summary: Gateway m2 cannot reach a quorum of shard 0
              description: The gateway rejects submissions to groups that cannot fork with NO_QUORUM.
              runbook: docs/operate/alerts.md#concordatgatewayunavailable
          - exp_labels: { severity: critical, namespace: n, job: eu, pod: e2, shard: "2" }
            exp_annotations:
              summary: Gateway e2 cannot reach a quorum of shard 2
              description: The gateway rejects submissions to groups that cannot fork with NO_QUORUM.
              runbook: docs/operate/alerts.md#concordatgatewayunavailable
      - { eval_time: 3m, alertname: ConcordatGatewayRegionUnreachable, exp_alerts: [] }
      - eval_time: 10m
        alertname: ConcordatGatewayRegionUnreachable
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n, job: main, cell: eu/1 }
            exp_annotations:
              summary: Gateways cannot reach cell eu/1 of another region
              description: 1 gateways cannot order or read the groups of that cell. Groups of other cells are not affected.
              runbook: docs/operate/alerts.md#concordatgatewayregionunreachable
          - exp_labels: { severity: warning, namespace: n, job: eu, cell: main/1 }
            exp_annotations:
              summary: Gateways cannot reach cell main/1 of another region
              description: 1 gateways cannot order or read the groups of that cell. Groups of other cells are not affected.
              runbook: docs/operate/alerts.md#concordatgatewayregionunreachable
  - name: a gateway has not been restarted since eu was restored
    interval: 1m
    input_series:
      - { series: 'concordat_gateway_shard_mode{namespace="n",job="main",pod="m",shard="0"}', values: '1x40' }
      - { series: 'concordat_gateway_shard_mode{namespace="n",job="main",pod="m",shard="1"}', values: '1x40' }
      - { series: 'concordat_gateway_shard_mode{namespace="n",job="main",pod="m",shard="2"}', values: '3x40' }
      - { series: 'concordat_gateway_shard_info{namespace="n",job="main",pod="m",shard="1",cell="main/1",own="true"}', values: '1x40' }
      - { series: 'concordat_gateway_shard_info{namespace="n",job="main",pod="m",shard="2",cell="eu/1",own="false"}', values: '1x40' }
      - { series: 'concordat_gateway_cell_needs_restart{namespace="n",job="main",pod="m",cell="eu/1"}', values: '1x40' }
      - { series: 'concordat_gateway_cell_needs_restart{namespace="n",job="main",pod="m",cell="main/1"}', values: '0x40' }
    alert_rule_test:
      - { eval_time: 3m, alertname: ConcordatGatewayNeedsRestart, exp_alerts: [] }
      - eval_time: 10m
        alertname: ConcordatGatewayNeedsRestart
        exp_alerts:
          - exp_labels: { severity: critical, namespace: n, job: main, pod: m, cell: eu/1 }
            exp_annotations:
              summary: Gateway m must be restarted to use the restored cell eu/1
              description: Its copies may be ahead of the restored logs, so it serves none of that cell's groups until it restarts.
              runbook: docs/operate/alerts.md#concordatgatewayneedsrestart
      - { eval_time: 10m, alertname: ConcordatGatewayRegionUnreachable, exp_alerts: [] }
  - name: while eu is away, only branches that do not wait for it are stuck
    interval: 1m
    input_series:
      - { series: 'concordat_gateway_shard_mode{namespace="n",job="main",pod="waits",shard="0"}', values: '1x40' }
      - { series: 'concordat_gateway_shard_mode{namespace="n",job="main",pod="waits",shard="1"}', values: '1x40' }
      - { series: 'concordat_gateway_shard_mode{namespace="n",job="main",pod="waits",shard="2"}', values: '3x40' }
      - { series: 'concordat_gateway_shard_info{namespace="n",job="main",pod="waits",shard="1",cell="main/1",own="true"}', values: '1x40' }
      - { series: 'concordat_gateway_shard_info{namespace="n",job="main",pod="waits",shard="2",cell="eu/1",own="false"}', values: '1x40' }
      - { series: 'concordat_gateway_open_branches{namespace="n",job="main",pod="waits"}', values: '5x40' }
      - { series: 'concordat_gateway_groups{namespace="n",job="main",pod="waits",mode="forked"}', values: '5x40' }
      - { series: 'concordat_gateway_shard_mode{namespace="n",job="main",pod="stuck",shard="0"}', values: '1x40' }
      - { series: 'concordat_gateway_shard_mode{namespace="n",job="main",pod="stuck",shard="1"}', values: '1x40' }
      - { series: 'concordat_gateway_shard_mode{namespace="n",job="main",pod="stuck",shard="2"}', values: '3x40' }
      - { series: 'concordat_gateway_shard_info{namespace="n",job="main",pod="stuck",shard="1",cell="main/1",own="true"}', values: '1x40' }
      - { series: 'concordat_gateway_shard_info{namespace="n",job="main",pod="stuck",shard="2",cell="eu/1",own="false"}', values: '1x40' }
      - { series: 'concordat_gateway_open_branches{namespace="n",job="main",pod="stuck"}', values: '7x40' }
      - { series: 'concordat_gateway_groups{namespace="n",job="main",pod="stuck",mode="forked"}', values: '5x40' }
      - { series: 'concordat_gateway_shard_mode{namespace="n",job="main",pod="unforked",shard="0"}', values: '1x40' }
      - { series: 'concordat_gateway_shard_mode{namespace="n",job="main",pod="unforked",shard="1"}', values: '1x40' }
      - { series: 'concordat_gateway_shard_mode{namespace="n",job="main",pod="unforked",shard="2"}', values: '3x40' }
      - { series: 'concordat_gateway_shard_info{namespace="n",job="main",pod="unforked",shard="1",cell="main/1",own="true"}', values: '1x40' }
      - { series: 'concordat_gateway_shard_info{namespace="n",job="main",pod="unforked",shard="2",cell="eu/1",own="false"}', values: '1x40' }
      - { series: 'concordat_gateway_open_branches{namespace="n",job="main",pod="unforked"}', values: '1x40' }
      # Without a catalogue, any shard without a quorum holds the alert back.
      - { series: 'concordat_gateway_shard_mode{namespace="n",job="main",pod="plain",shard="1"}', values: '1x40' }
      - { series: 'concordat_gateway_shard_mode{namespace="n",job="main",pod="plain",shard="2"}', values: '3x40' }
      - { series: 'concordat_gateway_open_branches{namespace="n",job="main",pod="plain"}', values: '7x40' }
      - { series: 'concordat_gateway_groups{namespace="n",job="main",pod="plain",mode="forked"}', values: '5x40' }
    alert_rule_test:
      - { eval_time: 10m, alertname: ConcordatReconciliationStuck, exp_alerts: [] }
      - eval_time: 20m
        alertname: ConcordatReconciliationStuck
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n, job: main, pod: stuck }
            exp_annotations:
              summary: Gateway stuck has branches that are not recorded in the log
              description: The gateway reaches a quorum, but the branches of 2 groups have not been reconciled for 15 minutes.
              runbook: docs/operate/alerts.md#concordatreconciliationstuck
          - exp_labels: { severity: warning, namespace: n, job: main, pod: unforked }
            exp_annotations:
              summary: Gateway unforked has branches that are not recorded in the log
              description: The gateway reaches a quorum, but the branches of 1 groups have not been reconciled for 15 minutes.
              runbook: docs/operate/alerts.md#concordatreconciliationstuck
  - name: silent gateways page, unless they are at a site that the main Prometheus scrapes
    interval: 1m
    input_series:
      - { series: 'concordat_raft_has_quorum{namespace="n",job="nodes",shard="1"}', values: '1x20' }
      - { series: 'concordat_gateway_groups{namespace="n",job="shore",instance="a",pod="a"}', values: '0 0 stale' }
      - { series: 'up{namespace="n",job="shore",instance="new",pod="a"}', values: '1 1 0x20' }
      - { series: 'concordat_gateway_groups{namespace="n",job="ship"}', values: '0 0 stale' }
      - { series: 'concordat_gateway_line_up{namespace="n",job="ship"}', values: '1 1 stale' }
    alert_rule_test:
      - { eval_time: 4m, alertname: ConcordatGatewaysSilent, exp_alerts: [] }
      - eval_time: 6m
        alertname: ConcordatGatewaysSilent
        exp_alerts:
          - exp_labels: { severity: critical, namespace: n, job: shore }
            exp_annotations:
              summary: No gateway of shore reports metrics
              description: The gateways are down, hung or not being scraped. Their clients can neither send nor read.
              runbook: docs/operate/alerts.md#concordatgatewayssilent
      - { eval_time: 6m, alertname: ConcordatGatewayDown, exp_alerts: [] }
      - eval_time: 8m
        alertname: ConcordatGatewayDown
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n, job: shore, instance: new, pod: a }
            exp_annotations:
              summary: Gateway a does not respond
              description: The process is down or hung. Clients that cannot change to another gateway are not served.
              runbook: docs/operate/alerts.md#concordatgatewaydown
  - name: a site's own Prometheus pages for its silent gateways
    interval: 1m
    input_series:
      - { series: 'concordat_gateway_groups{namespace="n",job="ship"}', values: '0 0 stale' }
      - { series: 'concordat_gateway_line_up{namespace="n",job="ship"}', values: '0 0 stale' }
    alert_rule_test:
      - eval_time: 6m
        alertname: ConcordatGatewaysSilent
        exp_alerts:
          - exp_labels: { severity: critical, namespace: n, job: ship }
            exp_annotations:
              summary: No gateway of ship reports metrics
              description: The gateways are down, hung or not being scraped. Their clients can neither send nor read.
              runbook: docs/operate/alerts.md#concordatgatewayssilent
  - name: a site or a mesh gateway in the same job does not hide that the ordinary gateways are silent
    interval: 1m
    input_series:
      - { series: 'concordat_raft_has_quorum{namespace="n",job="nodes",shard="1"}', values: '1x20' }
      - { series: 'concordat_gateway_followed_groups{namespace="n",job="with-ship",pod="shore"}', values: '0x10 stale' }
      - { series: 'concordat_gateway_groups{namespace="n",job="with-ship",pod="shore"}', values: '0x10 stale' }
      - { series: 'concordat_gateway_followed_groups{namespace="n",job="with-ship",pod="ship"}', values: '0x20' }
      - { series: 'concordat_gateway_line_up{namespace="n",job="with-ship",pod="ship"}', values: '1x20' }
      - { series: 'concordat_gateway_groups{namespace="n",job="with-ship",pod="ship"}', values: '0x20' }
      - { series: 'concordat_gateway_followed_groups{namespace="n",job="with-mesh",pod="shore"}', values: '0x10 stale' }
      - { series: 'concordat_gateway_groups{namespace="n",job="with-mesh",pod="shore"}', values: '0x10 stale' }
      - { series: 'concordat_gateway_groups{namespace="n",job="with-mesh",pod="mesh"}', values: '0x20' }
      - { series: 'concordat_gateway_mesh_stored_bytes{namespace="n",job="with-mesh",pod="mesh"}', values: '0x20' }
      - { series: 'up{namespace="n",job="concordat",pod="gateway-never-started"}', values: '_x10 0x10' }
      - { series: 'concordat_gateway_groups{namespace="n",job="concordat",pod="gateway-ship"}', values: '0x20' }
      - { series: 'concordat_gateway_line_up{namespace="n",job="concordat",pod="gateway-ship"}', values: '1x20' }
      - { series: 'concordat_gateway_followed_groups{namespace="n",job="at-sea",pod="ship"}', values: '0 0 stale' }
      - { series: 'concordat_gateway_line_up{namespace="n",job="at-sea",pod="ship"}', values: '_ 1 stale' }
    promql_expr_test:
      - { eval_time: 9m, expr: 'ALERTS{severity="critical"}', exp_samples: [] }
      - eval_time: 16m
        expr: count by (alertname, job) (ALERTS{severity="critical",alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="ConcordatGatewaysSilent",job="with-ship"}', value: 1 }
          - { labels: '{alertname="ConcordatGatewaysSilent",job="with-mesh"}', value: 1 }
          - { labels: '{alertname="ConcordatGatewaysSilent",job="concordat"}', value: 1 }
  - name: silent gateways with a lease page if the nodes of their own release report
    interval: 1m
    input_series:
      - { series: 'concordat_raft_has_quorum{namespace="n",job="main-nodes",shard="1"}', values: '1x10' }
      - { series: 'concordat_gateway_groups{namespace="n",job="main-gateways",pod="a"}', values: '0 0 stale' }
      - { series: 'concordat_gateway_line_up{namespace="n",job="main-gateways",pod="a"}', values: '1 1 stale' }
      - { series: 'concordat_gateway_groups{namespace="n",job="ship-gateways",pod="b"}', values: '0 0 stale' }
      - { series: 'concordat_gateway_line_up{namespace="n",job="ship-gateways",pod="b"}', values: '1 1 stale' }
    promql_expr_test:
      - eval_time: 8m
        expr: count by (job) (ALERTS{alertname="ConcordatGatewaysSilent",alertstate="firing"})
        exp_samples: [{ labels: '{job="main-gateways"}', value: 1 }]
  - name: a mesh gateway needs no nodes
    interval: 1m
    input_series:
      - { series: 'concordat_gateway_groups{namespace="n",job="mesh",pod="a"}', values: '0x20' }
      - { series: 'concordat_gateway_mesh_stored_bytes{namespace="n",job="mesh",pod="a"}', values: '0x20' }
    promql_expr_test:
      - { eval_time: 20m, expr: ALERTS, exp_samples: [] }
  - name: a bad token at an idle gateway pages nobody while another gateway serves clients
    interval: 1m
    input_series:
      - { series: 'concordat_gateway_access_refusals_total{namespace="n",job="g",pod="a",why="unauthenticated"}', values: '0+240x30' }
      - { series: 'concordat_gateway_groups{namespace="n",job="g",pod="a"}', values: '0x30' }
      - { series: 'concordat_gateway_subscriptions{namespace="n",job="g",pod="b"}', values: '1x30' }
    alert_rule_test:
      - { eval_time: 30m, alertname: ConcordatAllClientsRefused, exp_alerts: [] }
  - name: a client at a site does not hide that the ordinary gateways of its job refuse all tokens
    interval: 1m
    input_series:
      - { series: 'concordat_gateway_access_refusals_total{namespace="n",job="g",pod="shore",why="unauthenticated"}', values: '0+240x20' }
      - { series: 'concordat_gateway_groups{namespace="n",job="g",pod="shore"}', values: '0x20' }
      - { series: 'concordat_gateway_access_refusals_total{namespace="n",job="g",pod="ship",why="unauthenticated"}', values: '0+240x20' }
      - { series: 'concordat_gateway_subscriptions{namespace="n",job="g",pod="ship"}', values: '1x20' }
      - { series: 'concordat_gateway_line_up{namespace="n",job="g",pod="ship"}', values: '1x20' }
    promql_expr_test:
      - eval_time: 20m
        expr: count by (pod) (ALERTS{alertname="ConcordatAllClientsRefused",alertstate="firing"})
        exp_samples: [{ labels: '{pod="shore"}', value: 1 }]
  - name: a site is judged by the other gateways of its kind, whatever the ordinary gateways of its job do
    interval: 1m
    input_series:
      - { series: 'concordat_gateway_groups{namespace="n",job="idle-shore",pod="shore"}', values: '0x20' }
      - { series: 'concordat_gateway_line_up{namespace="n",job="idle-shore",pod="ship-1"}', values: '1x20' }
      - { series: 'concordat_gateway_access_refusals_total{namespace="n",job="idle-shore",pod="ship-1",why="unauthenticated"}', values: '0+240x20' }
      - { series: 'concordat_gateway_line_up{namespace="n",job="idle-shore",pod="ship-2"}', values: '1x20' }
      - { series: 'concordat_gateway_subscriptions{namespace="n",job="idle-shore",pod="ship-2"}', values: '1x20' }
      - { series: 'concordat_gateway_groups{namespace="n",job="busy-shore",pod="shore"}', values: '0x20' }
      - { series: 'concordat_gateway_subscriptions{namespace="n",job="busy-shore",pod="shore"}', values: '1x20' }
      - { series: 'concordat_gateway_line_up{namespace="n",job="busy-shore",pod="ship"}', values: '1x20' }
      - { series: 'concordat_gateway_access_refusals_total{namespace="n",job="busy-shore",pod="ship",why="unauthenticated"}', values: '0+240x20' }
    promql_expr_test:
      - eval_time: 20m
        expr: count by (job) (ALERTS{alertname="ConcordatAllClientsRefused",alertstate="firing"})
        exp_samples: [{ labels: '{job="busy-shore"}', value: 1 }]
  - name: without nodes, a gateway that has never started is not taken for an ordinary one
    interval: 1m
    input_series:
      - { series: 'up{namespace="n",job="concordat",pod="gateway-1"}', values: '0x20' }
      - { series: 'up{namespace="n",job="concordat",pod="gateway-2"}', values: '1x20' }
      - { series: 'concordat_build_info{namespace="n",job="concordat",pod="gateway-2"}', values: '1x20' }
      - { series: 'concordat_gateway_groups{namespace="n",job="concordat",pod="gateway-2"}', values: '0x20' }
      - { series: 'concordat_gateway_mesh_stored_bytes{namespace="n",job="concordat",pod="gateway-2"}', values: '0x20' }
    promql_expr_test:
      - eval_time: 20m
        expr: count by (alertname) (ALERTS)
        exp_samples: [{ labels: '{alertname="ConcordatGatewayDown"}', value: 1 }]
  - name: the death of the nodes does not page for a site that is away
    interval: 1m
    input_series:
      - { series: 'concordat_raft_has_quorum{namespace="n",job="main-nodes",shard="1"}', values: '1x5 stale' }
      - { series: 'concordat_gateway_groups{namespace="n",job="ship-gateways",pod="b"}', values: '0 0 stale' }
      - { series: 'concordat_gateway_line_up{namespace="n",job="ship-gateways",pod="b"}', values: '1 1 stale' }
    promql_expr_test:
      - eval_time: 15m
        expr: count by (alertname) (ALERTS{severity="critical"})
        exp_samples: [{ labels: '{alertname="ConcordatNodesSilent"}', value: 1 }]
  - name: refused calls page only once the last client has lost its stream
    interval: 1m
    input_series:
      - { series: 'concordat_gateway_access_refusals_total{namespace="n",pod="a",why="unauthenticated"}', values: '0+60x40' }
      - { series: 'concordat_gateway_calls_total{namespace="n",pod="a",method="Submit"}', values: '7x40' }
      - { series: 'concordat_gateway_subscriptions{namespace="n",pod="a"}', values: '1x20 0x20' }
      - { series: 'concordat_gateway_access_refusals_total{namespace="n",job="other",pod="busy",why="unauthenticated"}', values: '0+60x40' }
      - { series: 'concordat_gateway_calls_total{namespace="n",job="other",pod="busy",method="Submit"}', values: '0+600x40' }
    alert_rule_test:
      - eval_time: 20m
        alertname: ConcordatManyCallsRefused
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n, pod: a }
            exp_annotations:
              summary: Gateway a cannot authenticate most calls
              description: Either new tokens are refused while older ones still work, or somebody keeps calling without a valid token.
              runbook: docs/operate/alerts.md#concordatmanycallsrefused
      - { eval_time: 20m, alertname: ConcordatAllClientsRefused, exp_alerts: [] }
      - eval_time: 35m
        alertname: ConcordatAllClientsRefused
        exp_alerts:
          - exp_labels: { severity: critical, namespace: n, pod: a }
            exp_annotations:
              summary: Gateway a refuses every client
              description: No call is authenticated, and no client is connected. Check the token keys first.
              runbook: docs/operate/alerts.md#concordatallclientsrefused
  - name: an attachment store is unusable while nobody uploads
    interval: 1m
    input_series:
      - { series: 'concordat_gateway_attachment_store_usable{namespace="n",pod="a"}', values: '1x5 0x20' }
    alert_rule_test:
      - { eval_time: 10m, alertname: ConcordatAttachmentStoreFailing, exp_alerts: [] }
      - eval_time: 20m
        alertname: ConcordatAttachmentStoreFailing
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n, pod: a }
            exp_annotations:
              summary: The attachment store of gateway a is failing
              description: Most uploads and downloads fail. Posts with files fail, and can be retried. Other messages are sent.
              runbook: docs/operate/alerts.md#concordatattachmentstorefailing

  - name: failing attachments and pushes are normal at a disconnected site
    interval: 1m
    input_series:
      - { series: 'concordat_gateway_attachment_requests_total{namespace="n",pod="a",result="STORE_UNAVAILABLE"}', values: '0+3x30' }
      - { series: 'concordat_gateway_attachment_requests_total{namespace="n",pod="a",result="OK"}', values: '0+1x30' }
      - { series: 'concordat_gateway_wakeups_total{namespace="n",pod="a",outcome="failed"}', values: '0+3x30' }
      - { series: 'concordat_gateway_wakeups_total{namespace="n",pod="a",outcome="posted"}', values: '0+1x30' }
      - { series: 'concordat_gateway_attachment_requests_total{namespace="n",pod="ship",result="STORE_UNAVAILABLE"}', values: '0+3x30' }
      - { series: 'concordat_gateway_attachment_requests_total{namespace="n",pod="ship",result="OK"}', values: '0+1x30' }
      - { series: 'concordat_gateway_wakeups_total{namespace="n",pod="ship",outcome="failed"}', values: '0+3x30' }
      - { series: 'concordat_gateway_wakeups_total{namespace="n",pod="ship",outcome="posted"}', values: '0+1x30' }
      - { series: 'concordat_gateway_line_up{namespace="n",pod="ship"}', values: '0x30' }
    alert_rule_test:
      - eval_time: 20m
        alertname: ConcordatAttachmentStoreFailing
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n, pod: a }
            exp_annotations:
              summary: The attachment store of gateway a is failing
              description: Most uploads and downloads fail. Posts with files fail, and can be retried. Other messages are sent.
              runbook: docs/operate/alerts.md#concordatattachmentstorefailing
      - eval_time: 20m
        alertname: ConcordatPushesFail
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n, pod: a }
            exp_annotations:
              summary: Most push notifications of gateway a fail
              description: Closed apps are not woken. No messages are lost.
              runbook: docs/operate/alerts.md#concordatpushesfail
  - name: a long move is stalled only once no data flow
    interval: 1m
    input_series:
      - { series: 'concordat_ordering_moving_shards{namespace="n",instance="a",node_id="1"}', values: '1x60' }
      - { series: 'concordat_storage_snapshot_bytes_total{namespace="n",instance="a",shard="1",direction="sent"}', values: '0+9x30 270x30' }
    alert_rule_test:
      - { eval_time: 30m, alertname: ConcordatMoveStalled, exp_alerts: [] }
      - eval_time: 55m
        alertname: ConcordatMoveStalled
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n, instance: a, node_id: "1" }
            exp_annotations:
              summary: A shard is not getting to its new cell
              description: Node 1 leads it, and has sent no data for 15 minutes. `admin health` shows what the move waits for.
              runbook: docs/operate/alerts.md#concordatmovestalled
  - name: gateways that have never started are known by their job, and those of other software are left alone
    interval: 1m
    input_series:
      - { series: 'concordat_raft_has_quorum{namespace="n",job="chat-nodes",shard="1"}', values: '1x10' }
      - { series: 'concordat_build_info{namespace="n",job="chat-nodes"}', values: '1x10' }
      - { series: 'up{namespace="n",job="chat-gateways",pod="a"}', values: '0x10' }
      - { series: 'up{namespace="n",job="concordat",pod="gateway-1"}', values: '0x10' }
      - { series: 'concordat:expected{namespace="n",job="unscheduled-gateways"}', values: '1x10' }
      - { series: 'up{namespace="n",job="half-gateways",pod="a"}', values: '0x10' }
      - { series: 'up{namespace="n",job="half-gateways",pod="b"}', values: '1x10' }
      - { series: 'concordat_build_info{namespace="n",job="half-gateways"}', values: '1x10' }
      - { series: 'concordat_gateway_groups{namespace="n",job="half-gateways",pod="b"}', values: '0x10' }
      - { series: 'up{namespace="n",job="mesh-gateways",pod="a"}', values: '1 0x10' }
      - { series: 'up{namespace="shop",job="payment-gateways",pod="a"}', values: '0x10' }
    promql_expr_test:
      - expr: group by (alertname, job) (ALERTS{alertstate="firing",alertname=~"Concordat.*"})
        eval_time: 8m
        exp_samples:
          - { labels: '{alertname="ConcordatGatewaysSilent",job="chat-gateways"}', value: 1 }
          - { labels: '{alertname="ConcordatGatewaysSilent",job="concordat"}', value: 1 }
          - { labels: '{alertname="ConcordatGatewaysSilent",job="unscheduled-gateways"}', value: 1 }
          - { labels: '{alertname="ConcordatGatewayDown",job="chat-gateways"}', value: 1 }
          - { labels: '{alertname="ConcordatGatewayDown",job="concordat"}', value: 1 }
          - { labels: '{alertname="ConcordatGatewayDown",job="half-gateways"}', value: 1 }
  - name: nodes that have never started page, although another cluster works
    interval: 1m
    input_series:
      - { series: 'concordat_raft_has_quorum{namespace="n",job="a-nodes",node_id="1",shard="1"}', values: '1x10' }
      - { series: 'concordat_raft_peers_reachable{namespace="n",job="a-nodes",node_id="1"}', values: '0x10' }
      - { series: 'concordat_raft_peers_away{namespace="n",job="a-nodes",node_id="1"}', values: '0x10' }
      - { series: 'concordat_build_info{namespace="n",job="a-nodes"}', values: '1x10' }
      - { series: 'up{namespace="n",job="b-nodes",pod="a"}', values: '0x10' }
      - { series: 'concordat:expected{namespace="n",job="c-nodes"}', values: '1x10' }
    promql_expr_test:
      - expr: group by (alertname, job) (ALERTS{alertstate="firing",alertname=~"Concordat.*"})
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="ConcordatNodesSilent",job="b-nodes"}', value: 1 }
          - { labels: '{alertname="ConcordatNodesSilent",job="c-nodes"}', value: 1 }
  - name: a silent site of one node warns, and a dead cluster beside it pages
    interval: 1m
    input_series:
      - { series: 'concordat_raft_has_quorum{namespace="n",job="a-nodes",node_id="1",shard="1"}', values: '1x20' }
      - { series: 'concordat_raft_peers_reachable{namespace="n",job="a-nodes",node_id="1"}', values: '4x3 3x20' }
      - { series: 'concordat_raft_peers_away{namespace="n",job="a-nodes",node_id="1"}', values: '0x3 1x20' }
      - { series: 'concordat_raft_has_quorum{namespace="n",job="c-nodes",node_id="5",shard="1"}', values: '1x3 stale' }
      - { series: 'concordat_raft_peers_reachable{namespace="n",job="c-nodes",node_id="5"}', values: '4x3 stale' }
      - { series: 'concordat_raft_peers_away{namespace="n",job="c-nodes",node_id="5"}', values: '0x3 stale' }
      - { series: 'concordat_raft_has_quorum{namespace="n",job="other-nodes",node_id="1",shard="1"}', values: '1x3 stale' }
      - { series: 'concordat_raft_peers_reachable{namespace="n",job="other-nodes",node_id="1"}', values: '0x3 stale' }
      - { series: 'concordat_raft_peers_away{namespace="n",job="other-nodes",node_id="1"}', values: '0x3 stale' }
    promql_expr_test:
      - expr: group by (alertname, job) (ALERTS{alertstate="firing",alertname=~"Concordat.*"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="ConcordatNodeAway",job="a-nodes"}', value: 1 }
          - { labels: '{alertname="ConcordatSomeNodesSilent",job="c-nodes"}', value: 1 }
          - { labels: '{alertname="ConcordatNodesSilent",job="other-nodes"}', value: 1 }
    alert_rule_test:
      - eval_time: 10m
        alertname: ConcordatSomeNodesSilent
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n, job: c-nodes }
            exp_annotations:
              summary: No ordering node of c-nodes reports metrics
              description: The cluster's other nodes can keep the quorum. One more failure may cause an outage.
              runbook: docs/operate/alerts.md#concordatsomenodessilent
  - name: the Prometheus of that site only warns too
    interval: 1m
    input_series:
      - { series: 'concordat_raft_has_quorum{namespace="n",job="c-nodes",node_id="5",shard="1"}', values: '1x3 stale' }
      - { series: 'concordat_raft_peers_reachable{namespace="n",job="c-nodes",node_id="5"}', values: '4x3 stale' }
      - { series: 'concordat_raft_peers_away{namespace="n",job="c-nodes",node_id="5"}', values: '0x3 stale' }
    promql_expr_test:
      - expr: group by (alertname, job) (ALERTS{alertstate="firing",alertname=~"Concordat.*"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="ConcordatSomeNodesSilent",job="c-nodes"}', value: 1 }
  - name: sites that are all silent page
    interval: 1m
    input_series:
      - { series: 'concordat_raft_has_quorum{namespace="n",job="a-nodes",node_id="1",shard="1"}', values: '1x3 stale' }
      - { series: 'concordat_raft_peers_reachable{namespace="n",job="a-nodes",node_id="1"}', values: '2x3 stale' }
      - { series: 'concordat_raft_peers_away{namespace="n",job="a-nodes",node_id="1"}', values: '0x3 stale' }
      - { series: 'concordat_raft_has_quorum{namespace="n",job="b-nodes",node_id="2",shard="1"}', values: '1x3 stale' }
      - { series: 'concordat_raft_peers_reachable{namespace="n",job="b-nodes",node_id="2"}', values: '2x3 stale' }
      - { series: 'concordat_raft_peers_away{namespace="n",job="b-nodes",node_id="2"}', values: '0x3 stale' }
      - { series: 'concordat_raft_has_quorum{namespace="n",job="c-nodes",node_id="3",shard="1"}', values: '1x3 stale' }
      - { series: 'concordat_raft_peers_reachable{namespace="n",job="c-nodes",node_id="3"}', values: '2x3 stale' }
      - { series: 'concordat_raft_peers_away{namespace="n",job="c-nodes",node_id="3"}', values: '0x3 stale' }
    promql_expr_test:
      - expr: group by (alertname, job) (ALERTS{alertstate="firing",alertname=~"Concordat.*"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="ConcordatNodesSilent",job="a-nodes"}', value: 1 }
          - { labels: '{alertname="ConcordatNodesSilent",job="b-nodes"}', value: 1 }
          - { labels: '{alertname="ConcordatNodesSilent",job="c-nodes"}', value: 1 }
  - name: the last node of a release is no minority
    interval: 1m
    input_series:
      - { series: 'concordat_raft_has_quorum{namespace="n",job="nodes",node_id="1",shard="1"}', values: '1x3 stale' }
      - { series: 'concordat_raft_peers_reachable{namespace="n",job="nodes",node_id="1"}', values: '2x3 stale' }
      - { series: 'concordat_raft_peers_away{namespace="n",job="nodes",node_id="1"}', values: '0x3 stale' }
      - { series: 'concordat_raft_has_quorum{namespace="n",job="nodes",node_id="2",shard="1"}', values: '1x3 stale' }
      - { series: 'concordat_raft_peers_reachable{namespace="n",job="nodes",node_id="2"}', values: '2x3 stale' }
      - { series: 'concordat_raft_peers_away{namespace="n",job="nodes",node_id="2"}', values: '0x3 stale' }
      - { series: 'concordat_raft_has_quorum{namespace="n",job="nodes",node_id="3",shard="1"}', values: '1x3 0 0 stale' }
      - { series: 'concordat_raft_peers_reachable{namespace="n",job="nodes",node_id="3"}', values: '2x3 0 0 stale' }
      - { series: 'concordat_raft_peers_away{namespace="n",job="nodes",node_id="3"}', values: '0x3 2 2 stale' }
    promql_expr_test:
      - expr: group by (alertname, job) (ALERTS{alertstate="firing",alertname=~"Concordat.*"})
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="ConcordatNodesSilent",job="nodes"}', value: 1 }
  - name: a whole cell is no minority
    interval: 1m
    input_series:
      - { series: 'concordat_raft_has_quorum{namespace="n",job="eu-nodes",node_id="4",shard="1"}', values: '1x3 stale' }
      - { series: 'concordat_raft_peers_reachable{namespace="n",job="eu-nodes",node_id="4"}', values: '8x3 stale' }
      - { series: 'concordat_raft_peers_away{namespace="n",job="eu-nodes",node_id="4"}', values: '0x3 stale' }
      - { series: 'concordat_cell_info{namespace="n",job="eu-nodes",node_id="4",cell="eu/1"}', values: '1x3 stale' }
    promql_expr_test:
      - expr: group by (alertname, job) (ALERTS{alertstate="firing",alertname=~"Concordat.*"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="ConcordatNodesSilent",job="eu-nodes"}', value: 1 }
  - name: a cut-off site of one node warns until its gateways lose the quorum
    interval: 1m
    input_series:
      - { series: 'concordat_raft_has_quorum{namespace="n",job="c-nodes",node_id="5",shard="1"}', values: '1x3 0x20' }
      - { series: 'concordat_raft_peers_reachable{namespace="n",job="c-nodes",node_id="5"}', values: '4x3 0x20' }
      - { series: 'concordat_raft_peers_away{namespace="n",job="c-nodes",node_id="5"}', values: '0x3 4x20' }
      - { series: 'concordat_raft_leader_node_id{namespace="n",job="c-nodes",node_id="5",shard="1"}', values: '1x3 0x20' }
      - { series: 'concordat_gateway_shard_mode{namespace="n",job="c-gateways",shard="1"}', values: '1x10 3x10' }
    promql_expr_test:
      - expr: group by (alertname, job) (ALERTS{alertstate="firing",alertname=~"Concordat.*"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="ConcordatNodeCutOff",job="c-nodes"}', value: 1 }
          - { labels: '{alertname="ConcordatNodeAway",job="c-nodes"}', value: 1 }
      - expr: group by (alertname, job) (ALERTS{alertstate="firing",alertname=~"Concordat.*"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="ConcordatQuorumLost",job="c-nodes"}', value: 1 }
          - { labels: '{alertname="ConcordatNoLeader",job="c-nodes"}', value: 1 }
          - { labels: '{alertname="ConcordatNodeAway",job="c-nodes"}', value: 1 }
          - { labels: '{alertname="ConcordatGatewayUnavailable",job="c-gateways"}', value: 1 }
  - name: failing handshakes page only where no client is served
    interval: 1m
    input_series:
      - { series: 'concordat_gateway_groups{namespace="n",job="refusing",pod="a"}', values: '0x60' }
      - { series: 'concordat_tls_handshakes_total{namespace="n",job="refusing",pod="a",result="done"}', values: '9x60' }
      - { series: 'concordat_tls_handshakes_total{namespace="n",job="refusing",pod="a",result="refused"}', values: '0+60x60' }
      - { series: 'concordat_gateway_groups{namespace="n",job="full",pod="a"}', values: '0x60' }
      - { series: 'concordat_tls_handshakes_total{namespace="n",job="full",pod="a",result="done"}', values: '9x60' }
      - { series: 'concordat_tls_handshakes_total{namespace="n",job="full",pod="a",result="shed"}', values: '0x40 60+60x20' }
      - { series: 'concordat_gateway_groups{namespace="n",job="crowded",pod="a"}', values: '0x60' }
      - { series: 'concordat_tls_handshakes_total{namespace="n",job="crowded",pod="a",result="done"}', values: '9x60' }
      - { series: 'concordat_tls_handshakes_total{namespace="n",job="crowded",pod="a",result="shed"}', values: '0x40 60+60x20' }
      - { series: 'concordat_gateway_calls_total{namespace="n",job="crowded",pod="a"}', values: '0+5x60' }
      - { series: 'concordat_gateway_groups{namespace="n",job="scanned",pod="a"}', values: '0x60' }
      - { series: 'concordat_tls_handshakes_total{namespace="n",job="scanned",pod="a",result="done"}', values: '9x60' }
      - { series: 'concordat_tls_handshakes_total{namespace="n",job="scanned",pod="a",result="refused"}', values: '0x40 60+60x20' }
      - { series: 'concordat_gateway_groups{namespace="n",job="scanned",pod="b"}', values: '0x60' }
      - { series: 'concordat_tls_handshakes_total{namespace="n",job="scanned",pod="b",result="done"}', values: '9x60' }
      - { series: 'concordat_tls_handshakes_total{namespace="n",job="scanned",pod="b",result="refused"}', values: '0x40 60+60x20' }
      - { series: 'concordat_gateway_calls_total{namespace="n",job="scanned",pod="b"}', values: '0+1x60' }
      - { series: 'concordat_gateway_groups{namespace="n",job="listening",pod="a"}', values: '0x60' }
      - { series: 'concordat_tls_handshakes_total{namespace="n",job="listening",pod="a",result="done"}', values: '9x60' }
      - { series: 'concordat_tls_handshakes_total{namespace="n",job="listening",pod="a",result="refused"}', values: '0x40 60+60x20' }
      - { series: 'concordat_gateway_subscriptions{namespace="n",job="listening",pod="a"}', values: '1x60' }
      - { series: 'concordat_gateway_groups{namespace="n",job="probed",pod="a"}', values: '0x60' }
      - { series: 'concordat_tls_handshakes_total{namespace="n",job="probed",pod="a",result="done"}', values: '9x60' }
      - { series: 'concordat_tls_handshakes_total{namespace="n",job="probed",pod="a",result="closed"}', values: '0+30x60' }
      - { series: 'concordat_gateway_calls_total{namespace="n",job="probed",pod="a"}', values: '0+1x60' }
      - { series: 'concordat_gateway_groups{namespace="n",job="probed-idle",pod="a"}', values: '0x60' }
      - { series: 'concordat_tls_handshakes_total{namespace="n",job="probed-idle",pod="a",result="done"}', values: '9x60' }
      - { series: 'concordat_tls_handshakes_total{namespace="n",job="probed-idle",pod="a",result="closed"}', values: '0+30x60' }
      - { series: 'concordat_gateway_groups{namespace="n",job="burst",pod="a"}', values: '0x60' }
      - { series: 'concordat_tls_handshakes_total{namespace="n",job="burst",pod="a",result="done"}', values: '9x60' }
      - { series: 'concordat_tls_handshakes_total{namespace="n",job="burst",pod="a",result="refused"}', values: '0x45 900x15' }
    promql_expr_test:
      - expr: group by (alertname, job) (ALERTS{alertstate="firing",alertname=~".*(Connect|Handshakes).*"})
        eval_time: 57m
        exp_samples:
          - { labels: '{alertname="ConcordatClientsCannotConnect",job="refusing"}', value: 1 }
          - { labels: '{alertname="ConcordatClientsCannotConnect",job="full"}', value: 1 }
          - { labels: '{alertname="ConcordatConnectionsShed",job="full"}', value: 1 }
          - { labels: '{alertname="ConcordatConnectionsShed",job="crowded"}', value: 1 }
          - { labels: '{alertname="ConcordatHandshakesFail",job="refusing"}', value: 1 }
          - { labels: '{alertname="ConcordatHandshakesFail",job="scanned"}', value: 1 }
          - { labels: '{alertname="ConcordatHandshakesFail",job="listening"}', value: 1 }
  - name: handshakes that time out count as failed, and so do few at each of several gateways
    interval: 1m
    input_series:
      - { series: 'concordat_gateway_groups{namespace="n",job="g",pod="a"}', values: '0x20' }
      - { series: 'concordat_tls_handshakes_total{namespace="n",job="g",pod="a",result="timeout"}', values: '0+2x20' }
      - { series: 'concordat_gateway_groups{namespace="n",job="g",pod="b"}', values: '0x20' }
      - { series: 'concordat_tls_handshakes_total{namespace="n",job="g",pod="b",result="timeout"}', values: '0+2x20' }
    promql_expr_test:
      - eval_time: 20m
        expr: count by (alertname) (ALERTS{severity="critical",alertstate="firing",job="g"})
        exp_samples: [{ labels: '{alertname="ConcordatClientsCannotConnect"}', value: 1 }]
  - name: gateways page if none is ready, for which none needs the leaders
    interval: 1m
    input_series:
      - { series: 'concordat_gateway_groups{namespace="n",job="upgrade",pod="old"}', values: '0x6' }
      - { series: 'concordat_gateway_groups{namespace="n",job="upgrade",pod="new"}', values: '0x6' }
      - { series: 'concordat_ready{namespace="n",job="upgrade",pod="new",component="cluster"}', values: '0x6' }
      - { series: 'concordat_gateway_groups{namespace="n",job="foreign",pod="a"}', values: '0x6' }
      - { series: 'concordat_ready{namespace="n",job="foreign",pod="a",component="identity"}', values: '0x6' }
      - { series: 'concordat_ready{namespace="n",job="foreign",pod="a",component="cluster"}', values: '1x6' }
      - { series: 'concordat_gateway_groups{namespace="n",job="pair",pod="a"}', values: '0x6' }
      - { series: 'concordat_ready{namespace="n",job="pair",pod="a",component="identity"}', values: '0x6' }
      - { series: 'concordat_gateway_groups{namespace="n",job="pair",pod="b"}', values: '0x6' }
      - { series: 'concordat_ready{namespace="n",job="pair",pod="b",component="identity"}', values: '1x6' }
      - { series: 'concordat_gateway_groups{namespace="n",job="cut-off",pod="a"}', values: '0x6' }
      - { series: 'concordat_ready{namespace="n",job="cut-off",pod="a",component="leaders"}', values: '0x6' }
      - { series: 'concordat_ready{namespace="n",job="cut-off",pod="a",component="cluster"}', values: '1x6' }
    alert_rule_test:
      - eval_time: 6m
        alertname: ConcordatGatewaysNotReady
        exp_alerts:
          - exp_labels: { severity: critical, namespace: n, job: foreign }
            exp_annotations:
              summary: No gateway of foreign is ready
              description: The gateways run, but load balancers send them no clients. Their /readyz gives the reason.
              runbook: docs/operate/alerts.md#concordatgatewaysnotready
  - name: a crash loop pages, also at the longest back-off of Kubernetes, and rolling restarts and one outage do not
    interval: 1m
    input_series:
      - { series: 'concordat_gateway_groups{namespace="n",job="backoff",pod="a"}', values: '1 stale stale stale stale stale 1 stale stale stale stale stale 1 stale stale stale stale stale 1 stale stale stale stale stale 1' }
      - { series: 'concordat_build_info{namespace="n",job="backoff",pod="a"}', values: '1 stale stale stale stale stale 1 stale stale stale stale stale 1 stale stale stale stale stale 1 stale stale stale stale stale 1' }
      - { series: 'process_start_time_seconds{namespace="n",job="backoff",pod="a"}', values: '1 stale stale stale stale stale 2 stale stale stale stale stale 3 stale stale stale stale stale 4 stale stale stale stale stale 5' }
      - { series: 'concordat_gateway_groups{namespace="n",job="backoff",pod="b"}', values: 'stale stale stale 1 stale stale stale stale stale 1 stale stale stale stale stale 1 stale stale stale stale stale 1 stale stale stale' }
      - { series: 'concordat_build_info{namespace="n",job="backoff",pod="b"}', values: 'stale stale stale 1 stale stale stale stale stale 1 stale stale stale stale stale 1 stale stale stale stale stale 1 stale stale stale' }
      - { series: 'process_start_time_seconds{namespace="n",job="backoff",pod="b"}', values: 'stale stale stale 2 stale stale stale stale stale 3 stale stale stale stale stale 4 stale stale stale stale stale 5 stale stale stale' }
      - { series: 'concordat_gateway_groups{namespace="n",job="rolled",pod="a"}', values: '1 stale 1 1 1 1 stale 1 1 1 1 stale 1 1 1 1 stale 1 1 1 1 stale 1 1 1' }
      - { series: 'concordat_build_info{namespace="n",job="rolled",pod="a"}', values: '1 stale 1 1 1 1 stale 1 1 1 1 stale 1 1 1 1 stale 1 1 1 1 stale 1 1 1' }
      - { series: 'process_start_time_seconds{namespace="n",job="rolled",pod="a"}', values: '1 stale 2 2 2 2 stale 3 3 3 3 stale 4 4 4 4 stale 5 5 5 5 stale 6 6 6' }
      - { series: 'concordat_gateway_groups{namespace="n",job="rolled",pod="b"}', values: '1 1 1 stale 1 1 1 1 stale 1 1 1 1 stale 1 1 1 1 stale 1 1 1 1 stale 1' }
      - { series: 'concordat_build_info{namespace="n",job="rolled",pod="b"}', values: '1 1 1 stale 1 1 1 1 stale 1 1 1 1 stale 1 1 1 1 stale 1 1 1 1 stale 1' }
      - { series: 'process_start_time_seconds{namespace="n",job="rolled",pod="b"}', values: '1 1 1 stale 2 2 2 2 stale 3 3 3 3 stale 4 4 4 4 stale 5 5 5 5 stale 6' }
      - { series: 'concordat_gateway_groups{namespace="n",job="once",pod="a"}', values: '1 1 1 1 1 stale stale stale stale stale stale stale stale stale stale 1 1 1 1 1 1 1 1 1 1' }
      - { series: 'concordat_build_info{namespace="n",job="once",pod="a"}', values: '1 1 1 1 1 stale stale stale stale stale stale stale stale stale stale 1 1 1 1 1 1 1 1 1 1' }
      - { series: 'process_start_time_seconds{namespace="n",job="once",pod="a"}', values: '1 1 1 1 1 stale stale stale stale stale stale stale stale stale stale 2 2 2 2 2 2 2 2 2 2' }
      - { series: 'concordat_raft_has_quorum{namespace="n",job="node",pod="a"}', values: '1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1' }
      - { series: 'concordat_build_info{namespace="n",job="node",pod="a"}', values: '1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1' }
      - { series: 'process_start_time_seconds{namespace="n",job="node",pod="a"}', values: '1 stale 2 stale 3 stale 4 stale 5 stale 6 stale 7 stale 8 stale 9 stale 10 stale 11 stale 12 stale 13' }
      - { series: 'process_start_time_seconds{namespace="n",job="other",pod="a"}', values: '1+1x24' }
    promql_expr_test:
      - eval_time: 24m
        expr: group by (job) (ALERTS{alertname="ConcordatProcessRestarting"})
        exp_samples: [{ labels: '{job="backoff"}', value: 1 }, { labels: '{job="rolled"}', value: 1 }, { labels: '{job="node"}', value: 1 }]
    alert_rule_test:
      - { eval_time: 5m, alertname: ConcordatProcessRestarting, exp_alerts: [] }
      - eval_time: 24m
        alertname: ConcordatCrashLoop
        exp_alerts:
          - exp_labels: { severity: critical, namespace: n, job: backoff }
            exp_annotations:
              summary: The gateways or the nodes of backoff do not stay up
              description: All of them keep going down. Read the logs of their previous runs.
              runbook: docs/operate/alerts.md#concordatcrashloop
          - exp_labels: { severity: critical, namespace: n, job: node }
            exp_annotations:
              summary: The gateways or the nodes of node do not stay up
              description: All of them keep going down. Read the logs of their previous runs.
              runbook: docs/operate/alerts.md#concordatcrashloop
  - name: a crash loop that answers every scrape pages, unless another process of the job stays up
    interval: 1m
    input_series:
      - { series: 'concordat_build_info{namespace="n",job="lone",pod="a"}', values: '1x12' }
      - { series: 'process_start_time_seconds{namespace="n",job="lone",pod="a"}', values: '1+1x12' }
      - { series: 'concordat_build_info{namespace="n",job="pair",pod="a"}', values: '1x12' }
      - { series: 'process_start_time_seconds{namespace="n",job="pair",pod="a"}', values: '1+1x12' }
      - { series: 'concordat_build_info{namespace="n",job="pair",pod="b"}', values: '1x12' }
      - { series: 'process_start_time_seconds{namespace="n",job="pair",pod="b"}', values: '1x12' }
    promql_expr_test:
      - eval_time: 12m
        expr: count by (job) (ALERTS{alertname="ConcordatCrashLoop"})
        exp_samples: [{ labels: '{job="lone"}', value: 1 }]
  - name: a gateway that keeps losing the quorum between the scrapes pages, except at a site
    interval: 1m
    input_series:
      - { series: 'concordat_gateway_shard_mode{namespace="n",job="g",pod="a",shard="1"}', values: '1x12' }
      - { series: 'concordat_gateway_mode_changes_total{namespace="n",job="g",pod="a",shard="1",mode="unavailable"}', values: '1+1x12' }
      - { series: 'concordat_gateway_shard_mode{namespace="n",job="g",pod="seldom",shard="1"}', values: '1x12' }
      - { series: 'concordat_gateway_mode_changes_total{namespace="n",job="g",pod="seldom",shard="1",mode="unavailable"}', values: '1 2 3 4 4x8' }
      - { series: 'concordat_gateway_shard_mode{namespace="n",job="g",pod="ship",shard="1"}', values: '1x12' }
      - { series: 'concordat_gateway_mode_changes_total{namespace="n",job="g",pod="ship",shard="1",mode="unavailable"}', values: '1+1x12' }
      - { series: 'concordat_gateway_line_up{namespace="n",job="g",pod="ship"}', values: '1x12' }
    alert_rule_test:
      - eval_time: 12m
        alertname: ConcordatQuorumFlapping
        exp_alerts:
          - exp_labels: { severity: critical, namespace: n, job: g, pod: a, shard: "1" }
            exp_annotations:
              summary: Gateway a keeps losing the quorum of shard 1
              description: Each outage is too short for the other alerts, but submissions wait or fail. Look for nodes that restart, and for packet loss.
              runbook: docs/operate/alerts.md#concordatquorumflapping
  - name: the texts of the alerts about handshakes
    interval: 1m
    input_series:
      - { series: 'concordat_gateway_groups{namespace="n",job="g",pod="a"}', values: '0x20' }
      - { series: 'concordat_tls_handshakes_total{namespace="n",job="g",pod="a",result="done"}', values: '9x20' }
      - { series: 'concordat_tls_handshakes_total{namespace="n",job="g",pod="a",result="shed"}', values: '0+9x20' }
      - { series: 'concordat_tls_handshakes_total{namespace="n",job="g",pod="a",result="refused"}', values: '0+9x20' }
    alert_rule_test:
      - eval_time: 15m
        alertname: ConcordatClientsCannotConnect
        exp_alerts:
          - exp_labels: { severity: critical, namespace: n, job: g }
            exp_annotations:
              summary: Clients cannot connect to the gateways of g
              description: TLS handshakes fail, and no client is served. Check the certificates and the limit on open files.
              runbook: docs/operate/alerts.md#concordatclientscannotconnect
      - eval_time: 15m
        alertname: ConcordatHandshakesFail
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n, job: g, pod: a }
            exp_annotations:
              summary: Most TLS handshakes with gateway a fail
              description: Either clients and the gateway do not accept each other's certificates, or somebody scans the port.
              runbook: docs/operate/alerts.md#concordathandshakesfail
      - eval_time: 15m
        alertname: ConcordatConnectionsShed
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n, job: g, pod: a }
            exp_annotations:
              summary: a closes new connections
              description: The process is near its limit on open files. Connections that are already open keep working.
              runbook: docs/operate/alerts.md#concordatconnectionsshed
  - name: a certificate pages six hours before its expiry, and after it
    interval: 1m
    input_series:
      - { series: 'concordat_tls_certificate_expiry_timestamp_seconds{namespace="n",pod="a",use="public"}', values: '60x10' }
      - { series: 'concordat_tls_certificate_expiry_timestamp_seconds{namespace="n",pod="b",use="internal"}', values: '18000x10' }
      - { series: 'concordat_tls_certificate_expiry_timestamp_seconds{namespace="n",pod="c",use="public"}', values: '25200x10' }
    alert_rule_test:
      - eval_time: 5m
        alertname: ConcordatCertificateExpiryImminent
        exp_alerts:
          - exp_labels: { severity: critical, namespace: n, pod: a, use: public }
            exp_annotations:
              summary: The public certificate of a has expired
              description: Renew it now. Nobody can connect to a process whose certificate has expired.
              runbook: docs/operate/alerts.md#concordatcertificateexpiryimminent
          - exp_labels: { severity: critical, namespace: n, pod: b, use: internal }
            exp_annotations:
              summary: The internal certificate of b expires within six hours
              description: Renew it now. Nobody can connect to a process whose certificate has expired.
              runbook: docs/operate/alerts.md#concordatcertificateexpiryimminent
