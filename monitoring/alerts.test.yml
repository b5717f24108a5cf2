# promtool test rules monitoring/alerts.test.yml
rule_files: [alerts.yml]
evaluation_interval: 30s

tests:
  - name: A member dies, and comes back
    interval: 30s
    input_series:
      - {series: 'rmqcluster_member_running{instance="a", node="rabbit@a"}', values: 1x20}
      - {series: 'rmqcluster_member_running{instance="a", node="rabbit@b"}', values: 1x20}
      - {series: 'rmqcluster_member_running{instance="a", node="rabbit@c"}', values: 1 1 0x8 1x10}
      - {series: 'rmqcluster_size{instance="a"}', values: 3x20}
    alert_rule_test:
      - {eval_time: 2m, alertname: RabbitMQMemberLost}
      - eval_time: 4m
        alertname: RabbitMQMemberLost
        exp_alerts:
          - exp_labels: {severity: warning, node: rabbit@c}
            exp_annotations:
              summary: rabbit@c LOST
              description: "Its broker is down, frozen or cut off. The cause, and what to type: rmqcluster status"
              runbook: docs/troubleshooting.md#a-member-is-lost
      - eval_time: 4m
        alertname: RabbitMQOneLossFromNoMajority
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: One more loss stops all quorum queues
              description: "Restart and update nothing now. Which member is missing, and why: rmqcluster status"
              runbook: docs/troubleshooting.md#a-member-is-lost
      - {eval_time: 8m, alertname: RabbitMQMemberLost}
      - {eval_time: 8m, alertname: RabbitMQOneLossFromNoMajority}

  - name: What is unknown alerts nobody
    interval: 30s
    input_series:
      - {series: 'up{job="rmqcluster", instance="a"}', values: 1x20}
      - {series: 'rmqcluster_loop_tick_age_seconds{instance="a"}', values: 0x20}
    alert_rule_test:
      - {eval_time: 9m, alertname: RabbitMQUnavailable}
      - {eval_time: 9m, alertname: RabbitMQMemberLost}
      - {eval_time: 9m, alertname: RabbitMQOneLossFromNoMajority}
      - {eval_time: 9m, alertname: RabbitMQPublishersBlocked}
      - {eval_time: 9m, alertname: RabbitMQQueueWithoutLeader}
      - {eval_time: 9m, alertname: RabbitMQQueuesShortOfReplicas}
      - {eval_time: 9m, alertname: RabbitMQMemberHeld}
      - {eval_time: 9m, alertname: RabbitMQBrokerKeepsCrashing}
      - {eval_time: 9m, alertname: RabbitMQCoordinationLost}
      - {eval_time: 9m, alertname: RabbitMQPausedForLong}
      - {eval_time: 9m, alertname: RabbitMQSupervisorSilent}
      - {eval_time: 9m, alertname: RabbitMQTasksStuck}

  - name: Each trouble has its alert, and only once it has lasted
    interval: 1m
    input_series:
      - {series: 'rmqcluster_verdict{instance="a", verdict="unavailable"}', values: 0 1x300}
      - {series: 'rmqcluster_alarms{instance="a"}', values: 0 1x300}
      - {series: 'rmqcluster_queues_leaderless{instance="a"}', values: 0 4x300}
      - {series: 'rmqcluster_queues_short_of_replicas{instance="a"}', values: 0 4x300}
      - {series: 'rmqcluster_member_held{instance="a", node="rabbit@c"}', values: 0 1x300}
      - {series: 'rmqcluster_broker_unexpected_exits{instance="a"}', values: 2 3x300}
      - {series: 'rmqcluster_redis_reachable{instance="a"}', values: 1 0x300}
      - {series: 'rmqcluster_paused{instance="a"}', values: 0 1x300}
      - {series: 'up{job="rmqcluster", instance="a"}', values: 1 0x300}
      - {series: 'up{job="rmqcluster", instance="b"}', values: 1x300}
      - {series: 'rmqcluster_tasks_oldest_seconds{instance="s"}', values: 0+60x300}
    promql_expr_test: # each alert that fires
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="RabbitMQBrokerKeepsCrashing"}', value: 1}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="RabbitMQUnavailable"}', value: 1}
          - {labels: '{alertname="RabbitMQPublishersBlocked"}', value: 1}
          - {labels: '{alertname="RabbitMQQueueWithoutLeader"}', value: 1}
          - {labels: '{alertname="RabbitMQMemberHeld"}', value: 1}
          - {labels: '{alertname="RabbitMQBrokerKeepsCrashing"}', value: 1}
          - {labels: '{alertname="RabbitMQCoordinationLost"}', value: 1}
          - {labels: '{alertname="RabbitMQSupervisorSilent"}', value: 1}
      - expr: count by (alertname) (ALERTS{alertstate="firing", alertname=~".*(Short|Stuck|Paused).*"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="RabbitMQQueuesShortOfReplicas"}', value: 1}
          - {labels: '{alertname="RabbitMQTasksStuck"}', value: 1}
      - expr: count by (alertname) (ALERTS{alertstate="firing", alertname="RabbitMQPausedForLong"})
        eval_time: 242m
        exp_samples:
          - {labels: '{alertname="RabbitMQPausedForLong"}', value: 1}

  - name: Discovery drops all members, and finds them again
    interval: 1m
    input_series:
      - {series: 'up{job="rmqcluster", instance="a"}', values: 1x3 stale _x5 1x5}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{alertname="RabbitMQAllMembersSilent"}', value: 1}]
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 11m
        exp_samples: []

  - name: Prometheus starts during a total outage
    interval: 1m
    input_series: []
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{alertname="RabbitMQAllMembersSilent"}', value: 1}]

  - name: The only one who answers cannot read any broker
    interval: 1m
    input_series:
      - {series: 'up{job="rmqcluster", instance="a"}', values: 1x5}
      - {series: 'rmqcluster_verdict{instance="a", verdict="unknown"}', values: 1x5}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{alertname="RabbitMQAllMembersSilent"}', value: 1}]

  - name: A stack without tasks misses no scheduler
    interval: 1m
    input_series:
      - {series: 'up{job="rmqcluster", instance="a"}', values: 1x60}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 60m
        exp_samples: []

  - name: Discovery drops all schedulers; a new one has another address
    interval: 1m
    input_series:
      - {series: 'up{job="rmqcluster", instance="a"}', values: 1x130}
      - {series: 'up{job="rmqcluster-tasks", instance="s"}', values: 1x3 stale}
      - {series: 'rmqcluster_scheduler_leads{instance="s"}', values: 1x3 stale}
      - {series: 'up{job="rmqcluster-tasks", instance="t"}', values: _x125 1x5}
      - {series: 'rmqcluster_scheduler_leads{instance="t"}', values: _x125 1x5}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples: [{labels: '{alertname="RabbitMQNoScheduler"}', value: 1}]
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 120m
        exp_samples: [{labels: '{alertname="RabbitMQNoScheduler"}', value: 1}]
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 127m
        exp_samples: []

  - name: A scheduler runs and does not lead
    interval: 1m
    input_series:
      - {series: 'up{job="rmqcluster", instance="a"}', values: 1x5}
      - {series: 'up{job="rmqcluster-tasks", instance="s"}', values: 1x5}
      - {series: 'rmqcluster_scheduler_leads{instance="s"}', values: 0x5}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: [{labels: '{alertname="RabbitMQNoScheduler"}', value: 1}]

  - name: A queue confirms nothing
    interval: 1m
    input_series:
      - {series: 'up{job="rmqcluster", instance="a"}', values: 1x5}
      - {series: 'rmqcluster_queues_stuck{instance="a"}', values: 0 1x5}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: [{labels: '{alertname="RabbitMQQueueStuck"}', value: 1}]

  - name: An upgrade is left half done
    interval: 1m
    input_series:
      - {series: 'up{job="rmqcluster", instance="a"}', values: 1x140}
      - {series: 'rmqcluster_rabbitmq_versions{instance="a"}', values: 2x130 1x9}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 110m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 125m
        exp_samples: [{labels: '{alertname="RabbitMQVersionsMixed"}', value: 1}]
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 135m
        exp_samples: []

  - name: A certificate and its CA near their end, and the certificate is renewed
    interval: 1m
    input_series:
      - {series: 'up{job="rmqcluster", instance="a"}', values: 1x40}
      - {series: 'rmqcluster_member_certificate_days{instance="a", node="rabbit@a"}', values: 30x9 29x14 364x15}
      - {series: 'rmqcluster_member_ca_days{instance="a", node="rabbit@a"}', values: 30x24 29x15}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="RabbitMQCertificateExpires"}', value: 1}]
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 35m
        exp_samples: [{labels: '{alertname="RabbitMQCAExpires"}', value: 1}]

  - name: A disk gets slow, and then hangs
    interval: 1m
    input_series:
      - {series: 'up{job="rmqcluster", instance="a"}', values: 1x20}
      - {series: 'rmqcluster_member_disk_state{instance="a", node="rabbit@b", host="h2", path="/data", state="slow"}', values: 1x14 0x5}
      - {series: 'rmqcluster_member_disk_state{instance="a", node="rabbit@b", host="h2", path="/data", state="hanging"}', values: 0x14 1x5}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: [{labels: '{alertname="RabbitMQDiskSlow"}', value: 1}]
      - expr: count by (alertname, host, path) (ALERTS{alertstate="firing"})
        eval_time: 17m
        exp_samples: [{labels: '{alertname="RabbitMQDiskFailed", host="h2", path="/data"}', value: 1}]

  - name: The public certificate was not renewed at its usual time
    interval: 1m
    input_series:
      - {series: 'up{job="rmqcluster", instance="a"}', values: 1x20}
      - {series: 'rmqcluster_member_public_certificate_days{instance="a", node="rabbit@a"}', values: 14x9 13x10}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="RabbitMQPublicCertificateExpires"}', value: 1}]

  - name: Certificates of six days are no alert until their member says so
    interval: 1m
    input_series:
      - {series: 'up{job="rmqcluster", instance="a"}', values: 1x20}
      - {series: 'rmqcluster_member_certificate_days{instance="a", node="rabbit@a"}', values: 5x9 1x10}
      - {series: 'rmqcluster_member_expiring{instance="a", node="rabbit@a", kind="certificate"}', values: 0x9 1x10}
      - {series: 'rmqcluster_member_ca_days{instance="a", node="rabbit@a"}', values: 5x9 1x10}
      - {series: 'rmqcluster_member_expiring{instance="a", node="rabbit@a", kind="ca"}', values: 0x9 1x10}
      - {series: 'rmqcluster_member_public_certificate_days{instance="a", node="rabbit@a"}', values: 5x9 1x10}
      - {series: 'rmqcluster_member_expiring{instance="a", node="rabbit@a", kind="public_certificate"}', values: 0x9 1x10}
    promql_expr_test:
      - expr: count(ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: count(ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{}', value: 3}]

  - name: A daily backup is missed, and PostgreSQL starts empty
    interval: 1m
    input_series:
      - {series: 'up{job="rmqcluster", instance="a"}', values: 1x9}
      - {series: 'rmqcluster_backup_age_seconds{instance="a"}', values: 90000x2 94000x2 5x3}
      - {series: 'rmqcluster_tasks_database_lost{instance="s"}', values: 0x6 1x2}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: [{labels: '{alertname="RabbitMQBackupOld"}', value: 1}]
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{labels: '{alertname="RabbitMQTaskDatabaseLost"}', value: 1}]

  - name: Backups go on without messages, and restore points are incomplete before they stop
    interval: 1m
    input_series:
      - {series: 'up{job="rmqcluster", instance="a"}', values: 1x15}
      - {series: 'rmqcluster_backup_age_seconds{instance="a"}', values: 5x15}
      - {series: 'rmqcluster_backup_messages_age_seconds{instance="a"}', values: 94000x1 5x13}
      - {series: 'rmqcluster_restore_point_risks{instance="a", kind="point_gaps"}', values: 0x2 1x4 0x7}
      - {series: 'rmqcluster_restore_point_risks{instance="a", kind="points"}', values: 0x7 1x7}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: [{labels: '{alertname="RabbitMQBackupOld"}', value: 1}]
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{alertname="RabbitMQRestorePointsIncomplete"}', value: 1}]
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: [{labels: '{alertname="RabbitMQRestorePointsStopped"}', value: 1}]

  - name: Classic queues are converted after a while, and the lease moves meanwhile
    interval: 1m
    input_series:
      - {series: 'up{job="rmqcluster", instance="a"}', values: 1x90}
      - {series: 'rmqcluster_size{instance="a"}', values: 3x90}
      - {series: 'rmqcluster_queues_single_copy{instance="a"}', values: 2x29 stale 2x39 0x19}
      - {series: 'rmqcluster_queues_single_copy_messages{instance="a"}', values: 2500000x70 0x19}
    alert_rule_test:
      - {alertname: RabbitMQQueuesWithOneCopy, eval_time: 55m, exp_alerts: []}
      - alertname: RabbitMQQueuesWithOneCopy
        eval_time: 65m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: 2 durable queues have one copy only, with 2500000 messages
              description: "They are lost with one member's disk. The status names them. To replicate them: rmqcluster convert --all --plan"
              runbook: docs/monitoring.md#queues-with-one-copy
      - {alertname: RabbitMQQueuesWithOneCopy, eval_time: 80m, exp_alerts: []}

  - name: A cluster of one member has one copy of everything
    interval: 1m
    input_series:
      - {series: 'up{job="rmqcluster", instance="a"}', values: 1x70}
      - {series: 'rmqcluster_size{instance="a"}', values: 1x70}
      - {series: 'rmqcluster_queues_single_copy{instance="a"}', values: 9x70}
    alert_rule_test:
      - {alertname: RabbitMQQueuesWithOneCopy, eval_time: 65m, exp_alerts: []}

  - name: Each kind of warning is one alert while it lasts, however many members report it
    interval: 1m
    input_series:
      - {series: 'rmqcluster_warnings{instance="b", kind="alarm"}', values: 0 1 0x9}
      - {series: 'rmqcluster_warnings{instance="a", kind="alarm"}', values: 0 1 0x9}
      - {series: 'rmqcluster_warnings{instance="a", kind="resources"}', values: 0x1 1 0x9}
      - {series: 'rmqcluster_warnings{instance="a", kind="dropped"}', values: 0x2 1 0x9}
      - {series: 'rmqcluster_warnings{instance="a", kind="unacknowledged"}', values: 0x3 1 0x9}
      - {series: 'rmqcluster_warnings{instance="a", kind="redelivery"}', values: 0x4 1 0x9}
      - {series: 'rmqcluster_warnings{instance="a", kind="backlog"}', values: 0x5 1 0x9}
      - {series: 'rmqcluster_warnings{instance="a", kind="connections"}', values: 0x6 1 0x9}
      - {series: 'rmqcluster_warnings{instance="a", kind="link"}', values: 0x7 1 0x9}
      - {series: 'rmqcluster_warnings{instance="a", kind="refused"}', values: 0x8 1 0x9}
      - {series: 'rmqcluster_warnings{instance="a", kind="dead_letters"}', values: 0x9 1 0x9}
    alert_rule_test:
      - eval_time: 1m
        alertname: RabbitMQAlarmAhead
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "A disk or memory alarm is coming, and will block all publishers"
              description: "When, which queues cause it, and the remedy: rmqcluster status"
              runbook: docs/warnings.md#warning-alarm
      - {eval_time: 2m, alertname: RabbitMQAlarmAhead}
      - eval_time: 2m
        alertname: RabbitMQResourcesLow
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "A member is running out of file descriptors or Erlang processes"
              description: "Which member, who uses most, and the remedy: rmqcluster status"
              runbook: docs/warnings.md#warning-resources
      - {eval_time: 3m, alertname: RabbitMQResourcesLow}
      - eval_time: 3m
        alertname: RabbitMQMessagesDropped
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "Messages are dropped as unroutable, by a delivery limit, or as dead letters"
              description: "Which exchange or queue, and the remedy: rmqcluster status"
              runbook: docs/warnings.md#warning-dropped
      - {eval_time: 4m, alertname: RabbitMQMessagesDropped}
      - eval_time: 4m
        alertname: RabbitMQMessagesUnacknowledged
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "A consumer holds messages and acknowledges none"
              description: "Which queue, which consumer, and the remedy: rmqcluster status"
              runbook: docs/warnings.md#warning-unacknowledged
      - {eval_time: 5m, alertname: RabbitMQMessagesUnacknowledged}
      - eval_time: 5m
        alertname: RabbitMQRedeliveryLoop
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "The same messages are delivered over and over"
              description: "Which queue, which consumer, and the remedy: rmqcluster status"
              runbook: docs/warnings.md#warning-redelivery
      - {eval_time: 6m, alertname: RabbitMQRedeliveryLoop}
      - eval_time: 6m
        alertname: RabbitMQBacklogGrows
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "A backlog keeps growing"
              description: "Which queue, who publishes to it, and the remedy: rmqcluster status"
              runbook: docs/warnings.md#warning-backlog
      - {eval_time: 7m, alertname: RabbitMQBacklogGrows}
      - eval_time: 7m
        alertname: RabbitMQConnectionsMisused
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "Connections or channels leak, are opened for each message, or are close to a limit"
              description: "Which account, from where, and the remedy: rmqcluster status"
              runbook: docs/warnings.md#warning-connections
      - {eval_time: 8m, alertname: RabbitMQConnectionsMisused}
      - eval_time: 8m
        alertname: RabbitMQLinkDown
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "A shovel or federation link is down"
              description: "Which link, why, and the remedy: rmqcluster status"
              runbook: docs/warnings.md#warning-link
      - {eval_time: 9m, alertname: RabbitMQLinkDown}
      - eval_time: 9m
        alertname: RabbitMQApplicationRefused
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "An application is refused again and again"
              description: "Which account, RabbitMQ's reason, and the remedy: rmqcluster status"
              runbook: docs/warnings.md#warning-refused
      - {eval_time: 10m, alertname: RabbitMQApplicationRefused}
      - eval_time: 10m
        alertname: RabbitMQDeadLettersHeld
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "A queue holds dead letters that it cannot pass on"
              description: "Which queue, why, and the remedy: rmqcluster status"
              runbook: docs/messages.md#held
      - {eval_time: 11m, alertname: RabbitMQDeadLettersHeld}

  - name: Nothing has ever been checked
    interval: 1m
    input_series:
      - {series: 'rmqcluster_warnings_unchecked{instance="a", kind="alarm"}', values: 1x40}
      - {series: 'rmqcluster_warnings_unchecked{instance="a", kind="link"}', values: 1x40}
    alert_rule_test:
      - {eval_time: 25m, alertname: RabbitMQWarningsUnchecked}
      - eval_time: 35m
        alertname: RabbitMQWarningsUnchecked
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "Warnings may be missing: not checked for half an hour"
              description: "Which kinds, and why: rmqcluster status"
              runbook: docs/warnings.md#what-is-not-checked

  - name: One kind is no longer checked
    interval: 1m
    input_series:
      - {series: 'rmqcluster_warnings_unchecked{instance="a", kind="alarm"}', values: 0x40}
      - {series: 'rmqcluster_warnings_unchecked{instance="a", kind="link"}', values: 0 1x35 0x4}
    alert_rule_test:
      - {eval_time: 25m, alertname: RabbitMQWarningsUnchecked}
      - eval_time: 35m
        alertname: RabbitMQWarningsUnchecked
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "Warnings may be missing: not checked for half an hour"
              description: "Which kinds, and why: rmqcluster status"
              runbook: docs/warnings.md#what-is-not-checked
      - {eval_time: 39m, alertname: RabbitMQWarningsUnchecked}

  - name: An older broker, and a member without the report, alert nobody
    interval: 1m
    input_series:
      - {series: 'rmqcluster_warnings_unchecked{instance="a", kind="alarm"}', values: 0x40}
      - {series: 'rmqcluster_warnings_unchecked{instance="a", kind="link"}', values: 1x40}
      - {series: 'rmqcluster_warnings_unchecked{instance="b", kind="alarm"}', values: 0 1x39}
    alert_rule_test:
      - {eval_time: 35m, alertname: RabbitMQWarningsUnchecked}

  - name: A copy of an hour alerts only once it stalls
    interval: 1m
    input_series:
      - {series: 'rmqcluster_queues_short_of_replicas{instance="a"}', values: 2x80}
      - {series: 'rmqcluster_progress_idle_seconds{instance="a", node="c", kind="copy"}', values: 10x60 70+60x19}
      - {series: 'rmqcluster_warnings_unchecked{instance="a", kind="alarm"}', values: 0 1x60 0x18}
      - {series: 'rmqcluster_warnings_unchecked{instance="a", kind="backlog"}', values: 0x80}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing", alertname=~".*(Short|Unchecked).*"})
        eval_time: 60m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing", alertname=~".*(Short|Unchecked).*"})
        eval_time: 79m
        exp_samples:
          - {labels: '{alertname="RabbitMQQueuesShortOfReplicas"}', value: 1}
