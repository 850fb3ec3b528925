# Prometheus rules; docs/operate/alerts.md is the runbook. Checked and tested with promtool. The job label distinguishes clusters in
# the same namespace. With regions, a job can be one release or all of them. The metrics about cells exist only in a cluster that has a
# catalogue. Rules use their label `cell`, because Prometheus often sets `region` itself.
groups:
  - name: concordat-targets
    rules:
      # A process that does not answer is recognized by the name of its job. Jobs of other software are left out: those in other
      # namespaces, and those that answer with other metrics. The chart records concordat:expected for the jobs of its release.
      - record: concordat:up
        expr: |
          up{job=~"(.*-)?(nodes|gateways)|concordat"}
            and on (namespace) (present_over_time(concordat_build_info[1d]) or up{job=~".*concordat.*"} or concordat:expected)
            unless on (namespace, job) (max_over_time(up{job=~"(.*-)?(nodes|gateways)|concordat"}[1d]) == 1
              unless on (namespace, job) present_over_time(concordat_build_info[1d]))
      - record: concordat:nodes:up
        expr: concordat:up{job=~"(.*-)?nodes"} or concordat:up{job="concordat",pod=~".*node.*"}
      - record: concordat:gateways:up
        expr: concordat:up{job=~"(.*-)?gateways"} or concordat:up{job="concordat",pod=~".*gateway.*"}
      # The jobs of disconnected sites, which are remembered for as long as they have targets.
      - record: concordat:sites
        expr: |
          group by (namespace, job) (present_over_time(concordat_gateway_line_up[1d])
            or (present_over_time(concordat:sites[1d]) and on (namespace, job) up unless on (namespace, job) concordat_gateway_groups))
      # The gateways of sites, and those of meshes, which follow no groups. They serve other clients than the ordinary gateways of their
      # job, so neither kind stands in for the other.
      - record: concordat:gateways:autonomous
        expr: |
          group by (namespace, job, pod) (present_over_time(concordat_gateway_line_up[1d])
            or (present_over_time(concordat_gateway_mesh_stored_bytes[1d])
              unless on (namespace, job, pod) present_over_time(concordat_gateway_followed_groups[1d]))
            or (present_over_time(concordat:gateways:autonomous[1d]) and on (namespace, job, pod) up == 0))
      - record: concordat:gateways:ordinary
        expr: concordat_gateway_groups unless on (namespace, job, pod) concordat:gateways:autonomous
  - name: concordat-ordering
    rules:
      - record: concordat:nodes:silent
        expr: |
          group by (namespace, job) (present_over_time(concordat_raft_has_quorum[1d]) or concordat:nodes:up or concordat:expected{job=~".*-nodes"})
            unless on (namespace, job) concordat_raft_has_quorum
      - record: concordat:nodes:known
        expr: group by (namespace, job) (concordat_raft_has_quorum or concordat:nodes:silent)
      # The share of a cluster's nodes that is in a job, which is remembered while the job is silent. It is unknown with regions, where
      # the reachable peers include those of other cells.
      - record: concordat:nodes:share
        expr: |
          (
            count by (namespace, job) (concordat:nodes:up)
              > count by (namespace, job) (group by (namespace, job, node_id) (present_over_time(concordat_raft_has_quorum[1h])))
              or count by (namespace, job) (group by (namespace, job, node_id) (present_over_time(concordat_raft_has_quorum[1h])))
          ) / max by (namespace, job) (1 + concordat_raft_peers_reachable + concordat_raft_peers_away)
            and on (namespace, job) concordat_raft_has_quorum unless on (namespace, job) concordat_cell_info
            or (last_over_time(concordat:nodes:share[1d]) and on (namespace, job) concordat:nodes:silent)
      # Shards that work in a namespace: all of its ordinary gateways reach a quorum, or nodes that miss a peer still have one.
      - record: concordat:shards:working
        expr: |
          group by (namespace, shard) (
            max by (namespace, shard) (concordat_gateway_shard_mode unless on (namespace, job, instance, pod) concordat_gateway_line_up) == 1
              or (concordat_raft_has_quorum == 1 and on (namespace, job, node_id) concordat_raft_peers_away > 0))
      # Shards that work without this job, which is a minority of a cluster that spans several sites.
      - record: concordat:shards:working_elsewhere
        expr: |
          group by (namespace, job, shard) (concordat_raft_has_quorum
            and on (namespace, job) concordat:nodes:share < 0.5 and on (namespace, shard) concordat:shards:working)
      # Silent jobs that the cluster can do without. Either it is seen to work, or the job is a minority and no other is silent, which is
      # all that the Prometheus of one site can know.
      - record: concordat:nodes:dispensable
        expr: |
          (concordat:nodes:silent unless on (namespace, job) concordat:nodes:share >= 0.5) and (
            (concordat:nodes:silent and on () (concordat_raft_has_quorum == 1 and on (namespace, job, node_id) concordat_raft_peers_away > 0))
              or (concordat:nodes:silent and on (namespace)
                max by (namespace) (concordat_gateway_shard_mode unless on (namespace, job, instance, pod) concordat_gateway_line_up) == 1)
              or (concordat:nodes:share < 0.5 and on () count(concordat:nodes:silent) == 1)
          )
      - alert: ConcordatNodesSilent
        # Also fires if no job of nodes is known at all. Disconnected sites and mesh gateways have no nodes and are excluded.
        expr: |
          concordat:nodes:silent unless concordat:nodes:dispensable
            or (absent_over_time(concordat_raft_has_quorum[1d])
              unless on () (concordat:sites or concordat:gateways:autonomous or concordat:nodes:silent))
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: No ordering node{{ with $labels.job }} of {{ . }}{{ end }} reports metrics
          description: The nodes are down or are not being scraped. Check the pods first, then the monitoring setup.
          runbook: docs/operate/alerts.md#concordatnodessilent
      - alert: ConcordatSomeNodesSilent
        expr: concordat:nodes:dispensable
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: No ordering node of {{ $labels.job }} reports metrics
          description: The cluster's other nodes can keep the quorum. One more failure may cause an outage.
          runbook: docs/operate/alerts.md#concordatsomenodessilent
      - alert: ConcordatQuorumLost
        # Only main/1 votes in shard 0. Another cell that does not reach it raises ConcordatRegionCutOff.
        expr: |
          max by (namespace, job, shard) (concordat_raft_has_quorum
            unless (concordat_raft_has_quorum{shard="0"} and on (namespace, job, node_id) concordat_cell_info{cell!="main/1"})) == 0
            unless concordat:shards:working_elsewhere
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: Shard {{ $labels.shard }} has no quorum
          description: No node can reach a majority of the shard's voters. No entries can be ordered. DeMLS groups continue on branches.
          runbook: docs/operate/alerts.md#concordatquorumlost
      - alert: ConcordatNoLeader
        expr: |
          max by (namespace, job, shard) (concordat_raft_leader_node_id
            unless (concordat_raft_leader_node_id{shard="0"} and on (namespace, job, node_id) concordat_cell_info{cell!="main/1"})) == 0
            unless concordat:shards:working_elsewhere
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: Shard {{ $labels.shard }} has no leader
          description: No node knows of a leader. An election normally takes a second or two.
          runbook: docs/operate/alerts.md#concordatnoleader
      - alert: ConcordatNodeCutOff
        # In shard 0, a node outside main/1 is left out unless another node of its cell has the quorum.
        expr: |
          concordat_raft_has_quorum == 0
            and on (namespace, job, shard) (max by (namespace, job, shard) (concordat_raft_has_quorum) == 1 or concordat:shards:working_elsewhere)
            unless (concordat_raft_has_quorum{shard="0"} and on (namespace, job, node_id) (concordat_cell_info{cell!="main/1"}
              unless on (namespace, job, cell) (concordat_cell_info and on (namespace, job, node_id) concordat_raft_has_quorum{shard="0"} == 1)))
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.node_id }} is partitioned from shard {{ $labels.shard }}
          description: The other nodes have a quorum, but this node cannot reach it. One more failure may cause an outage.
          runbook: docs/operate/alerts.md#concordatnodecutoff
      - alert: ConcordatNodeAway
        expr: max by (namespace, job) (concordat_raft_peers_away) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: A cluster member is not responding
          description: "{{ $value }} nodes are unreachable from a peer. `admin health` lists them. One more failure may cause an outage."
          runbook: docs/operate/alerts.md#concordatnodeaway
      - alert: ConcordatClockOff
        expr: abs(concordat_clock_ahead_seconds) > 10
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The clock of node {{ $labels.node_id }} is wrong
          description: It differs from the other nodes' clocks by {{ $value }} seconds. The cluster uses their time, but tokens and certificates are validated against the local clock.
          runbook: docs/operate/alerts.md#concordatclockoff
      - alert: ConcordatLeaderChanges
        expr: max by (namespace, job, shard) (changes(concordat_raft_term[15m])) > 5
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Shard {{ $labels.shard }} is electing leaders repeatedly
          description: The Raft term changed more than five times in 15 minutes. The network or a disk is too slow for the timing setting.
          runbook: docs/operate/alerts.md#concordatleaderchanges
      - alert: ConcordatApplyLag
        expr: concordat_raft_apply_lag_count > 10000
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.node_id }} is behind in shard {{ $labels.shard }}
          description: The node has more than 10000 committed entries left to apply, and serves stale reads.
          runbook: docs/operate/alerts.md#concordatapplylag
      - alert: ConcordatSlowSync
        expr: histogram_quantile(0.99, sum by (namespace, pod, le) (rate(concordat_storage_fsync_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The disk of {{ $labels.pod }} syncs slowly
          description: The 99th percentile of fsync latency is above 100 ms. Every commit waits for a majority to sync.
          runbook: docs/operate/alerts.md#concordatslowsync
      - alert: ConcordatDiskFilling
        expr: predict_linear(concordat_storage_disk_free_bytes[1h], 24 * 3600) < 536870912
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: The disk of {{ $labels.pod }} will be full within a day
          description: At 512 MiB free, a node rejects writes and serves only reads.
          runbook: docs/operate/alerts.md#concordatdiskfilling
      - alert: ConcordatDiskFull
        expr: concordat_storage_disk_free_bytes < 1073741824
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The disk of {{ $labels.pod }} is almost full
          description: Less than 1 GiB is free. At 512 MiB the node rejects writes.
          runbook: docs/operate/alerts.md#concordatdiskfull
      - alert: ConcordatSubmissionsFail
        expr: |
          sum by (namespace, job) (rate(concordat_ordering_submissions_total{outcome=~"unknown|overloaded"}[5m]))
            / sum by (namespace, job) (rate(concordat_ordering_submissions_total[5m])) > 0.05
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: More than 5% of submissions get no decision
          description: The nodes are overloaded, or are losing their quorum while submissions are in flight.
          runbook: docs/operate/alerts.md#concordatsubmissionsfail
      # The chart replaces the 26 hours in these two rules with backups.maxAgeHours. Each cell has its own backups.
      - alert: ConcordatBackupOld
        expr: |
          time() - (max by (namespace, job, cell) (
            concordat_ordering_last_backup_timestamp_seconds * on (namespace, job, node_id) group_left (cell) max by (namespace, job, node_id, cell) (concordat_cell_info)
              or on (namespace, job, node_id) concordat_ordering_last_backup_timestamp_seconds
          ) > 0) > 26 * 3600
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The newest backup{{ with $labels.cell }} of cell {{ . }}{{ end }} is too old
          description: Scheduled backups are failing, hanging or not starting. Check the newest backup job.
          runbook: docs/operate/alerts.md#concordatbackupold
      - alert: ConcordatBackupMissing
        expr: |
          max by (namespace, job, cell) (
            concordat_ordering_last_backup_timestamp_seconds * on (namespace, job, node_id) group_left (cell) max by (namespace, job, node_id, cell) (concordat_cell_info)
              or on (namespace, job, node_id) concordat_ordering_last_backup_timestamp_seconds
          ) == 0
        for: 26h
        labels: { severity: warning }
        annotations:
          summary: The {{ with $labels.cell }}cell {{ . }}{{ else }}cluster{{ end }} has never been backed up
          description: No node has a record of a backup of this cluster. Schedule backups, or find out why they fail.
          runbook: docs/operate/alerts.md#concordatbackupmissing
      - alert: ConcordatGatewayEvictionNear
        expr: min by (namespace, job) (concordat_ordering_gateway_eviction_seconds) < 3 * 86400
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: An offline gateway will be evicted within three days
          description: "`admin gateways` shows which one. After the eviction, its unreported messages are delivered only when their authors resend them."
          runbook: docs/operate/alerts.md#concordatgatewayevictionnear
      - alert: ConcordatGatewayHoldsEpochs
        expr: max by (namespace, job) (concordat_ordering_gateway_epochs_held) >= 450
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A site or an offline gateway has not acknowledged {{ $value }} epochs of a group
          description: At 600, the group evicts the gateway even if its lease has not expired. `admin gateways` shows which one.
          runbook: docs/operate/alerts.md#concordatgatewayholdsepochs
      - alert: ConcordatRegionCutOff
        expr: |
          group by (namespace, job, cell) (concordat_cell_info{cell!="main/1"}
            unless on (namespace, job, cell) (concordat_cell_info and on (namespace, job, node_id) concordat_raft_has_quorum{shard="0"} == 1))
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Cell {{ $labels.cell }} is cut off from the directory
          description: Its own groups continue. New devices and KeyPackage uploads wait, and revocations made elsewhere do not reach it.
          runbook: docs/operate/alerts.md#concordatregioncutoff
      - alert: ConcordatDirectoryCopyBehind
        expr: |
          max by (namespace, job, node_id) (concordat_directory_copy_age_seconds
            and on (namespace, job, node_id) concordat_cell_info{cell!="main/1"}) > 60
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The copy of the directory on node {{ $labels.node_id }} is behind
          description: It was last known to be current {{ $value | humanizeDuration }} ago. Gateways that reach no newer copy miss the revocations since then.
          runbook: docs/operate/alerts.md#concordatdirectorycopybehind
      - alert: ConcordatCellUnreachable
        # A lost region may take its Prometheus along. Only main/1 reports it, so that it fires once and not in every release.
        expr: |
          max by (namespace, job, cell) (concordat_cell_has_quorum{cell!="main/1"}
            and on (namespace, job, node_id) concordat_cell_info{cell="main/1"}
            and on (namespace, job, node_id) concordat_raft_has_quorum{shard="0"} == 1) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Cell {{ $labels.cell }} is unreachable or has no quorum
          description: The cell is cut off or down. Its groups wait for members in other regions, and DeMLS groups continue on branches.
          runbook: docs/operate/alerts.md#concordatcellunreachable
      - alert: ConcordatCellWithoutShards
        expr: group by (namespace, job, cell) (concordat_cell_info unless on (namespace, job, cell) concordat_shard_info)
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: Cell {{ $labels.cell }} has no shards
          description: Its nodes have joined, but store no groups. A region without shards rejects new groups with NO_QUORUM.
          runbook: docs/operate/alerts.md#concordatcellwithoutshards
      - alert: ConcordatMoveStalled
        expr: |
          concordat_ordering_moving_shards > 0
            unless on (namespace, job, instance) rate(concordat_storage_snapshot_bytes_total{direction="sent"}[5m]) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: A shard is not getting to its new cell
          description: Node {{ $labels.node_id }} leads it, and has sent no data for 15 minutes. `admin health` shows what the move waits for.
          runbook: docs/operate/alerts.md#concordatmovestalled
      - alert: ConcordatGatewayTooOld
        # Older gateways are harmless until the cluster has a catalogue.
        expr: max by (namespace, job) (concordat_ordering_older_gateways and on (namespace, job, node_id) concordat_cell_info) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: Gateways are too old for a cluster with regions
          description: The nodes refuse {{ $value }} gateways, and name them in their logs. Upgrade these gateways.
          runbook: docs/operate/alerts.md#concordatgatewaytooold
  # Only sites (gateways with --away-days) export concordat_gateway_line_up. For them a missing quorum and open branches are normal.
  - name: concordat-gateway
    rules:
      - record: concordat:gateways:silent
        # A Prometheus that scrapes nodes is not at a disconnected site, and cannot tell its silence from a cut uplink, unless the nodes
        # are in the same release. In the job `concordat`, a gateway that has never answered is taken for an ordinary one if there are nodes.
        expr: |
          group by (namespace, job) (present_over_time(concordat_gateway_groups[1d]) or concordat:gateways:up or concordat:expected{job=~".*-gateways"})
            unless on (namespace, job) concordat_gateway_groups
            unless (concordat:sites and on () concordat:nodes:known
              unless on (namespace, job) label_replace(concordat:nodes:known{job=~".+-nodes"}, "job", "$1-gateways", "job", "(.+)-nodes"))
            or (group by (namespace, job) ((present_over_time(concordat_gateway_followed_groups[1d])
                  or (concordat:gateways:up{job="concordat"} and on (namespace) concordat:nodes:known))
                unless on (namespace, job, pod) concordat:gateways:autonomous)
              unless on (namespace, job) concordat:gateways:ordinary)
      - alert: ConcordatGatewaysSilent
        expr: concordat:gateways:silent
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: No gateway of {{ $labels.job }} reports metrics
          description: The gateways are down, hung or not being scraped. Their clients can neither send nor read.
          runbook: docs/operate/alerts.md#concordatgatewayssilent
      # 1 while a job is out, else 0. Processes in a crash loop answer some scrapes, and each of them resets the timer of the other alerts.
      - record: concordat:jobs:out
        expr: |
          concordat:gateways:silent or (concordat:nodes:silent unless concordat:nodes:dispensable)
            or 0 * group by (namespace, job) (concordat_build_info)
      - alert: ConcordatCrashLoop
        # The outages of a fast loop can fall between the scrapes, so its starts are counted too.
        expr: |
          (changes(concordat:jobs:out[30m]) > 4 and avg_over_time(concordat:jobs:out[30m]) > 0.1)
            or (min by (namespace, job) (changes(process_start_time_seconds[30m])
              and on (namespace, job, pod) present_over_time(concordat_build_info[30m])) > 10
              unless last_over_time(concordat:nodes:share[30m]) < 0.5)
        labels: { severity: critical }
        annotations:
          summary: The gateways or the nodes of {{ $labels.job }} do not stay up
          description: All of them keep going down. Read the logs of their previous runs.
          runbook: docs/operate/alerts.md#concordatcrashloop
      - alert: ConcordatProcessRestarting
        expr: |
          group by (namespace, job, pod) (changes(process_start_time_seconds[30m]) > 3
            and on (namespace, job, pod) present_over_time(concordat_build_info[30m]))
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.pod }} keeps restarting"
          description: It has started more than three times in 30 minutes. Read the log of its previous run.
          runbook: docs/operate/alerts.md#concordatprocessrestarting
      - alert: ConcordatGatewaysNotReady
        # As in the chart's probe, a gateway needs no leaders to be ready. An older one without the metric counts as ready.
        expr: |
          max by (namespace, job) ((min by (namespace, job, pod) (concordat_ready{component!="leaders"})
            and on (namespace, job, pod) concordat_gateway_groups) or group by (namespace, job, pod) (concordat_gateway_groups)) == 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: No gateway of {{ $labels.job }} is ready
          description: The gateways run, but load balancers send them no clients. Their /readyz gives the reason.
          runbook: docs/operate/alerts.md#concordatgatewaysnotready
      - alert: ConcordatGatewayDown
        expr: |
          up == 0 and on (namespace, job, pod) (present_over_time(concordat_gateway_groups[1d]) or concordat:gateways:up)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Gateway {{ $labels.pod }} does not respond
          description: The process is down or hung. Clients that cannot change to another gateway are not served.
          runbook: docs/operate/alerts.md#concordatgatewaydown
      - record: concordat:gateways:serving
        expr: group by (namespace, job, pod) (rate(concordat_gateway_calls_total[5m]) > 0 or concordat_gateway_subscriptions > 0)
      # A gateway is covered if it serves a client, or another gateway of its job and kind does. Anybody can fail a handshake or send a bad
      # token, so that pages only for a gateway that is not covered.
      - record: concordat:gateways:covered
        expr: |
          group by (namespace, job, pod) (concordat:gateways:serving
            or (concordat:gateways:autonomous and on (namespace, job) (concordat:gateways:serving and concordat:gateways:autonomous))
            or (concordat:gateways:ordinary and on (namespace, job) (concordat:gateways:serving unless concordat:gateways:autonomous)))
      - record: concordat:gateways:failed_handshakes:rate5m
        expr: |
          sum by (namespace, job, pod) (rate(concordat_tls_handshakes_total{result=~"refused|timeout"}[5m]))
            and on (namespace, job, pod) concordat_gateway_groups
      - alert: ConcordatClientsCannotConnect
        expr: |
          sum by (namespace, job) (concordat:gateways:failed_handshakes:rate5m unless concordat:gateways:covered) > 0.05
            or group by (namespace, job) (rate(concordat_tls_handshakes_total{result="shed"}[5m]) > 0
              and on (namespace, job, pod) concordat_gateway_groups unless on (namespace, job, pod) concordat:gateways:covered)
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: Clients cannot connect to the gateways of {{ $labels.job }}
          description: TLS handshakes fail, and no client is served. Check the certificates and the limit on open files.
          runbook: docs/operate/alerts.md#concordatclientscannotconnect
      - alert: ConcordatHandshakesFail
        expr: |
          concordat:gateways:failed_handshakes:rate5m > 0.05
            > sum by (namespace, job, pod) (rate(concordat_tls_handshakes_total{result="done"}[5m]))
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Most TLS handshakes with gateway {{ $labels.pod }} fail
          description: Either clients and the gateway do not accept each other's certificates, or somebody scans the port.
          runbook: docs/operate/alerts.md#concordathandshakesfail
      - alert: ConcordatAllClientsRefused
        expr: |
          sum by (namespace, job, pod) (rate(concordat_gateway_access_refusals_total{why=~"unauthenticated|revocations_unknown"}[5m])) > 0.1
            unless concordat:gateways:covered
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: Gateway {{ $labels.pod }} refuses every client
          description: No call is authenticated, and no client is connected. Check the token keys first.
          runbook: docs/operate/alerts.md#concordatallclientsrefused
      - alert: ConcordatManyCallsRefused
        expr: |
          (sum by (namespace, job, pod) (rate(concordat_gateway_access_refusals_total{why=~"unauthenticated|revocations_unknown"}[5m])) > 0.1)
            > sum by (namespace, job, pod) (rate(concordat_gateway_calls_total[5m]))
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Gateway {{ $labels.pod }} cannot authenticate most calls
          description: Either new tokens are refused while older ones still work, or somebody keeps calling without a valid token.
          runbook: docs/operate/alerts.md#concordatmanycallsrefused
      # Only the shards of the gateway's own region. Shard 0, the directory, is in the region of main/1.
      - record: concordat:gateways:own_shard_mode
        expr: |
          concordat_gateway_shard_mode unless on (namespace, job, instance, pod) concordat_gateway_line_up
            unless on (namespace, job, instance, pod, shard) concordat_gateway_shard_info{own="false"}
            unless (concordat_gateway_shard_mode{shard="0"} and on (namespace, job, instance, pod) concordat_gateway_shard_info{cell="main/1",own="false"})
      - alert: ConcordatQuorumFlapping
        expr: |
          sum by (namespace, job, pod, shard) (increase(concordat_gateway_mode_changes_total{mode="unavailable"}[30m])) > 5.5
            and on (namespace, job, pod, shard) concordat:gateways:own_shard_mode
        labels: { severity: critical }
        annotations:
          summary: Gateway {{ $labels.pod }} keeps losing the quorum of shard {{ $labels.shard }}
          description: Each outage is too short for the other alerts, but submissions wait or fail. Look for nodes that restart, and for packet loss.
          runbook: docs/operate/alerts.md#concordatquorumflapping
      - alert: ConcordatGatewayUnavailable
        expr: concordat:gateways:own_shard_mode == 3
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Gateway {{ $labels.pod }} cannot reach a quorum of shard {{ $labels.shard }}
          description: The gateway rejects submissions to groups that cannot fork with NO_QUORUM.
          runbook: docs/operate/alerts.md#concordatgatewayunavailable
      - alert: ConcordatGatewayRegionUnreachable
        expr: |
          count by (namespace, job, cell) (group by (namespace, job, instance, pod, cell) (
            concordat_gateway_shard_info{own="false"} and on (namespace, job, instance, pod, shard) concordat_gateway_shard_mode == 3
              unless on (namespace, job, instance, pod) concordat_gateway_line_up
              unless on (namespace, job, instance, pod, cell) concordat_gateway_cell_needs_restart == 1
          ))
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Gateways cannot reach cell {{ $labels.cell }} of another region
          description: "{{ $value }} gateways cannot order or read the groups of that cell. Groups of other cells are not affected."
          runbook: docs/operate/alerts.md#concordatgatewayregionunreachable
      - alert: ConcordatGatewayNeedsRestart
        expr: concordat_gateway_cell_needs_restart == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: Gateway {{ $labels.pod }} must be restarted to use the restored cell {{ $labels.cell }}
          description: Its copies may be ahead of the restored logs, so it serves none of that cell's groups until it restarts.
          runbook: docs/operate/alerts.md#concordatgatewayneedsrestart
      - alert: ConcordatLogMismatch
        expr: increase(concordat_gateway_log_mismatches_total[10m]) > 0
        labels: { severity: critical }
        annotations:
          summary: Gateway {{ $labels.pod }} received a log that failed hash chain verification
          description: A node is corrupt or malicious. Clients were not affected. Find the node in the gateway's log and remove it.
          runbook: docs/operate/alerts.md#concordatlogmismatch
      - alert: ConcordatForkedMode
        expr: sum by (namespace, job) (concordat_gateway_groups{mode="forked"} unless on (namespace, job, instance, pod) concordat_gateway_line_up) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: DeMLS groups are running without a quorum
          description: Gateways are serving {{ $value }} groups on branches. New entries are provisional until the partition heals.
          runbook: docs/operate/alerts.md#concordatforkedmode
      - alert: ConcordatReconciliationStuck
        # A cell can be away for long while the others work. Groups that wait for a quorum are then subtracted, and the rest still count.
        expr: |
          (
            concordat_gateway_open_branches > 0 and on (namespace, job, instance, pod) max by (namespace, job, instance, pod) (concordat_gateway_shard_mode) == 1
            or
            concordat_gateway_open_branches - on (namespace, job, instance, pod) group_left () (
              sum by (namespace, job, instance, pod) (concordat_gateway_groups{mode=~"suspect|forked"})
                or 0 * group by (namespace, job, instance, pod) (concordat_gateway_open_branches)
            ) > 0 and on (namespace, job, instance, pod) (concordat_gateway_shard_info and on (namespace, job, instance, pod, shard) concordat_gateway_shard_mode == 1)
          ) unless on (namespace, job, instance, pod) concordat_gateway_line_up
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Gateway {{ $labels.pod }} has branches that are not recorded in the log
          description: The gateway reaches a quorum, but the branches of {{ $value }} groups have not been reconciled for 15 minutes.
          runbook: docs/operate/alerts.md#concordatreconciliationstuck
      - alert: ConcordatGatewayDiskFilling
        expr: predict_linear(concordat_gateway_disk_free_bytes[1h], 24 * 3600) < 67108864
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: The disk of gateway {{ $labels.pod }} will be full within a day
          description: With less than 64 MiB free a gateway is not ready. Enlarge the volume.
          runbook: docs/operate/alerts.md#concordatgatewaydiskfilling
      - alert: ConcordatGatewayDiskFull
        expr: concordat_gateway_storage_usable == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The disk of gateway {{ $labels.pod }} is full or failing
          description: The gateway is not ready, and cannot serve DeMLS and DiMLS groups once writes fail.
          runbook: docs/operate/alerts.md#concordatgatewaydiskfull
      - alert: ConcordatAttachmentStoreFull
        expr: >-
          concordat_gateway_attachment_stored_bytes / concordat_gateway_attachment_limit_bytes > 0.9
          or sum without (result) (increase(concordat_gateway_attachment_requests_total{result="STORE_FULL"}[30m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The attachment store of gateway {{ $labels.pod }} is full or nearly full
          description: A full store refuses uploads. Messages are not affected.
          runbook: docs/operate/alerts.md#concordatattachmentstorefull
      - alert: ConcordatAttachmentStoreFailing
        # At a quiet gateway, one reader of a damaged file could make this page.
        expr: |
          sum by (namespace, job, pod) (rate(concordat_gateway_attachment_requests_total{result="STORE_UNAVAILABLE"}[5m]))
            > sum by (namespace, job, pod) (rate(concordat_gateway_attachment_requests_total{result="OK"}[5m]))
            unless on (namespace, job, pod) concordat_gateway_line_up == 0
          or min by (namespace, job, pod) (concordat_gateway_attachment_store_usable) == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The attachment store of gateway {{ $labels.pod }} is failing
          description: Most uploads and downloads fail. Posts with files fail, and can be retried. Other messages are sent.
          runbook: docs/operate/alerts.md#concordatattachmentstorefailing
      - alert: ConcordatPushesFail
        # Clients choose their endpoints, so one of them could make this page.
        expr: |
          sum by (namespace, job, pod) (rate(concordat_gateway_wakeups_total{outcome!~"posted|gone"}[10m]))
            > sum by (namespace, job, pod) (rate(concordat_gateway_wakeups_total{outcome="posted"}[10m]))
            unless on (namespace, job, pod) concordat_gateway_line_up == 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Most push notifications of gateway {{ $labels.pod }} fail
          description: Closed apps are not woken. No messages are lost.
          runbook: docs/operate/alerts.md#concordatpushesfail
      - alert: ConcordatForeignNode
        expr: concordat_gateway_foreign_nodes > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: Gateway {{ $labels.pod }} reaches nodes of another cluster
          description: The gateway ignores these nodes. Stop the old cluster's nodes, or move the gateway to the restored cluster.
          runbook: docs/operate/alerts.md#concordatforeignnode
      - alert: ConcordatGatewayCloned
        expr: concordat_gateway_id_shared == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Gateway {{ $labels.pod }} has the same id as another gateway
          description: A data directory was copied. Branches of DeMLS groups can be lost until the clone restarts with an empty data directory.
          runbook: docs/operate/alerts.md#concordatgatewaycloned
  - name: concordat-site
    rules:
      - alert: ConcordatSiteLeaseEnding
        expr: concordat_gateway_lease_remaining_seconds < concordat_gateway_lease_seconds / 4
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Less than a quarter of the lease of {{ $labels.pod }} is left
          description: Restore the uplink. After the lease expires, messages in the backlog are delivered only when their authors resend them.
          runbook: docs/operate/alerts.md#concordatsiteleaseending
      - alert: ConcordatSiteBacklogOld
        expr: concordat_gateway_backlog_age_seconds > concordat_gateway_lease_seconds * 0.75
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The backlog of {{ $labels.pod }} is older than three quarters of its lease
          description: The oldest messages exist only on this site's disks. The uplink has not been up for long enough to send them.
          runbook: docs/operate/alerts.md#concordatsitebacklogold
      - alert: ConcordatSiteBacklogStuck
        expr: |
          concordat_gateway_backlog_age_seconds > 3600
            and avg_over_time(concordat_gateway_line_up[1h]) > 0.5
            and concordat_gateway_backlog_bytes >= concordat_gateway_backlog_bytes offset 1h
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The backlog of {{ $labels.pod }} is not shrinking
          description: The uplink was up for most of the last hour. Either the site writes more than it can carry, or the cluster is not accepting the reports.
          runbook: docs/operate/alerts.md#concordatsitebacklogstuck
      - alert: ConcordatSiteCellUnreachable
        expr: concordat_gateway_cell_reachable == 0 and on (namespace, job, instance, pod) concordat_gateway_line_up == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.pod }} does not reach cell {{ $labels.cell }}, although its uplink is up"
          description: The backlog of that cell's groups waits, and the site's lease there is running down.
          runbook: docs/operate/alerts.md#concordatsitecellunreachable
      - alert: ConcordatSiteDiskLow
        expr: concordat_gateway_disk_free_bytes < 536870912 and concordat_gateway_line_up
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The disk of {{ $labels.pod }} has less than 512 MiB free
          description: At 256 MiB a site rejects new messages. Messages that it has already accepted are kept.
          runbook: docs/operate/alerts.md#concordatsitedisklow
      - alert: ConcordatCertificateEndsWithinLease
        # Compare with the remaining lease, because both count down together while the site is offline.
        expr: concordat_tls_certificate_expiry_timestamp_seconds - time() < ignoring (use) group_left concordat_gateway_lease_remaining_seconds
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: The {{ $labels.use }} certificate of {{ $labels.pod }} expires before its lease
          description: Renew it before the site goes offline. With an expired certificate, the gateway can neither serve clients nor deliver its backlog.
          runbook: docs/operate/alerts.md#concordatcertificateendswithinlease
  - name: concordat-tls
    rules:
      - alert: ConcordatCertificateExpiring
        expr: (concordat_tls_certificate_expiry_timestamp_seconds - time()) / 86400 < 7
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: The certificate of {{ $labels.pod }} expires within a week
          description: It should have been renewed by now. Once it expires, peers and clients cannot connect to the process.
          runbook: docs/operate/alerts.md#concordatcertificateexpiring
      - alert: ConcordatCertificateExpiryImminent
        expr: concordat_tls_certificate_expiry_timestamp_seconds - time() < 6 * 3600
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The {{ $labels.use }} certificate of {{ $labels.pod }} {{ if gt $value 0.0 }}expires within six hours{{ else }}has expired{{ end }}
          description: Renew it now. Nobody can connect to a process whose certificate has expired.
          runbook: docs/operate/alerts.md#concordatcertificateexpiryimminent
      - alert: ConcordatConnectionsShed
        expr: sum by (namespace, job, pod) (rate(concordat_tls_handshakes_total{result="shed"}[5m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.pod }} closes new connections"
          description: The process is near its limit on open files. Connections that are already open keep working.
          runbook: docs/operate/alerts.md#concordatconnectionsshed
      - alert: ConcordatCertificateRefused
        expr: increase(concordat_tls_reloads_total{result="refused"}[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.pod }} rejected its new certificate, key or CA"
          description: The process keeps using the old files until they expire.
          runbook: docs/operate/alerts.md#concordatcertificaterefused
