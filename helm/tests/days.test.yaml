# promtool test rules: what takes more than a day, evaluated less often to save time.
rule_files: [../concordat/alerts/concordat.yaml]
evaluation_interval: 5m
group_eval_order: [concordat-targets, concordat-ordering, concordat-gateway, concordat-site, concordat-tls]
tests:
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
              description: Scheduled backups are failing, hanging or not starting. Check the newest backup job.
              runbook: docs/operate/alerts.md#concordatbackupold
      - eval_time: 27h
        alertname: ConcordatBackupMissing
        exp_alerts:
          - exp_labels: { severity: warning, namespace: never }
            exp_annotations:
              summary: The cluster has never been backed up
              description: No node has a record of a backup of this cluster. Schedule backups, or find out why they fail.
              runbook: docs/operate/alerts.md#concordatbackupmissing
  - name: one job has all nodes, and the backups of main do not hide that other cells have none
    interval: 5m
    input_series:
      - { series: 'concordat_cell_info{namespace="n",job="all",node_id="1",cell="main/1"}', values: '1x340' }
      - { series: 'concordat_ordering_last_backup_timestamp_seconds{namespace="n",job="all",node_id="1"}', values: '1+300x340' }
      - { series: 'concordat_cell_info{namespace="n",job="all",node_id="2",cell="eu/1"}', values: '1x340' }
      - { series: 'concordat_ordering_last_backup_timestamp_seconds{namespace="n",job="all",node_id="2"}', values: '1x340' }
      - { series: 'concordat_cell_info{namespace="n",job="all",node_id="3",cell="us/1"}', values: '1x340' }
      - { series: 'concordat_ordering_last_backup_timestamp_seconds{namespace="n",job="all",node_id="3"}', values: '0x340' }
      - { series: 'concordat_cell_info{namespace="n",job="all",node_id="4",cell="main/1"}', values: '1x340' }
      - { series: 'concordat_ordering_last_backup_timestamp_seconds{namespace="n",job="all",node_id="4"}', values: '0x340' }
    alert_rule_test:
      - { eval_time: 25h, alertname: ConcordatBackupOld, exp_alerts: [] }
      - eval_time: 27h
        alertname: ConcordatBackupOld
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n, job: all, cell: eu/1 }
            exp_annotations:
              summary: The newest backup of cell eu/1 is too old
              description: Scheduled backups are failing, hanging or not starting. Check the newest backup job.
              runbook: docs/operate/alerts.md#concordatbackupold
      - eval_time: 27h
        alertname: ConcordatBackupMissing
        exp_alerts:
          - exp_labels: { severity: warning, namespace: n, job: all, cell: us/1 }
            exp_annotations:
              summary: The cell us/1 has never been backed up
              description: No node has a record of a backup of this cluster. Schedule backups, or find out why they fail.
              runbook: docs/operate/alerts.md#concordatbackupmissing
  - name: after a day, dead gateways still page, and a disconnected site and a site of one node still do not
    interval: 5m
    input_series:
      - { series: 'concordat_raft_has_quorum{namespace="n",job="a-nodes",node_id="1",shard="1"}', values: '1x330' }
      - { series: 'concordat_raft_peers_reachable{namespace="n",job="a-nodes",node_id="1"}', values: '4x3 3x330' }
      - { series: 'concordat_raft_peers_away{namespace="n",job="a-nodes",node_id="1"}', values: '0x3 1x330' }
      - { series: 'concordat_build_info{namespace="n",job="a-nodes"}', values: '1x330' }
      - { series: 'concordat_raft_has_quorum{namespace="n",job="c-nodes",node_id="5",shard="1"}', values: '1x3 stale' }
      - { series: 'concordat_raft_peers_reachable{namespace="n",job="c-nodes",node_id="5"}', values: '4x3 stale' }
      - { series: 'concordat_raft_peers_away{namespace="n",job="c-nodes",node_id="5"}', values: '0x3 stale' }
      - { series: 'up{namespace="n",job="c-nodes",pod="5"}', values: '1x3 0x330' }
      - { series: 'concordat_build_info{namespace="n",job="c-nodes"}', values: '1x3 stale' }
      - { series: 'up{namespace="n",job="a-gateways",pod="a"}', values: '1x3 0x330' }
      - { series: 'concordat_gateway_groups{namespace="n",job="a-gateways",pod="a"}', values: '0x3 stale' }
      - { series: 'concordat_build_info{namespace="n",job="a-gateways"}', values: '1x3 stale' }
      - { series: 'up{namespace="n",job="ship-gateways",pod="a"}', values: '1x3 0x330' }
      - { series: 'concordat_gateway_groups{namespace="n",job="ship-gateways",pod="a"}', values: '0x3 stale' }
      - { series: 'concordat_build_info{namespace="n",job="ship-gateways"}', values: '1x3 stale' }
      - { series: 'concordat_gateway_line_up{namespace="n",job="ship-gateways",pod="a"}', values: '1x3 stale' }
    promql_expr_test:
      - expr: group by (alertname, job) (ALERTS{alertstate="firing",alertname=~"Concordat.*"})
        eval_time: 1450m
        exp_samples:
          - { labels: '{alertname="ConcordatGatewaysSilent",job="a-gateways"}', value: 1 }
          - { labels: '{alertname="ConcordatGatewayDown",job="a-gateways"}', value: 1 }
          - { labels: '{alertname="ConcordatGatewayDown",job="ship-gateways"}', value: 1 }
          - { labels: '{alertname="ConcordatSomeNodesSilent",job="c-nodes"}', value: 1 }
          - { labels: '{alertname="ConcordatNodeAway",job="a-nodes"}', value: 1 }
      - expr: group by (alertname, job) (ALERTS{alertstate="firing",alertname=~"Concordat.*"})
        eval_time: 1460m
        exp_samples:
          - { labels: '{alertname="ConcordatGatewaysSilent",job="a-gateways"}', value: 1 }
          - { labels: '{alertname="ConcordatGatewayDown",job="a-gateways"}', value: 1 }
          - { labels: '{alertname="ConcordatGatewayDown",job="ship-gateways"}', value: 1 }
          - { labels: '{alertname="ConcordatSomeNodesSilent",job="c-nodes"}', value: 1 }
          - { labels: '{alertname="ConcordatNodeAway",job="a-nodes"}', value: 1 }
      - expr: group by (alertname, job) (ALERTS{alertstate="firing",alertname=~"Concordat.*"})
        eval_time: 27h
        exp_samples:
          - { labels: '{alertname="ConcordatGatewaysSilent",job="a-gateways"}', value: 1 }
          - { labels: '{alertname="ConcordatGatewayDown",job="a-gateways"}', value: 1 }
          - { labels: '{alertname="ConcordatGatewayDown",job="ship-gateways"}', value: 1 }
          - { labels: '{alertname="ConcordatSomeNodesSilent",job="c-nodes"}', value: 1 }
          - { labels: '{alertname="ConcordatNodeAway",job="a-nodes"}', value: 1 }
  - name: after a day, the Prometheus of a site of one node still only warns
    interval: 5m
    input_series:
      - { series: 'concordat_raft_has_quorum{namespace="n",job="concordat-nodes",node_id="5",shard="1"}', values: '1x3 stale' }
      - { series: 'concordat_raft_peers_reachable{namespace="n",job="concordat-nodes",node_id="5"}', values: '4x3 stale' }
      - { series: 'concordat_raft_peers_away{namespace="n",job="concordat-nodes",node_id="5"}', values: '0x3 stale' }
      - { series: 'up{namespace="n",job="concordat-nodes",pod="5"}', values: '1x3 0x330' }
      - { series: 'concordat_build_info{namespace="n",job="concordat-nodes"}', values: '1x3 stale' }
    promql_expr_test:
      - expr: group by (alertname, job) (ALERTS{alertstate="firing",alertname=~"Concordat.*"})
        eval_time: 27h
        exp_samples:
          - { labels: '{alertname="ConcordatSomeNodesSilent",job="concordat-nodes"}', value: 1 }
  - name: after a day, a dead mesh gateway still needs no nodes
    interval: 5m
    input_series:
      - { series: 'up{namespace="n",job="concordat-gateways",pod="a"}', values: '1x3 0x330' }
      - { series: 'concordat_gateway_groups{namespace="n",job="concordat-gateways",pod="a"}', values: '0x3 stale' }
      - { series: 'concordat_gateway_mesh_stored_bytes{namespace="n",job="concordat-gateways",pod="a"}', values: '0x3 stale' }
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{severity="critical"})
        eval_time: 27h
        exp_samples: [{ labels: '{alertname="ConcordatGatewaysSilent"}', value: 1 }]
  - name: refused handshakes page until a client is served, also after a day
    interval: 1m
    input_series:
      - { series: 'concordat_gateway_groups{namespace="n",job="g",pod="a"}', values: '0x1620' }
      - { series: 'concordat_tls_handshakes_total{namespace="n",job="g",pod="a",result="done"}', values: '9x1620' }
      - { series: 'concordat_tls_handshakes_total{namespace="n",job="g",pod="a",result="refused"}', values: '0x120 60+60x1500' }
      - { series: 'concordat_gateway_calls_total{namespace="n",job="g",pod="a"}', values: '0x1600 1+1x20' }
    promql_expr_test:
      - expr: group by (alertname, job) (ALERTS{alertstate="firing",alertname=~".*CannotConnect"})
        eval_time: 26h
        exp_samples:
          - { labels: '{alertname="ConcordatClientsCannotConnect",job="g"}', value: 1 }
      - expr: group by (alertname, job) (ALERTS{alertstate="firing",alertname=~".*CannotConnect"})
        eval_time: 27h
        exp_samples: []
