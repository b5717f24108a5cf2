# Schedulers and workers, beside compose.yml, where .env has TASKS=1. docs/tasks.md explains them.
version: "3.9"

x-deploy: &deploy
  mode: replicated
  endpoint_mode: dnsrr
  restart_policy: {condition: any, delay: 2s}
  update_config: {parallelism: 1, order: stop-first, failure_action: pause, monitor: 10s}

x-service: &service
  networks: [fog-network]
  healthcheck: {test: [CMD, "true"], interval: 5s, timeout: 4s} # who lives so long has started
  stop_grace_period: 15s
  read_only: true
  cap_drop: [ALL]
  logging:
    driver: json-file
    options: {max-size: 10m, max-file: "3"}

# An image of your own, with the programs that tasks run: FROM this one, and COPY them to /etc/rmqcluster/tasks.
# It is root only to run each task as a user of its own, which can read neither the password nor another task's files.
x-worker: &worker
  <<: *service
  user: root
  cap_add: [CHOWN, DAC_OVERRIDE, KILL, SETGID, SETUID]
  image: ${WORKER_IMAGE:-rmqcluster:latest}
  entrypoint: [rmqcluster, worker]
  volumes:
    - {type: tmpfs, target: /tmp, tmpfs: {size: 268435456}}

services:
  # One leads, the other takes over within seconds.
  scheduler:
    <<: *service
    image: ${SCHEDULER_IMAGE:-rmqcluster-scheduler:latest}
    environment:
      RMQCLUSTER_USER: ${MQ_SCHEDULER_USER:-scheduler}
      RMQCLUSTER_PASSWORD_FILE: /run/secrets/mq_scheduler_pass
      RMQCLUSTER_TASKS_RETENTION_DAYS: ${RMQCLUSTER_TASKS_RETENTION_DAYS:-}
      RMQCLUSTER_TASKS_METRICS_PORT: "15680"
      POSTGRES_HOST: postgres
      POSTGRES_DB: ${POSTGRES_DB:-schedulerdb}
      POSTGRES_USER: ${POSTGRES_USER:-scheduler}
      POSTGRES_PASSWORD_FILE: /run/secrets/postgres_pass
    secrets: [mq_scheduler_pass, postgres_pass]
    volumes:
      - {type: tmpfs, target: /tmp, tmpfs: {size: 16777216}}
    deploy:
      <<: *deploy
      replicas: 2
      labels: {rmqcluster.role: scheduler}
      placement: {constraints: ["${SCHEDULER_PLACEMENT:-node.role == manager}"]}
      resources: {limits: {memory: 512M}}

  worker-small:
    <<: *worker
    environment:
      RMQCLUSTER_WORKER_TIER: small
      RMQCLUSTER_WORKER_SLOTS: ${WORKER_SMALL_SLOTS:-2}
      RMQCLUSTER_USER: ${MQ_NODE1_WORKER:-worker1}
      RMQCLUSTER_PASSWORD_FILE: /run/secrets/mq_node1_pass
    secrets: [{source: mq_node1_pass, target: mq_node1_pass, mode: 256}] # 0400: root alone
    deploy:
      <<: *deploy
      labels: {rmqcluster.role: worker}
      placement: {constraints: ["${WORKER_SMALL_PLACEMENT:-node.labels.worker1 == true}"]}
      resources: {limits: {cpus: "${WORKER_SMALL_CPUS:-1}", memory: "${WORKER_SMALL_MEMORY:-1G}"}}

  worker-medium:
    <<: *worker
    environment:
      RMQCLUSTER_WORKER_TIER: medium
      RMQCLUSTER_WORKER_SLOTS: ${WORKER_MEDIUM_SLOTS:-2}
      RMQCLUSTER_USER: ${MQ_NODE2_WORKER:-worker2}
      RMQCLUSTER_PASSWORD_FILE: /run/secrets/mq_node2_pass
    secrets: [{source: mq_node2_pass, target: mq_node2_pass, mode: 256}] # 0400: root alone
    deploy:
      <<: *deploy
      labels: {rmqcluster.role: worker}
      placement: {constraints: ["${WORKER_MEDIUM_PLACEMENT:-node.labels.worker2 == true}"]}
      resources: {limits: {cpus: "${WORKER_MEDIUM_CPUS:-1}", memory: "${WORKER_MEDIUM_MEMORY:-2G}"}}

  worker-large:
    <<: *worker
    environment:
      RMQCLUSTER_WORKER_TIER: large
      RMQCLUSTER_WORKER_SLOTS: ${WORKER_LARGE_SLOTS:-2}
      RMQCLUSTER_USER: ${MQ_NODE3_WORKER:-worker3}
      RMQCLUSTER_PASSWORD_FILE: /run/secrets/mq_node3_pass
    secrets: [{source: mq_node3_pass, target: mq_node3_pass, mode: 256}] # 0400: root alone
    deploy:
      <<: *deploy
      labels: {rmqcluster.role: worker}
      placement: {constraints: ["${WORKER_LARGE_PLACEMENT:-node.labels.worker2 == true}"]}
      resources: {limits: {cpus: "${WORKER_LARGE_CPUS:-2}", memory: "${WORKER_LARGE_MEMORY:-4G}"}}
