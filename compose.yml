# The stack for Docker Swarm. `rmqcluster up` deploys it. By hand, where `up` has made the secrets once:
#   rmqcluster render | docker stack deploy --resolve-image never -c - fog
#
# It is not for Compose. For a cluster on this machine, type in a checkout (docs/install.md#docker-compose):
#   docker compose -f compose.dev.yml up --wait
#
# Variables come from the environment, which `make` fills from .env; .env.example explains each. HASH_… are the exception:
# a Swarm secret or config cannot be changed, so each has a hash of its content in its name, and `make` computes it. The
# secret NAME holds the variable of the same name in capitals.
#
# RMQCLUSTER_SIZE in .env decides how many members there are: those after the last one here are made in its likeness.
# Add services, secrets, configs, networks and volumes of your own as in any Compose file (docs/swarm.md#add-a-service).
version: "3.9"

x-logging: &logging
  driver: json-file
  options: {max-size: 10m, max-file: "3"}

# A virtual address would cut idle connections after 15 minutes, and needs IPVS: names lead to the tasks themselves.
x-deploy: &deploy
  mode: replicated
  replicas: 1
  endpoint_mode: dnsrr
  restart_policy: {condition: any, delay: 2s}
  update_config: {parallelism: 1, order: stop-first, failure_action: pause, monitor: 30s}
  rollback_config: {parallelism: 1, order: stop-first, failure_action: pause, monitor: 30s}

x-deploy-broker: &deploy-broker
  <<: *deploy
  labels: {rmqcluster.role: broker}
  # No limit of processor time: a throttled broker loses its peers. The watermark is a share of the memory limit.
  resources:
    limits: {memory: "${BROKER_MEMORY:-2G}"}
    reservations: {memory: 256M}

x-broker: &broker
  image: ${IMAGE:-rmqcluster:latest}
  environment:
    RMQCLUSTER_HOST_ID: "{{.Node.Hostname}}:{{.Node.ID}}"
    REDIS_HOST: redis
    REDIS_USER: rmqcluster
    POSTGRES_HOST: postgres
    RABBITMQ_LOG_BASE: /tmp # 3.10 opens a file there, although everything is logged to the output
    MQ_ADMIN_USER: ${MQ_ADMIN_USER:-admin} # make adds the other accounts that .env names, and the token of HTTP, as secrets
    RABBITMQ_ERLANG_COOKIE_FILE: /run/secrets/rabbitmq_erlang_cookie
    REDIS_PASS_FILE: /run/secrets/redis_pass
    MQ_ADMIN_PASS_FILE: /run/secrets/mq_admin_pass
    # Set to nothing is not set: then the default holds.
    RMQCLUSTER_PREFIX: ${RMQCLUSTER_PREFIX:-}
    RMQCLUSTER_HEARTBEAT_SECONDS: ${RMQCLUSTER_HEARTBEAT_SECONDS:-}
    RMQCLUSTER_TTL_SECONDS: ${RMQCLUSTER_TTL_SECONDS:-}
    RMQCLUSTER_REDIS_WAIT_SECONDS: ${RMQCLUSTER_REDIS_WAIT_SECONDS:-}
    RMQCLUSTER_MASTER_WAIT_SECONDS: ${RMQCLUSTER_MASTER_WAIT_SECONDS:-}
    RMQCLUSTER_SETTLE_SECONDS: ${RMQCLUSTER_SETTLE_SECONDS:-}
    RMQCLUSTER_STOP_SECONDS: ${RMQCLUSTER_STOP_SECONDS:-}
    RMQCLUSTER_FROZEN_SECONDS: ${RMQCLUSTER_FROZEN_SECONDS:-}
    RMQCLUSTER_PEER_TIMEOUT_SECONDS: ${RMQCLUSTER_PEER_TIMEOUT_SECONDS:-}
    RMQCLUSTER_JOIN: ${RMQCLUSTER_JOIN:-}
    RMQCLUSTER_HTTP_LOGIN_PORT: 15681 # compose.publish.yml publishes it: the other one, 15680, asks for no password
    RMQCLUSTER_HTTP_HOSTS: ${RMQCLUSTER_HTTP_HOSTS:-}
    RMQCLUSTER_SCHEDULER_ADDRESS: scheduler:15680 # of compose.tasks.yml; without it the page shows no tasks
    RMQCLUSTER_LOG: ${RMQCLUSTER_LOG:-}
  secrets:
    - rabbitmq_erlang_cookie
    - redis_pass
    - mq_admin_pass
  configs:
    - {source: rabbitmq_conf, target: /etc/rabbitmq/rabbitmq.conf}
    - {source: enabled_plugins, target: /etc/rabbitmq/enabled_plugins}
    - {source: definitions, target: /etc/rabbitmq/definitions.json}
  networks:
    fog-network:
      aliases: [rabbitmq] # any broker, for clients
  # The health check is the image's: liveness every 5 s, which also gates the service's name.
  stop_grace_period: 55s # Swarm starts the next task after a minute, whether or not the last one has ended
  read_only: true
  cap_drop: [ALL]
  ulimits:
    nofile: {soft: "${BROKER_NOFILE:-65536}", hard: "${BROKER_NOFILE:-65536}"}
  logging: *logging

