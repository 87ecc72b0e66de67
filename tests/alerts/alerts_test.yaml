# Unit tests for the alert rules. `scripts/test alerts` runs them with promtool.
rule_files: [../../packaging/chart/files/alerts.yaml]
evaluation_interval: 1m
tests:
  - name: healthy clusters, with and without an archive, raise no alert
    interval: 5m
    input_series:
      - {series: 'up{job="quorate",instance="n1"}', values: 1x620}
      - {series: 'etcd_server_has_leader{job="quorate",instance="n1"}', values: 1x620}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="quorate",instance="n1"}', values: 90x620}
      - {series: 'etcd_server_quota_backend_bytes{job="quorate",instance="n1"}', values: 100x620}
      - {series: 'quorate_finding{job="quorate",instance="n1",kind="member-down"}', values: 0x620}
      - {series: 'quorate_archive_behind_seconds{job="quorate:b",instance="n1"}', values: 11x620}
      - {series: 'quorate_archive_reachable{job="quorate:b",instance="n1"}', values: 1x620}
      - {series: 'quorate_archive_proof_failed{job="quorate:b",instance="n1"}', values: 0x620}
      # One proof after a day, and then a restart, which resets the metric.
      - {series: 'quorate_archive_proven_timestamp_seconds{job="quorate:b",instance="n1"}', values: 0x287 86400x100 0x231}
      - {series: 'quorate_archive_oldest_timestamp_seconds{job="quorate:b",instance="n1"}', values: 0 60x619}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS[3d])', eval_time: 51h}

  - name: other programs raise no alert
    interval: 1m
    input_series:
      - {series: 'up{job="node",instance="n1"}', values: 0x20}
      - {series: 'up{job="quorate-hosts",instance="n1"}', values: 0x20}
      - {series: 'up{job="etcd",instance="e1"}', values: 1 stale}
      - {series: 'etcd_server_has_leader{job="etcd",instance="e1"}', values: 0x20}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="etcd",instance="e1"}', values: 99x20}
      - {series: 'etcd_server_quota_backend_bytes{job="etcd",instance="e1"}', values: 100x20}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS[1h])', eval_time: 20m}

  - name: members are down, in one of two clusters
    interval: 1m
    input_series:
      - {series: 'up{job="quorate",instance="n1"}', values: 1x10}
      - {series: 'up{job="quorate:b",instance="n1"}', values: 0x5 1x4}
      - {series: 'up{job="quorate:b",instance="n2"}', values: 0x5 1x4}
    alert_rule_test:
      - {eval_time: 4m, alertname: QuorateMembersDown}
      - eval_time: 5m
        alertname: QuorateMembersDown
        exp_alerts:
          - exp_labels: {job: "quorate:b", severity: warning}
            exp_annotations: {summary: "A member of quorate:b is not responding."}
      - {eval_time: 6m, alertname: QuorateMembersDown}

  # Prometheus also reports a member as down if it answers with 503, because it has lost its data and waits.
  - name: a lost majority is critical, without any metric from a member
    interval: 1m
    input_series:
      - {series: 'up{job="quorate",instance="n1"}', values: 1 0x9 1}
      - {series: 'up{job="quorate",instance="n2"}', values: 1 0x9 1}
      - {series: 'up{job="quorate",instance="n3"}', values: 1 0x9 1}
      - {series: 'up{job="quorate:sole",instance="n1"}', values: 1 0x9 1}
      - {series: 'up{job="quorate:half",instance="n1"}', values: 1 0x9 1}
      - {series: 'up{job="quorate:half",instance="n2"}', values: 1 0x9 1}
      - {series: 'up{job="quorate:half",instance="n3"}', values: 1x11}
      - {series: 'up{job="quorate:half",instance="n4"}', values: 1x11}
      - {series: 'quorate_voters{job="quorate:half",instance="n3"}', values: 4x11}
      # These jobs have the same name, but are different clusters.
      - {series: 'up{namespace="a",job="quorate:pods",instance="n1"}', values: 1 0x9 1}
      - {series: 'up{namespace="b",job="quorate:pods",instance="n1"}', values: 1x11}
      - {series: 'up{namespace="b",job="quorate:pods",instance="n2"}', values: 1x11}
    alert_rule_test:
      - {eval_time: 3m, alertname: QuorateMajorityDown}
      - eval_time: 4m
        alertname: QuorateMajorityDown
        exp_alerts:
          - exp_labels: {job: quorate, severity: critical}
            exp_annotations: {summary: "No majority of the members of quorate is responding. Check their machines and their logs."}
          - exp_labels: {job: "quorate:sole", severity: critical}
            exp_annotations: {summary: "No majority of the members of quorate:sole is responding. Check their machines and their logs."}
          - exp_labels: {job: "quorate:half", severity: critical}
            exp_annotations: {summary: "No majority of the members of quorate:half is responding. Check their machines and their logs."}
          - exp_labels: {namespace: a, job: "quorate:pods", severity: critical}
            exp_annotations: {summary: "No majority of the members of quorate:pods is responding. Check their machines and their logs."}
      - {eval_time: 11m, alertname: QuorateMajorityDown}

  - name: nothing is critical while a majority of the voters is up
    interval: 1m
    input_series:
      - {series: 'up{job="quorate",instance="n1"}', values: 1 0x19}
      - {series: 'up{job="quorate",instance="n2"}', values: 1x20}
      - {series: 'up{job="quorate",instance="n3"}', values: 1x20}
      # A restart of a sole member.
      - {series: 'up{job="quorate:sole",instance="n1"}', values: 1 0 0 1x17}
      # The other targets are learners, or members that were removed.
      - {series: 'up{job="quorate:shrunk",instance="n1"}', values: 1x20}
      - {series: 'up{job="quorate:shrunk",instance="n2"}', values: 1 0x19}
      - {series: 'up{job="quorate:shrunk",instance="n3"}', values: 1 0x19}
      - {series: 'quorate_voters{job="quorate:shrunk",instance="n1"}', values: 3 1x19}
      # Only one of three members is scraped.
      - {series: 'up{job="quorate:local",instance="n1"}', values: 1x20}
      - {series: 'quorate_voters{job="quorate:local",instance="n1"}', values: 3x20}
      - {series: 'etcd_network_known_peers{job="quorate:local",instance="n1",Remote="1"}', values: 1x20}
      - {series: 'etcd_network_known_peers{job="quorate:local",instance="n1",Remote="2"}', values: 1x20}
      - {series: 'etcd_network_known_peers{job="quorate:local",instance="n1",Remote="3"}', values: 1x20}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{alertstate="firing",severity="critical"}[1h])', eval_time: 20m}

  - name: replicas count neither toward a majority nor against it
    interval: 1m
    input_series:
      # Two of three voters are down, and two replicas are up.
      - {series: 'up{job="quorate",instance="n1"}', values: 0x10}
      - {series: 'up{job="quorate",instance="n2"}', values: 0x10}
      - {series: 'up{job="quorate",instance="n3"}', values: 1x10}
      - {series: 'up{job="quorate",instance="n4"}', values: 1x10}
      - {series: 'up{job="quorate",instance="n5"}', values: 1x10}
      - {series: 'quorate_voters{job="quorate",instance="n3"}', values: 3x10}
      - {series: 'quorate_is_voter{job="quorate",instance="n3"}', values: 1x10}
      - {series: 'quorate_is_voter{job="quorate",instance="n4"}', values: 0x10}
      - {series: 'quorate_is_voter{job="quorate",instance="n5"}', values: 0x10}
      # Three of five members have died one after another, and both replicas have become voters.
      - {series: 'up{job="quorate:healed",instance="n1"}', values: 0x10}
      - {series: 'up{job="quorate:healed",instance="n2"}', values: 0x10}
      - {series: 'up{job="quorate:healed",instance="n3"}', values: 0x10}
      - {series: 'up{job="quorate:healed",instance="n4"}', values: 1x10}
      - {series: 'up{job="quorate:healed",instance="n5"}', values: 1x10}
      - {series: 'quorate_voters{job="quorate:healed",instance="n4"}', values: 3x10}
      - {series: 'quorate_is_voter{job="quorate:healed",instance="n4"}', values: 1x10}
      - {series: 'quorate_is_voter{job="quorate:healed",instance="n5"}', values: 1x10}
    alert_rule_test:
      - eval_time: 5m
        alertname: QuorateMajorityDown
        exp_alerts:
          - exp_labels: {job: quorate, severity: critical}
            exp_annotations: {summary: "No majority of the members of quorate is responding. Check their machines and their logs."}

  - name: a missing spare raises one alert, which says how many voters can fail
    interval: 1m
    input_series:
      - {series: 'quorate_finding{job="quorate",instance="n1",kind="no-spare"}', values: 1x20}
      - {series: 'quorate_tolerated_failures_in_turn{job="quorate",instance="n1"}', values: 1x20}
      - {series: 'quorate_tolerated_failures_in_turn{job="quorate",instance="n4"}', values: 0x20}
      - {series: 'quorate_finding{job="quorate:b",instance="n1",kind="no-spare"}', values: 0x20}
      - {series: 'quorate_tolerated_failures_in_turn{job="quorate:b",instance="n1"}', values: 1x20}
    alert_rule_test:
      - {eval_time: 14m, alertname: QuorateNoSpare}
      - {eval_time: 15m, alertname: QuorateNeedsAttention}
      - eval_time: 15m
        alertname: QuorateNoSpare
        exp_alerts:
          - exp_labels: {job: quorate, severity: warning}
            exp_annotations:
              summary: >-
                No replica of quorate is ready to take a vote. The cluster can lose 1 more of its voters, at once or one after
                another. Add a machine.

  - name: vanished targets are critical for an hour, and a vanished cluster is a warning for a day
    interval: 1m
    input_series:
      - {series: 'up{job="quorate",instance="n1"}', values: 1x9 stale}
      - {series: 'up{job="quorate",instance="n2"}', values: 1x9 stale}
      - {series: 'up{job="quorate",instance="n3"}', values: 1x9 stale}
      - {series: 'etcd_network_known_peers{job="quorate",instance="n1",Remote="1"}', values: 1x9 stale}
      - {series: 'up{job="quorate:some",instance="n1"}', values: 1x1500}
      - {series: 'up{job="quorate:some",instance="n2"}', values: 1x1500}
      - {series: 'up{job="quorate:some",instance="n3"}', values: 1x9 stale}
      - {series: 'etcd_network_known_peers{job="quorate:some",instance="n1",Remote="1"}', values: 1x1500}
      - {series: 'etcd_network_known_peers{job="quorate:some",instance="n1",Remote="2"}', values: 1x1500}
      - {series: 'etcd_network_known_peers{job="quorate:some",instance="n1",Remote="3"}', values: 1x1500}
      - {series: 'up{job="quorate:fine",instance="n1"}', values: 1x1500}
    alert_rule_test:
      - {eval_time: 14m, alertname: QuorateTargetsGone}
      - eval_time: 15m
        alertname: QuorateTargetsGone
        exp_alerts: &gone
          - exp_labels: {job: quorate, severity: critical}
            exp_annotations: {summary: "Members of quorate have disappeared from Prometheus's targets. Check that they still exist."}
          - exp_labels: {job: "quorate:some", severity: critical}
            exp_annotations: {summary: "Members of quorate:some have disappeared from Prometheus's targets. Check that they still exist."}
      - {eval_time: 65m, alertname: QuorateTargetsGone, exp_alerts: *gone}
      - {eval_time: 71m, alertname: QuorateTargetsGone}
      - eval_time: 23h
        alertname: QuorateMembersDown
        exp_alerts:
          - exp_labels: {job: quorate, severity: warning}
            exp_annotations: {summary: A member of quorate is not responding.}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 25h}

  - name: scaling down and replacing a pod raise no alert
    interval: 1m
    input_series:
      - {series: 'up{job="quorate",instance="n1"}', values: 1x30}
      - {series: 'up{job="quorate",instance="n2"}', values: 1x9 stale}
      - {series: 'up{job="quorate",instance="n3"}', values: 1x9 stale}
      - {series: 'etcd_network_known_peers{job="quorate",instance="n1",Remote="1"}', values: 1x30}
      - {series: 'etcd_network_known_peers{job="quorate",instance="n1",Remote="2"}', values: 1x9 stale}
      - {series: 'etcd_network_known_peers{job="quorate",instance="n1",Remote="3"}', values: 1x9 stale}
      # The new pod has another address.
      - {series: 'up{job="quorate:moved",instance="n1"}', values: 1x9 stale}
      - {series: 'up{job="quorate:moved",instance="n2"}', values: _x12 1x18}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{alertstate="firing"}[1h])', eval_time: 30m}

  - name: an election is silent, but a minute without a leader is not
    interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{job="quorate",instance="n1"}', values: 1 0 1 0 0}
    alert_rule_test:
      - {eval_time: 1m, alertname: QuorateNoLeader}
      - eval_time: 4m
        alertname: QuorateNoLeader
        exp_alerts:
          - exp_labels: {job: quorate, instance: n1, severity: critical}
            exp_annotations:
              summary: A member of quorate has no leader and cannot accept writes. Check that a majority of members is up and reachable.

  - name: the quota is nearly full
    interval: 1m
    input_series:
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="quorate",instance="n1"}', values: 91x10}
      - {series: 'etcd_server_quota_backend_bytes{job="quorate",instance="n1"}', values: 100x10}
    alert_rule_test:
      - {eval_time: 9m, alertname: QuorateQuotaNearlyFull}
      - eval_time: 10m
        alertname: QuorateQuotaNearlyFull
        exp_alerts:
          - exp_labels: {job: quorate, instance: n1, severity: warning}
            exp_annotations: {summary: quorate has used 90% of its storage quota. At 100% it rejects writes.}

  - name: each finding raises one alert, at the worst level that a member reports
    interval: 1m
    input_series:
      - {series: 'quorate_finding{job="quorate",instance="n1",kind="disk-full"}', values: 3x15}
      - {series: 'quorate_finding{job="quorate",instance="n2",kind="disk-full"}', values: 2x15}
      - {series: 'quorate_finding{job="quorate",instance="n1",kind="member-down"}', values: 2x15}
      - {series: 'quorate_finding{job="quorate",instance="n2",kind="member-down"}', values: 2x15}
      - {series: 'quorate_finding{job="quorate",instance="n1",kind="slow-disk"}', values: 1x15}
      # The archive has its own alerts.
      - {series: 'quorate_finding{job="quorate",instance="n1",kind="archive-a"}', values: 1x15}
      - {series: 'quorate_finding{job="quorate",instance="n1",kind="archive-b"}', values: 2x15}
      - {series: 'quorate_finding{job="quorate",instance="n1",kind="archive-c"}', values: 3x15}
    alert_rule_test:
      - {eval_time: 0m, alertname: QuorateUnavailable}
      - eval_time: 1m
        alertname: QuorateUnavailable
        exp_alerts:
          - exp_labels: {job: quorate, kind: disk-full, severity: critical}
            exp_annotations: {summary: "A member of quorate has a critical finding: disk-full. Run `quorate doctor`."}
      - {eval_time: 4m, alertname: QuorateDegraded}
      - eval_time: 5m
        alertname: QuorateDegraded
        exp_alerts:
          - exp_labels: {job: quorate, kind: member-down, severity: warning}
            exp_annotations: {summary: "quorate has lost redundancy: member-down. Run `quorate doctor`."}
      - {eval_time: 14m, alertname: QuorateNeedsAttention}
      - eval_time: 15m
        alertname: QuorateNeedsAttention
        exp_alerts:
          - exp_labels: {job: quorate, kind: slow-disk, severity: warning}
            exp_annotations: {summary: "quorate needs attention: slow-disk. Run `quorate doctor`."}

  # The archive's alerts have never depended on the job's name.
  - name: the archive is behind, unreachable and damaged
    interval: 1m
    input_series:
      - {series: 'quorate_archive_behind_seconds{job="db",instance="n1"}', values: 120x15}
      - {series: 'quorate_archive_reachable{job="db",instance="n1"}', values: 0x15}
      - {series: 'quorate_archive_proof_failed{job="db",instance="n1"}', values: 0 1}
    alert_rule_test:
      - {eval_time: 4m, alertname: QuorateArchiveBehind}
      - eval_time: 5m
        alertname: QuorateArchiveBehind
        exp_alerts:
          - exp_labels: {job: db, severity: critical}
            exp_annotations: {summary: "The archive of db is 2m 0s behind. Check the leader's log, and that every member has --archive."}
      - {eval_time: 14m, alertname: QuorateArchiveUnreachable}
      - eval_time: 15m
        alertname: QuorateArchiveUnreachable
        exp_alerts:
          - exp_labels: {job: db, instance: n1, severity: warning}
            exp_annotations: {summary: "n1 cannot use the archive's bucket or key. Its log has the error."}
      - {eval_time: 0m, alertname: QuorateArchiveProofFailed}
      - eval_time: 1m
        alertname: QuorateArchiveProofFailed
        exp_alerts:
          - exp_labels: {job: db, severity: critical}
            exp_annotations: {summary: "The archive of db is damaged. Save a snapshot now, then run `quorate archive verify` for details."}

  - name: the archive is only behind after two of its intervals
    interval: 1m
    input_series:
      - {series: 'quorate_archive_behind_seconds{job="slow",instance="n1"}', values: 310x9 660x9}
      - {series: 'quorate_archive_interval_seconds{job="slow",instance="n1"}', values: 300x19}
    alert_rule_test:
      - {eval_time: 14m, alertname: QuorateArchiveBehind}
      - eval_time: 15m
        alertname: QuorateArchiveBehind
        exp_alerts:
          - exp_labels: {job: slow, severity: critical}
            exp_annotations:
              summary: "The archive of slow is 11m 0s behind. Check the leader's log, and that every member has --archive."

  - name: no restore has been proven for two days
    interval: 5m
    input_series:
      - {series: 'quorate_archive_proven_timestamp_seconds{job="db",instance="n1"}', values: 0x600}
      # This archive is only a day old.
      - {series: 'quorate_archive_proven_timestamp_seconds{job="young",instance="n1"}', values: _x300 0x300}
    alert_rule_test:
      - {eval_time: 49h, alertname: QuorateArchiveNotProven}
      - eval_time: 50h
        alertname: QuorateArchiveNotProven
        exp_alerts:
          - exp_labels: {job: db, severity: warning}
            exp_annotations:
              summary: No restore from the archive of db has been proven for two days. Check the job that runs `quorate archive verify`.

  - name: some or all history disappears after 25 hours
    interval: 5m
    input_series:
      - {series: 'quorate_archive_oldest_timestamp_seconds{job="some",instance="n1"}', values: 60x299 80000x320}
      - {series: 'quorate_archive_oldest_timestamp_seconds{job="all",instance="n1"}', values: 60x299 0x320}
    alert_rule_test:
      - {eval_time: 25h14m, alertname: QuorateArchiveHistoryLost}
      - eval_time: 25h15m
        alertname: QuorateArchiveHistoryLost
        exp_alerts:
          - exp_labels: {job: some, severity: warning}
            exp_annotations:
              summary: >-
                The archive of some has lost history that it should have kept. Check the bucket's lifecycle rules, and whether another
                cluster uses the same URL.
          - exp_labels: {job: all, severity: warning}
            exp_annotations:
              summary: >-
                The archive of all has lost history that it should have kept. Check the bucket's lifecycle rules, and whether another
                cluster uses the same URL.
      - {eval_time: 51h, alertname: QuorateArchiveHistoryLost}
