# Prometheus alerts for Quorate (docs/monitoring.md). Add this file to `rule_files`. It expects one job per cluster, named `quorate`
# or `quorate:NAME`, and at least three days of metrics. The Helm chart builds its PrometheusRule from this file.
groups:
  - name: quorate
    rules:
      # Other programs have the metrics of the first five rules too, so these rules select the job by its name.
      # This rule needs no living member. Replicas and learners that are up don't count toward the majority. The second clause keeps
      # those that are down, and removed members, from counting against it.
      - alert: QuorateMajorityDown
        expr: >-
          2 * sum by (namespace, job) (up{job=~"quorate(:.+)?"} unless on (namespace, job, instance) quorate_is_voter{job=~"quorate(:.+)?"} == 0)
          <= count by (namespace, job) (up{job=~"quorate(:.+)?"} unless on (namespace, job, instance) quorate_is_voter{job=~"quorate(:.+)?"} == 0)
          unless
          2 * sum by (namespace, job) (up{job=~"quorate(:.+)?"} unless on (namespace, job, instance) quorate_is_voter{job=~"quorate(:.+)?"} == 0)
          > max by (namespace, job) (quorate_voters{job=~"quorate(:.+)?"})
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: No majority of the members of {{ $labels.job }} is responding. Check their machines and their logs.
      # A job has fewer targets than it had within the last hour, as when pods are deleted or can't be scheduled. The second clause
      # excuses targets that no member lists anymore. If none is left to ask, a removal on purpose looks the same, so the hour is a limit.
      - alert: QuorateTargetsGone
        expr: >-
          max_over_time((count by (namespace, job) (up{job=~"quorate(:.+)?"}))[1h:1m])
          unless count by (namespace, job) (up{job=~"quorate(:.+)?"})
          >= max_over_time((count by (namespace, job) (up{job=~"quorate(:.+)?"}))[1h:1m])
          unless count by (namespace, job) (up{job=~"quorate(:.+)?"})
          >= max by (namespace, job) (count by (namespace, job, instance) (etcd_network_known_peers{job=~"quorate(:.+)?"}))
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Members of {{ $labels.job }} have disappeared from Prometheus's targets. Check that they still exist.
      # The second clause keeps reporting a cluster without any target for a day.
      - alert: QuorateMembersDown
        expr: >-
          count by (namespace, job) (up{job=~"quorate(:.+)?"} == 0) > 0
          or (count by (namespace, job) (max_over_time(up{job=~"quorate(:.+)?"}[1d])) unless count by (namespace, job) (up{job=~"quorate(:.+)?"}))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A member of {{ $labels.job }} is not responding.
      - alert: QuorateNoLeader
        expr: etcd_server_has_leader{job=~"quorate(:.+)?"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            A member of {{ $labels.job }} has no leader and cannot accept writes. Check that a majority of members is up and
            reachable.
      - alert: QuorateQuotaNearlyFull
        expr: etcd_mvcc_db_total_size_in_bytes{job=~"quorate(:.+)?"} / etcd_server_quota_backend_bytes > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has used 90% of its storage quota. At 100% it rejects writes."
      # The archive's findings are left out, because the archive has its own alerts.
      - alert: QuorateUnavailable
        expr: max by (namespace, job, kind) (quorate_finding{kind!~"archive-.*"}) == 3
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A member of {{ $labels.job }} has a critical finding: {{ $labels.kind }}. Run `quorate doctor`."
      - alert: QuorateDegraded
        expr: max by (namespace, job, kind) (quorate_finding{kind!~"archive-.*"}) == 2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has lost redundancy: {{ $labels.kind }}. Run `quorate doctor`."
      # A member that is cut off reports no tolerance at all, so the highest value counts.
      - alert: QuorateNoSpare
        expr: >-
          max by (namespace, job) (quorate_tolerated_failures_in_turn{job=~"quorate(:.+)?"})
          and on (namespace, job) quorate_finding{kind="no-spare"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: >-
            No replica of {{ $labels.job }} is ready to take a vote. The cluster can lose {{ $value }} more of its voters, at once or
            one after another. Add a machine.
      - alert: QuorateNeedsAttention
        expr: max by (namespace, job, kind) (quorate_finding{kind!~"archive-.*|no-spare"}) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} needs attention: {{ $labels.kind }}. Run `quorate doctor`."
  # A cluster without an archive (docs/backup.md) has none of these metrics.
  - name: quorate-archive
    rules:
      # A healthy, busy cluster is up to ten seconds and one --archive-interval behind. `quorate doctor` has the same limit.
      - alert: QuorateArchiveBehind
        expr: >-
          max by (namespace, job) (quorate_archive_behind_seconds) > 60
          unless max by (namespace, job) (quorate_archive_behind_seconds)
          <= 2 * max by (namespace, job) (quorate_archive_interval_seconds)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: >-
            The archive of {{ $labels.job }} is {{ $value | humanizeDuration }} behind. Check the leader's log, and that every
            member has --archive.
      # Members retry within seconds, so this ignores short outages.
      - alert: QuorateArchiveUnreachable
        expr: quorate_archive_reachable == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use the archive's bucket or key. Its log has the error."
      - alert: QuorateArchiveProofFailed
        expr: max by (namespace, job) (quorate_archive_proof_failed) == 1
        labels: {severity: critical}
        annotations:
          summary: >-
            The archive of {{ $labels.job }} is damaged. Save a snapshot now, then run `quorate archive verify` for details.
      # The metric is 0 after a restart and on a new timeline, so this looks back two days. The last clause requires that the archive
      # existed two days ago.
      - alert: QuorateArchiveNotProven
        expr: >-
          time() - max by (namespace, job) (max_over_time(quorate_archive_proven_timestamp_seconds[2d])) > 2 * 86400
          and max by (namespace, job) (quorate_archive_proven_timestamp_seconds)
          and max by (namespace, job) (max_over_time(quorate_archive_proven_timestamp_seconds[1h] offset 2d))
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: >-
            No restore from the archive of {{ $labels.job }} has been proven for two days. Check the job that runs
            `quorate archive verify`.
      # Fires for a day after old history disappears early, or all of it does. A young archive has lost nothing, so it stays quiet.
      # Replace 2592000 with your --archive-keep in seconds.
      - alert: QuorateArchiveHistoryLost
        expr: >-
          (
          time() - max by (namespace, job) (quorate_archive_oldest_timestamp_seconds) < 2592000
          or max by (namespace, job) (quorate_archive_oldest_timestamp_seconds) == 0
          )
          and max by (namespace, job) (quorate_archive_oldest_timestamp_seconds)
          != (max by (namespace, job) (max_over_time(quorate_archive_oldest_timestamp_seconds[1h] offset 1d)) > 0)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: >-
            The archive of {{ $labels.job }} has lost history that it should have kept. Check the bucket's lifecycle rules, and
            whether another cluster uses the same URL.