services:
  rabbitmq1:
    <<: *broker
    hostname: rabbitmq1
    ports: # PUBLISH_CONSOLES=no in .env removes each member's console from its ports
      - {target: 15672, published: "${RABBITMQ1_CONSOLE_PORT:-15672}", protocol: tcp, mode: host}
    volumes:
      - {type: volume, source: rabbitmq1_data, target: /var/lib/rabbitmq}
      - &tmp {type: tmpfs, target: /tmp, tmpfs: {size: 67108864}}
    deploy:
      <<: *deploy-broker
      placement: {constraints: ["${RABBITMQ1_PLACEMENT:-node.labels.manager-master == true}"]}

  rabbitmq2:
    <<: *broker
    hostname: rabbitmq2
    ports:
      - {target: 15672, published: "${RABBITMQ2_CONSOLE_PORT:-15673}", protocol: tcp, mode: host}
    volumes:
      - {type: volume, source: rabbitmq2_data, target: /var/lib/rabbitmq}
      - *tmp
    deploy:
      <<: *deploy-broker
      placement: {constraints: ["${RABBITMQ2_PLACEMENT:-node.labels.manager-rep1 == true}"]}

  rabbitmq3:
    <<: *broker
    hostname: rabbitmq3
    ports:
      - {target: 15672, published: "${RABBITMQ3_CONSOLE_PORT:-15674}", protocol: tcp, mode: host}
    volumes:
      - {type: volume, source: rabbitmq3_data, target: /var/lib/rabbitmq}
      - *tmp
    deploy:
      <<: *deploy-broker
      placement: {constraints: ["${RABBITMQ3_PLACEMENT:-node.labels.manager-rep2 == true}"]}

  # May run on any manager: when its host is lost it starts blank on another, and the brokers fill it again.
  redis:
    image: ${REDIS_IMAGE:-redis:8-alpine}
    hostname: redis
    user: redis
    entrypoint: ["/bin/sh", "/usr/local/etc/redis/start.sh"]
    command: ["/usr/local/etc/redis/redis.conf"]
    environment:
      REDIS_PASS_FILE: /run/secrets/redis_pass
      REDIS_ADMIN_PASS_FILE: /run/secrets/redis_admin_pass
      RMQCLUSTER_PREFIX: ${RMQCLUSTER_PREFIX:-rabbitmq}
    secrets: [redis_pass, redis_admin_pass]
    configs:
      - {source: redis_conf, target: /usr/local/etc/redis/redis.conf}
      - {source: redis_start, target: /usr/local/etc/redis/start.sh}
    networks: [fog-network]
    volumes:
      - {type: volume, source: redis_data, target: /data}
    # Any answer means alive, also "password required" or "loading": no password is needed to ask.
    healthcheck:
      test: ["CMD-SHELL", "redis-cli ping 2>&1 | grep -qE 'PONG|NOAUTH|LOADING'"]
      interval: 5s
      timeout: 30s # Swarm kills what fails its check, and a slow host is no reason for that
      retries: 6
      start_period: 5s
    stop_grace_period: 30s
    read_only: true
    cap_drop: [ALL]
    logging: *logging
    deploy:
      <<: *deploy
      labels: {rmqcluster.role: redis}
      placement: {constraints: ["${REDIS_PLACEMENT:-node.role == manager}"]}
      resources:
        limits: {memory: "${REDIS_MEMORY:-1536M}"}
        reservations: {memory: 64M}

  postgres:
    image: ${POSTGRES_IMAGE:-postgres:18-alpine}
    hostname: postgres
    user: postgres
    entrypoint: ["/bin/sh", "/etc/postgresql/start.sh"]
    command: ["postgres", "-c", "config_file=/etc/postgresql/postgresql.conf"]
    environment:
      POSTGRES_DB: ${POSTGRES_DB:-schedulerdb}
      POSTGRES_USER: ${POSTGRES_USER:-scheduler}
      POSTGRES_PASSWORD_FILE: /run/secrets/postgres_pass
    secrets: [postgres_pass]
    configs:
      - {source: postgresql_conf, target: /etc/postgresql/postgresql.conf}
      - {source: postgres_start, target: /etc/postgresql/start.sh}
    networks: [fog-network]
    volumes:
      - {type: volume, source: postgres_data, target: /var/lib/postgresql}
      - {type: tmpfs, target: /dev/shm, tmpfs: {size: 268435456}} # parallel queries share it; Docker gives 64 MB
      - {type: volume, target: /var/run/postgresql} # its socket: a volume keeps the directory's owner, a tmpfs does not
      - *tmp
    healthcheck:
      test: ["CMD-SHELL", 'pg_isready -q -h 127.0.0.1 -t 25 -U "$$POSTGRES_USER" -d "$$POSTGRES_DB"']
      interval: 5s
      timeout: 60s
      retries: 12
      start_period: 600s # the first start makes the database, and crash recovery can take minutes
    stop_grace_period: 45s
    stop_signal: SIGINT # its "fast" shutdown
    read_only: true
    cap_drop: [ALL]
    logging: *logging
    deploy:
      <<: *deploy
      labels: {rmqcluster.role: postgres}
      placement: {constraints: ["${POSTGRES_PLACEMENT:-node.labels.manager-master == true}"]}
      resources:
        limits: {memory: "${POSTGRES_MEMORY:-1G}"}
        reservations: {memory: 128M}

