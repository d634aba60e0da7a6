# Alert rules for Prometheus. docs/alerts.md explains each alert under a heading of the same name.
# Add this file to rule_files in the configuration of Prometheus. If you use the Prometheus operator, set
# prometheusRule.enabled in the Helm chart instead.
groups:
  - name: durahub
    rules:
      - alert: DurahubNodeDown
        expr: |
          up{job=~".*durahub.*"} == 0
            or (up == 0 and on (namespace, job, instance) last_over_time(durahub_ready[1d]))
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot read the metrics of {{ $labels.instance }}. The node may be down."
          runbook: "docs/alerts.md#durahubnodedown"
      # A pod that is deleted or cannot be scheduled has no series `up`. The next two rules find such nodes.
      - alert: DurahubNodeMissing
        expr: |
          count by (namespace, job) (durahub_ready)
            < max_over_time(count by (namespace, job) (durahub_ready)[1h:1m])
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A node of {{ $labels.job }} is missing. Nodes with metrics: {{ $value }}."
          runbook: "docs/alerts.md#durahubnodemissing"
      - alert: DurahubClusterMissing
        expr: |
          (group by (namespace, job) (last_over_time(durahub_ready[1h])) unless group by (namespace, job) (durahub_ready))
            or (absent(durahub_ready) unless on () last_over_time(durahub_ready[1h]))
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus gets metrics from no node of {{ or $labels.job \"Durahub\" }}."
          runbook: "docs/alerts.md#durahubclustermissing"
      - alert: DurahubNodeNotReady
        expr: durahub_ready == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The node {{ $labels.instance }} is running, but it is not ready for work."
          runbook: "docs/alerts.md#durahubnodenotready"
      - alert: DurahubPartitionWithoutLeader
        expr: min by (namespace, job, partition) (durahub_partition_unreachable) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Partition {{ $labels.partition }} of {{ $labels.job }} has no leader. Its instances make no progress."
          runbook: "docs/alerts.md#durahubpartitionwithoutleader"
      - alert: DurahubReplicaQuarantined
        expr: durahub_replica_quarantined > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has stopped its replica of partition {{ $labels.partition }}, because its data differs from the other replicas."
          runbook: "docs/alerts.md#durahubreplicaquarantined"
      - alert: DurahubRowsDamaged
        expr: max_over_time(durahub_store_damaged_partitions[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has found a damaged cold file within the last hour."
          runbook: "docs/alerts.md#durahubrowsdamaged"
      - alert: DurahubReplicaBehind
        expr: durahub_apply_lag_entries > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not applied the last {{ $value }} log entries of partition {{ $labels.partition }}."
          runbook: "docs/alerts.md#durahubreplicabehind"
      - alert: DurahubNodeSlow
        expr: max by (namespace, job) (durahub_slow_node_id) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $value }} of {{ $labels.job }} is far slower than its peers. Stop or replace it, so that its clients and workers move."
          runbook: "docs/alerts.md#durahubnodeslow"
      - alert: DurahubSlowDisk
        expr: histogram_quantile(0.99, sum by (namespace, job, instance, le) (rate(durahub_log_flush_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is slow: 1 % of the log syncs take at least {{ $value | humanizeDuration }}."
          runbook: "docs/alerts.md#durahubslowdisk"
      - alert: DurahubSpaceLow
        expr: max by (namespace, job, instance, source) (durahub_pressure) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is low on {{ $labels.source }}. It refuses new instances."
          runbook: "docs/alerts.md#durahubspacelow"
      - alert: DurahubSpaceCritical
        expr: max by (namespace, job, instance, source) (durahub_pressure) == 2
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is critically low on {{ $labels.source }}. It refuses new events and hands out no work."
          runbook: "docs/alerts.md#durahubspacecritical"
      - alert: DurahubDataOutgrowsMemory
        expr: max by (namespace, job, instance) (durahub_store_memory_bytes / durahub_memory_budget_bytes) > 0.2
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The stored data of {{ $labels.instance }} needs {{ $value | humanizePercentage }} of its memory. Add memory, or finish a running upgrade."
          runbook: "docs/alerts.md#durahubdataoutgrowsmemory"
      - alert: DurahubMovesStuck
        expr: increase(durahub_store_failed_moves_total[30m]) + increase(durahub_store_failed_merges_total[30m]) > 2
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot compact its database or move its rows, so it needs more and more disk space and memory."
          runbook: "docs/alerts.md#durahubmovesstuck"
      - alert: DurahubCallsFail
        expr: |
          sum by (namespace, job) (rate(durahub_requests_total{code=~"INTERNAL|UNKNOWN|DATA_LOSS|UNAVAILABLE"}[5m]))
            / sum by (namespace, job) (rate(durahub_requests_total[5m])) > 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the calls to {{ $labels.job }} fail with a server error."
          runbook: "docs/alerts.md#durahubcallsfail"
      - alert: DurahubCallsRefused
        expr: sum by (namespace, job, rpc) (rate(durahub_requests_total{code="RESOURCE_EXHAUSTED"}[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} refuses {{ $labels.rpc }} calls, because a limit is reached or space is low."
          runbook: "docs/alerts.md#durahubcallsrefused"
      - alert: DurahubConnectionsRefused
        expr: sum by (namespace, job, port) (rate(durahub_connections_refused_total[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} closes new connections to its {{ $labels.port }} port, because too many are open."
          runbook: "docs/alerts.md#durahubconnectionsrefused"
      - alert: DurahubRequestsWait
        expr: max by (namespace, job, instance) (durahub_requests_waiting) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} requests wait for memory at {{ $labels.instance }}."
          runbook: "docs/alerts.md#durahubrequestswait"
      - alert: DurahubSpansDropped
        expr: sum by (namespace, job, reason) (rate(durahub_spans_dropped_total[15m])) > 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.job }} loses trace spans (reason: {{ $labels.reason }})."
          runbook: "docs/alerts.md#durahubspansdropped"
      - alert: DurahubNoWorkers
        expr: |
          sum by (namespace, job, hub) (durahub_ready_items) > 0
            unless sum by (namespace, job, hub) (durahub_worker_streams) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Work of the task hub {{ $labels.hub }} waits, but no worker is connected."
          runbook: "docs/alerts.md#durahubnoworkers"
      - alert: DurahubWorkWaits
        expr: max by (namespace, job, hub, kind) (durahub_oldest_ready_item_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The oldest {{ $labels.kind }} item of the task hub {{ $labels.hub }} has waited for a worker for {{ $value | humanizeDuration }}."
          runbook: "docs/alerts.md#durahubworkwaits"
      - alert: DurahubWorkComesBack
        expr: |
          sum by (namespace, job, hub, kind) (rate(durahub_work_items_returned_total[10m]))
            / sum by (namespace, job, hub, kind) (rate(durahub_work_items_sent_total[10m])) > 0.2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Workers do not finish {{ $value | humanizePercentage }} of the {{ $labels.kind }} items of the task hub {{ $labels.hub }}."
          runbook: "docs/alerts.md#durahubworkcomesback"
      - alert: DurahubActivityOverdue
        expr: sum by (namespace, job, hub) (durahub_overdue_activities) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} activities of the task hub {{ $labels.hub }} run far longer than expected."
          runbook: "docs/alerts.md#durahubactivityoverdue"
      - alert: DurahubItemEndsWorkers
        expr: sum by (namespace, job, hub, name) (durahub_harmful_items{reason="ends_worker"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} work items with the name {{ $labels.name }} end the workers of the task hub {{ $labels.hub }}."
          runbook: "docs/alerts.md#durahubitemendsworkers"
      - alert: DurahubActivityHangs
        expr: sum by (namespace, job, hub, name) (durahub_harmful_items{reason="hangs"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} activities with the name {{ $labels.name }} hang in all workers of the task hub {{ $labels.hub }}."
          runbook: "docs/alerts.md#durahubactivityhangs"
      - alert: DurahubActivityGivenBack
        expr: sum by (namespace, job, hub, name) (durahub_harmful_items{reason="given_back"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "All workers of the task hub {{ $labels.hub }} have given back {{ $value }} activities with the name {{ $labels.name }}."
          runbook: "docs/alerts.md#durahubactivitygivenback"
      - alert: DurahubActivitiesTimeOut
        expr: sum by (namespace, job, hub) (increase(durahub_activity_timeouts_total[15m])) > 2
        labels: {severity: warning}
        annotations:
          summary: "Activities of the task hub {{ $labels.hub }} time out, and their attempts may still block threads."
          runbook: "docs/alerts.md#durahubactivitiestimeout"
      - alert: DurahubWorkerSilent
        expr: sum by (namespace, job, hub) (durahub_silent_workers) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} workers of the task hub {{ $labels.hub }} let work expire, and answer nothing."
          runbook: "docs/alerts.md#durahubworkersilent"
      - alert: DurahubOrchestrationsHeld
        expr: sum by (namespace, job, hub, name, error) (durahub_held_orchestrations_by_error) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} instances{{ with $labels.name }} of {{ . }}{{ end }} in the task hub {{ $labels.hub }} are held{{ with $labels.error }} by {{ . }}{{ end }}. Deploy a fix, or roll the deploy back."
          runbook: "docs/alerts.md#durahuborchestrationsheld"
      - alert: DurahubHandlerFailed
        expr: sum by (namespace, job, hub) (increase(durahub_handlers_failed_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "A handler of the task hub {{ $labels.hub }} has failed, so the steps of an instance may not be undone. A running parent of that instance waits for this compensation."
          runbook: "docs/alerts.md#durahubhandlerfailed"
      # While the leader of a partition changes, no node reports the metrics of the next two alerts.
      - alert: DurahubUndoingSlow
        expr: max by (namespace, job, hub) (max_over_time(durahub_longest_undoing_seconds[5m])) > 300
        labels: {severity: warning}
        annotations:
          summary: "An instance of the task hub {{ $labels.hub }} has waited for its compensation for more than five minutes."
          runbook: "docs/alerts.md#durahubundoingslow"
      - alert: DurahubActivityKeepsFailing
        expr: max by (namespace, job, hub) (max_over_time(durahub_longest_retry_seconds[5m])) > 3600
        labels: {severity: warning}
        annotations:
          summary: "The server has retried an activity of the task hub {{ $labels.hub }} for more than an hour."
          runbook: "docs/alerts.md#durahubactivitykeepsfailing"
      - alert: DurahubActivityFails
        expr: |
          (sum by (namespace, job, hub, name) (increase(durahub_runs_failed_total{kind="activity"}[5m])) >= 10)
            / sum by (namespace, job, hub, name) (increase(durahub_runs_total{kind="activity"}[5m])) > 0.5
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The activity {{ $labels.name }} of the task hub {{ $labels.hub }} fails in {{ $value | humanizePercentage }} of its attempts."
          runbook: "docs/alerts.md#durahubactivityfails"
      - alert: DurahubInstancesFail
        expr: |
          sum by (namespace, job, hub) (rate(durahub_instances_finished_total{status="failed"}[15m]))
            / sum by (namespace, job, hub) (rate(durahub_instances_finished_total[15m])) > 0.1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the instances that end in the task hub {{ $labels.hub }} have failed."
          runbook: "docs/alerts.md#durahubinstancesfail"
      # While the leader of a partition changes, no node reports its schedules.
      - alert: DurahubScheduleLosesRuns
        expr: max by (namespace, job, hub) (max_over_time(durahub_schedules_with_gaps[5m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "A schedule of the task hub {{ $labels.hub }} has skipped or missed runs, or its queue stands still."
          runbook: "docs/alerts.md#durahubschedulelosesruns"
      - alert: DurahubTimersLate
        expr: histogram_quantile(0.99, sum by (namespace, job, le) (rate(durahub_timer_lag_seconds_bucket[5m]))) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "1 % of the timers of {{ $labels.job }} fire at least {{ $value | humanizeDuration }} late."
          runbook: "docs/alerts.md#durahubtimerslate"
      - alert: DurahubClockSkew
        expr: abs(durahub_clock_skew_seconds) > 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from most other nodes by {{ $value | humanizeDuration }}."
          runbook: "docs/alerts.md#durahubclockskew"
      - alert: DurahubClockBehind
        expr: durahub_clock_behind_seconds > 60
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} is {{ $value | humanizeDuration }} behind the time of a partition."
          runbook: "docs/alerts.md#durahubclockbehind"
      - alert: DurahubCertificateExpires
        expr: durahub_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.instance }} ({{ $labels.file }}) expires in {{ $value | humanizeDuration }}."
          runbook: "docs/alerts.md#durahubcertificateexpires"
      - alert: DurahubBackupFails
        expr: sum by (namespace, job) (increase(durahub_backup_failures_total[10m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The scheduled backups of {{ $labels.job }} fail."
          runbook: "docs/alerts.md#durahubbackupfails"
      - alert: DurahubBackupBehind
        expr: max by (namespace, job) (durahub_backup_moment_age_seconds > 3 * durahub_backup_moment_interval_seconds)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The continuous backup of {{ $labels.job }} is {{ $value | humanizeDuration }} behind."
          runbook: "docs/alerts.md#durahubbackupbehind"
      - alert: DurahubBackupGap
        expr: sum by (namespace, job) (durahub_backup_gaps_total unless durahub_backup_gaps_total == durahub_backup_gaps_total offset 1h) > 0
        labels: {severity: warning}
        annotations:
          summary: "The continuous backup of {{ $labels.job }} had to begin again."
          runbook: "docs/alerts.md#durahubbackupgap"
      - alert: DurahubMixedVersions
        expr: count by (namespace, job) (count by (namespace, job, version, commit) (durahub_build_info)) > 1
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "The nodes of {{ $labels.job }} have had different versions for an hour."
          runbook: "docs/alerts.md#durahubmixedversions"
