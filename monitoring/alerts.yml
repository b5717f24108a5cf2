# Alerts for Prometheus, in the words of `rmqcluster status`, with what to type. Scrape port 15680 of every member as job
# "rmqcluster", and that of every scheduler as "rmqcluster-tasks".
groups:
  - name: rmqcluster
    rules:
      - alert: RabbitMQUnavailable
        expr: max(rmqcluster_verdict{verdict="unavailable"}) == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "UNAVAILABLE: metadata and quorum queues have no majority"
          description: "Data on the disks is kept. Which hosts to power on: rmqcluster status"
          runbook: docs/troubleshooting.md#the-majority-is-lost

      # DNS discovery drops the target of a dead container, so its `up` is absent rather than 0.
      - alert: RabbitMQAllMembersSilent
        expr: absent(up{job="rmqcluster"} == 1) or min(rmqcluster_verdict{verdict="unknown"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No member reports a serving cluster: all are down, or cannot be reached"
          description: "Check the hosts and their network, then: rmqcluster status"
          runbook: docs/troubleshooting.md#all-members-were-down

      - alert: RabbitMQMemberLost
        expr: max by (node) (rmqcluster_member_running) == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }} LOST"
          description: "Its broker is down, frozen or cut off. The cause, and what to type: rmqcluster status"
          runbook: docs/troubleshooting.md#a-member-is-lost

      - alert: RabbitMQDiskFailed
        expr: max by (node, host, path) (rmqcluster_member_disk_state{state=~"hanging|failed"}) == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.node }} DISK FAILED: {{ $labels.path }} on host {{ $labels.host }} takes no writes"
          description: "Repair that storage; the member then returns by itself. The error: rmqcluster status"
          runbook: docs/disks.md#a-disk-hangs-or-fails

      - alert: RabbitMQDiskSlow
        expr: max by (node, host, path) (rmqcluster_member_disk_state{state="slow"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.node }} is slow: {{ $labels.path }} on host {{ $labels.host }}"
          description: "It delays confirms whenever another member is away. Check its load, and: rmqcluster status"
          runbook: docs/disks.md#a-disk-hangs-or-fails

      - alert: RabbitMQOneLossFromNoMajority
        expr: >-
          max(sum by (instance) (rmqcluster_member_running)) == floor(max(rmqcluster_size) / 2) + 1
          and max(rmqcluster_size) > 2
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: One more loss stops all quorum queues
          description: "Restart and update nothing now. Which member is missing, and why: rmqcluster status"
          runbook: docs/troubleshooting.md#a-member-is-lost

      - alert: RabbitMQPublishersBlocked
        expr: max(rmqcluster_alarms) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "BLOCKED: publishers blocked on ALL nodes; consumers work"
          description: "Start the consumers of the longest queues, or free disk or memory. Restarting brokers frees nothing. Where: rmqcluster status"
          runbook: docs/troubleshooting.md#publishers-are-blocked

      - alert: RabbitMQQueueWithoutLeader
        expr: max(rmqcluster_queues_leaderless) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} queues leaderless: nobody can use them"
          description: "Which ones, and what they wait for: rmqcluster queues --problems"
          runbook: docs/troubleshooting.md#the-majority-is-lost

      - alert: RabbitMQQueueStuck
        expr: max(rmqcluster_queues_stuck) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} queues have a leader and confirm nothing"
          description: "Which ones, and which members to restart: rmqcluster status"
          runbook: docs/troubleshooting.md#a-queue-is-stuck

      - alert: RabbitMQQueuesShortOfReplicas
        expr: max(rmqcluster_queues_short_of_replicas) > 0 unless max(rmqcluster_progress_idle_seconds{kind="copy"}) < 90
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} queues have lacked replicas for a quarter of an hour"
          description: "A member is away, a replica does not start, or a copy has stalled. The cause: rmqcluster status"
          runbook: docs/troubleshooting.md#a-member-is-lost

      # With one member, no queue can have a second copy.
      - alert: RabbitMQQueuesWithOneCopy
        expr: max(max_over_time(rmqcluster_queues_single_copy[5m])) > 0 and max(rmqcluster_size) > 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $value }} durable queues have one copy only
            {{- with query "max(rmqcluster_queues_single_copy_messages)" }}, with {{ . | first | value | printf "%.0f" }} messages{{ end }}
          description: "They are lost with one member's disk. The status names them. To replicate them: rmqcluster convert --all --plan"
          runbook: docs/monitoring.md#queues-with-one-copy

      - alert: RabbitMQMemberHeld
        expr: max by (node) (rmqcluster_member_held) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }} HELD: client ports CLOSED, nothing was done"
          description: "It waits for you. The reason, and the command: rmqcluster status"
          runbook: docs/troubleshooting.md#a-disk-is-blank-old-or-wrong

      - alert: RabbitMQBrokerKeepsCrashing
        expr: max by (instance) (rmqcluster_broker_unexpected_exits) >= 3
        labels: {severity: warning}
        annotations:
          summary: "The broker behind {{ $labels.instance }} exited {{ $value }} times in a row"
          description: "It is restarted by itself, without end. RabbitMQ's own reason: rmqcluster history"
          runbook: docs/troubleshooting.md#a-broker-crashes-or-hangs

      - alert: RabbitMQCoordinationLost
        expr: min(rmqcluster_redis_reachable) == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "COORDINATION LOST: Redis does not answer. Brokers do not need it to serve"
          description: "Bring Redis back; an empty one is fine. Until then no blank node joins, and no label moves. Its address: rmqcluster status"
          runbook: docs/troubleshooting.md#redis-is-down

      - alert: RabbitMQPausedForLong
        expr: max(rmqcluster_paused) == 1
        for: 4h
        labels: {severity: warning}
        annotations:
          summary: "PAUSED for four hours: no automatic action"
          description: "Nothing is repaired meanwhile. When it is no longer needed: rmqcluster resume"
          runbook: docs/maintenance.md#pause-automatic-actions

      - alert: RabbitMQVersionsMixed
        expr: max(rmqcluster_rabbitmq_versions) > 1
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: "The members have run different versions of RabbitMQ for two hours"
          description: "Mixed versions are meant for the time of an upgrade: finish it. Which member runs which: rmqcluster status"
          runbook: docs/versions.md#supported-upgrades

      - alert: RabbitMQSupervisorSilent
        expr: up{job="rmqcluster"} == 0 or rmqcluster_loop_tick_age_seconds > 30
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The supervisor at {{ $labels.instance }} does not answer, or its loop is stuck"
          description: "Its broker may run all the same. Compare with what its peers see: rmqcluster status"
          runbook: docs/troubleshooting.md#a-broker-crashes-or-hangs

      # A member knows the lifetimes of its certificates. If it cannot read one of their files, the days alone decide.
      - alert: RabbitMQCertificateExpires
        expr: min by (node) (rmqcluster_member_certificate_days unless on (node) rmqcluster_member_expiring{kind="certificate"} == 0) < 30
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.node }} expires in {{ $value }} days"
          description: "Then neither clients nor other members can connect to it. Renew it: rmqcluster rotate certificates"
          runbook: docs/monitoring.md#certificates-and-backups

      - alert: RabbitMQPublicCertificateExpires
        expr: min(rmqcluster_member_public_certificate_days unless on (node) rmqcluster_member_expiring{kind="public_certificate"} == 0) < 14
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The public certificate expires in {{ $value }} days"
          description: "Then clients that use its names cannot connect. Replace its files, and run: rmqcluster up"
          runbook: docs/monitoring.md#certificates-and-backups

      - alert: RabbitMQCAExpires
        expr: min(rmqcluster_member_ca_days unless on (node) rmqcluster_member_expiring{kind="ca"} == 0) < 30
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The CA of the members expires in {{ $value }} days"
          description: "Then no certificate that it has issued is valid. Clients need the new CA first."
          runbook: docs/monitoring.md#certificates-and-backups

      # A stack counts as one with tasks if a scheduler was discovered in the last week.
      - alert: RabbitMQNoScheduler
        expr: count(last_over_time(up{job="rmqcluster-tasks"}[7d])) unless max(rmqcluster_scheduler_leads) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No scheduler leads: no task is started"
          description: "The schedulers are down, or cannot reach PostgreSQL or the brokers. See: rmqcluster status"
          runbook: docs/troubleshooting.md#tasks-do-not-start

      - alert: RabbitMQTasksStuck
        expr: max(rmqcluster_tasks_oldest_seconds) > 900
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A task has waited {{ $value | humanizeDuration }} for a worker"
          description: "Who is there: rmqcluster task workers\nWhich tasks wait: rmqcluster task list --state waiting\nWhat one waits for: rmqcluster task explain ID"
          runbook: docs/troubleshooting.md#tasks-do-not-start

      - alert: RabbitMQTaskDatabaseLost
        expr: max(rmqcluster_tasks_database_lost) == 1
        labels: {severity: critical}
        annotations:
          summary: "PostgreSQL has started empty: earlier tasks and definitions are gone"
          description: "Restore them: rmqcluster restore FILE --only tasks"
          runbook: docs/backup.md#when-postgresql-starts-empty

      # Silent until the first backup. A daily one may be two hours late.
      - alert: RabbitMQBackupOld
        expr: (min(rmqcluster_backup_messages_age_seconds) or min(rmqcluster_backup_age_seconds)) > 26 * 3600
        labels: {severity: warning}
        annotations:
          summary: "The last backup is {{ $value | humanizeDuration }} old"
          description: "See why it fails: rmqcluster backup FILE"
          runbook: docs/backup.md#take-a-backup

      # The members have already allowed for the interval. `for` covers the first point after a start of the cluster.
      - alert: RabbitMQRestorePointsStopped
        expr: max(rmqcluster_restore_point_risks{kind="points"}) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "No restore points are made"
          description: "The cause and its remedy: rmqcluster status"
          runbook: docs/monitoring.md#certificates-and-backups

      - alert: RabbitMQRestorePointsIncomplete
        expr: max(rmqcluster_restore_point_risks{kind!="points"}) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Restore points lack something or a second host, or are removed early or never"
          description: "What they lack, and the remedy: rmqcluster status"
          runbook: docs/monitoring.md#certificates-and-backups

      # The members have already waited before they warn, so these need no `for`.
      - alert: RabbitMQAlarmAhead
        expr: max(rmqcluster_warnings{kind="alarm"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "A disk or memory alarm is coming, and will block all publishers"
          description: "When, which queues cause it, and the remedy: rmqcluster status"
          runbook: docs/warnings.md#warning-alarm

      - alert: RabbitMQResourcesLow
        expr: max(rmqcluster_warnings{kind="resources"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "A member is running out of file descriptors or Erlang processes"
          description: "Which member, who uses most, and the remedy: rmqcluster status"
          runbook: docs/warnings.md#warning-resources

      - alert: RabbitMQMessagesDropped
        expr: max(rmqcluster_warnings{kind="dropped"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "Messages are dropped as unroutable, by a delivery limit, or as dead letters"
          description: "Which exchange or queue, and the remedy: rmqcluster status"
          runbook: docs/warnings.md#warning-dropped

      - alert: RabbitMQMessagesUnacknowledged
        expr: max(rmqcluster_warnings{kind="unacknowledged"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "A consumer holds messages and acknowledges none"
          description: "Which queue, which consumer, and the remedy: rmqcluster status"
          runbook: docs/warnings.md#warning-unacknowledged

      - alert: RabbitMQRedeliveryLoop
        expr: max(rmqcluster_warnings{kind="redelivery"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "The same messages are delivered over and over"
          description: "Which queue, which consumer, and the remedy: rmqcluster status"
          runbook: docs/warnings.md#warning-redelivery

      - alert: RabbitMQBacklogGrows
        expr: max(rmqcluster_warnings{kind="backlog"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "A backlog keeps growing"
          description: "Which queue, who publishes to it, and the remedy: rmqcluster status"
          runbook: docs/warnings.md#warning-backlog

      - alert: RabbitMQConnectionsMisused
        expr: max(rmqcluster_warnings{kind="connections"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "Connections or channels leak, are opened for each message, or are close to a limit"
          description: "Which account, from where, and the remedy: rmqcluster status"
          runbook: docs/warnings.md#warning-connections

      - alert: RabbitMQLinkDown
        expr: max(rmqcluster_warnings{kind="link"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "A shovel or federation link is down"
          description: "Which link, why, and the remedy: rmqcluster status"
          runbook: docs/warnings.md#warning-link

      - alert: RabbitMQApplicationRefused
        expr: max(rmqcluster_warnings{kind="refused"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "An application is refused again and again"
          description: "Which account, RabbitMQ's reason, and the remedy: rmqcluster status"
          runbook: docs/warnings.md#warning-refused

      - alert: RabbitMQDeadLettersHeld
        expr: max(rmqcluster_warnings{kind="dead_letters"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "A queue holds dead letters that it cannot pass on"
          description: "Which queue, why, and the remedy: rmqcluster status"
          runbook: docs/messages.md#held

      # No kind is checked, or one that was checked in the last day no longer is. Older brokers never allow them all.
      - alert: RabbitMQWarningsUnchecked
        expr: >-
          min(rmqcluster_warnings_unchecked) == 1
          or max(min by (kind) (rmqcluster_warnings_unchecked) - min by (kind) (min_over_time(rmqcluster_warnings_unchecked[1d]))) == 1
          unless min(rmqcluster_progress_idle_seconds{kind="copy"}) < 90
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Warnings may be missing: not checked for half an hour"
          description: "Which kinds, and why: rmqcluster status"
          runbook: docs/warnings.md#what-is-not-checked