networks:
  fog-network:
    name: ${FOG_NETWORK:-fog-network}
    driver: overlay
    attachable: true
    # driver_opts: {encrypted: ""}  # this one line encrypts what goes between the hosts

volumes:
  rabbitmq1_data:
  rabbitmq2_data:
  rabbitmq3_data:
  redis_data:
  postgres_data:

configs:
  # Only this hash is required, so that Compose says once where to go.
  rabbitmq_conf:
    name: ${STACK:-fog}_rabbitmq_conf_${HASH_RABBITMQ_CONF:?this file is for rmqcluster up. For Compose use compose.dev.yml, see docs/install.md#docker-compose}
    file: ./rabbitmq.conf
  enabled_plugins:
    name: ${STACK:-fog}_enabled_plugins_${HASH_ENABLED_PLUGINS:-}
    file: ./enabled_plugins
  definitions:
    name: ${STACK:-fog}_definitions_${HASH_DEFINITIONS:-}
    file: ./definitions.json
  redis_conf:
    name: ${STACK:-fog}_redis_conf_${HASH_REDIS_CONF:-}
    file: ./redis.conf
  redis_start:
    name: ${STACK:-fog}_redis_start_${HASH_REDIS_START:-}
    file: ./image/redis-start.sh
  postgresql_conf:
    name: ${STACK:-fog}_postgresql_conf_${HASH_POSTGRESQL_CONF:-}
    file: ./postgresql.conf
  postgres_start:
    name: ${STACK:-fog}_postgres_start_${HASH_POSTGRES_START:-}
    file: ./image/postgres-start.sh

secrets:
  rabbitmq_erlang_cookie: {external: true, name: "${STACK:-fog}_rabbitmq_erlang_cookie_${HASH_RABBITMQ_ERLANG_COOKIE:-}"}
  redis_pass: {external: true, name: "${STACK:-fog}_redis_pass_${HASH_REDIS_PASS:-}"}
  redis_admin_pass: {external: true, name: "${STACK:-fog}_redis_admin_pass_${HASH_REDIS_ADMIN_PASS:-}"}
  mq_admin_pass: {external: true, name: "${STACK:-fog}_mq_admin_pass_${HASH_MQ_ADMIN_PASS:-}"}
  postgres_pass: {external: true, name: "${STACK:-fog}_postgres_pass_${HASH_POSTGRES_PASS:-}"}
