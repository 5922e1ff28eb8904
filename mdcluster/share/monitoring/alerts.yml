# Prometheus alert rules. Use one scrape job per cluster, with a name that starts with "mdcluster".
groups:
  - name: mdcluster
    rules:
      - alert: MdclusterDaemonDown
        expr: up{job=~"mdcluster.*"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "mdclusterd on {{ $labels.instance }} cannot be scraped; see systemctl status mdclusterd"
      - alert: MdclusterWritesSuspended
        expr: mdcluster_io_lease_seconds == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.node }} has no I/O lease; see mdcadm --why"
      - alert: MdclusterReadsBlocked
        expr: mdcluster_waiting_seconds{cause="lease"} > 60 unless on (job, instance, node) mdcluster_io_lease_seconds
        labels: {severity: critical}
        annotations:
          summary: "Reads fail on spectator {{ $labels.node }}; see mdcadm --why"
      - alert: MdclusterNoWriter
        expr: max by (job) (mdcluster_has_writer) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The cluster has no writer; see mdcadm --why"
      - alert: MdclusterFencingStuck
        expr: max by (job) (mdcluster_waiting_seconds{cause="fencing"}) > 120
        labels: {severity: critical}
        annotations:
          summary: "A silent node has not been fenced; see mdcadm --why"
      - alert: MdclusterForecastAtRisk
        expr: max by (job) (mdcluster_forecast_state{state="at_risk"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The next failure would do more harm than the set-up promises; see mdcadm --what-if"
      - alert: MdclusterMemberFailed
        expr: max by (job, array, member) (mdcluster_member_state{state="faulty"}) == 1
        labels: {severity: critical}
        annotations:
          summary: "Member {{ $labels.member }} of {{ $labels.array }} has failed; see mdcadm --detail"
      - alert: MdclusterRangeStuck
        expr: mdcluster_array_suspended_seconds > 60
        labels: {severity: critical}
        annotations:
          summary: "Writes to part of {{ $labels.array }} are blocked on {{ $labels.node }}; see mdcadm --why"
      - alert: MdclusterArrayBlocked
        expr: mdcluster_array_health == 2
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "I/O to {{ $labels.array }} waits or fails on {{ $labels.node }}; see mdcadm --why"
      - alert: MdclusterArrayDegraded
        expr: max by (job, array) (mdcluster_array_degraded) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.array }} is degraded; see mdcadm --detail"
      - alert: MdclusterDataUnreadable
        expr: max by (job, array) (mdcluster_array_problem{cause="unreadable"}) == 1
        labels: {severity: critical}
        annotations:
          summary: "No member of {{ $labels.array }} can supply some sectors; see mdcadm --detail"
      - alert: MdclusterArrayUnhealthy
        expr: >-
          max by (job, array) (mdcluster_array_health == 1)
          unless max by (job, array) (mdcluster_array_degraded) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.array }} is not healthy; see mdcadm --why"
      - alert: MdclusterUnhealthy
        expr: max by (job) (mdcluster_health) > max by (job) (mdcluster_array_health or mdcluster_health * 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The cluster has a problem that no array shows; see mdcadm --cluster --test"
      - alert: MdclusterMemberSlow
        expr: max by (job) (mdcluster_waiting_seconds{cause="slow"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A member or a path to it is slow; see mdcadm --why"
      - alert: MdclusterLinkDown
        expr: min by (job, peer, link) (mdcluster_link_up) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Link {{ $labels.link }} to {{ $labels.peer }} is down; see mdcadm --cluster"
      - alert: MdclusterWitnessUnhealthy
        expr: mdcluster_witness_healthy == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }} reports a problem with the witness; see mdcadm --cluster"
      - alert: MdclusterNodeFenced
        expr: max by (job) (increase(mdcluster_fences_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "A node was fenced; see mdcadm --history"
      - alert: MdclusterFrequentElections
        expr: max by (job) (increase(mdcluster_elections_total[15m])) > 4
        labels: {severity: warning}
        annotations:
          summary: "The writer keeps changing; check the network and the load of the hosts"
      - alert: MdclusterSlowJournal
        expr: rate(mdcluster_journal_fsync_seconds_sum[5m]) / rate(mdcluster_journal_fsync_seconds_count[5m]) > 0.25
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The state directory of {{ $labels.node }} is slow; reduce its load or move it"
      - alert: MdclusterConnectionsRefused
        expr: rate(mdcluster_refusals_total[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }} keeps refusing connections ({{ $labels.reason }}); see mdcadm --cluster"
      - alert: MdclusterMismatches
        expr: max by (job, array) (mdcluster_array_last_check_mismatch_bytes{kind="check"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "The members of {{ $labels.array }} differ; see mdcadm --detail"
      - alert: MdclusterCheckOverdue
        expr: >-
          time() - max by (job, array) (
            mdcluster_array_last_check_timestamp_seconds or mdcluster_array_created_timestamp_seconds
          ) > 45 * 86400
          and on (job, array) mdcluster_array_running_nodes > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.array }} has not been checked for 45 days; see systemctl status mdcluster-check.timer"
      - alert: MdclusterFailoverDown
        expr: max by (job, array) (mdcluster_failover_down) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The services of {{ $labels.array }} run on no node; see mdcadm --why"
      - alert: MdclusterGuestDown
        expr: max by (job, array, guest) (mdcluster_guest_down) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The guest {{ $labels.guest }} does not run; see mdcadm --why"
      - alert: MdclusterGuestCrashed
        expr: max by (job, array, guest) (mdcluster_guest_crashes) > 0
        labels: {severity: warning}
        annotations:
          summary: "The guest {{ $labels.guest }} has crashed, and was restarted; see mdcadm --history"
