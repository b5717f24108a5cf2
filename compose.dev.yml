# Three members on one machine, for development and CI. docs/install.md#docker-compose explains it.
#   docker compose -f compose.dev.yml up --wait
#   export AMQP_URL=$(docker compose -f compose.dev.yml exec -T proxy cat /run/secrets/amqp_url)
# Its variables begin with DEV_, because Compose also reads the .env of a stack in this directory.
name: rmqcluster-dev

x-logging: &logging {driver: json-file, options: {max-size: 10m, max-file: "3"}}

x-image: &image
  # Compose builds only a missing image. An earlier release's would refuse this file's settings, and another project's
  # may have other plugins, or another RabbitMQ.
  image: rmqcluster-dev:0.20.0-${COMPOSE_PROJECT_NAME}
  pull_policy: never # the service `secrets` builds it
  logging: *logging

x-member: &member
  <<: *image
  environment: &environment
    RABBITMQ_ERLANG_COOKIE_FILE: /run/secrets/cookie
    REDIS_PASS_FILE: /run/secrets/redis_pass
    MQ_ADMIN_USER: admin
    MQ_ADMIN_PASS_FILE: /run/secrets/admin_pass
    MQ_APP1_USER: app1
    MQ_APP1_PASS_FILE: /run/secrets/app1_pass
    MQ_APP1_VHOST: app1
    RMQCLUSTER_QUORUM_VHOSTS: all
    RMQCLUSTER_REMOVE_TEMPORARY_QUEUES: unreachable
    RMQCLUSTER_TRANSIENT_QUEUES: "true"
    RMQCLUSTER_MQTT_QUORUM_SESSIONS: "true"
    RMQCLUSTER_COPY_RESULTS: "false"
    RMQCLUSTER_REPLICAS_MAX: "7"
    RMQCLUSTER_REPLAY_HOURS: "24"
    RMQCLUSTER_HOST_ID: compose # a wiped member heals by itself only on the host that had its data
    RMQCLUSTER_SETUP: compose
    COMPOSE_PROJECT_NAME: ${COMPOSE_PROJECT_NAME} # for the commands that `status` advises
    RMQCLUSTER_MEMBERS_PER_HOST: "3"
    RMQCLUSTER_CONSOLE_URL: http://127.0.0.1:${DEV_MANAGEMENT_PORT:-15672}/
  depends_on: [redis, rabbitmq-web]
  restart: unless-stopped
  stop_grace_period: 55s # by default, Compose kills a broker that has not stopped within 10 s
  healthcheck: {interval: 1m} # only Swarm needs it more often, and each check starts a process
  ulimits: {nofile: 4096} # engines default to anything from 1024 to a billion

x-haproxy: &haproxy
  image: ${DEV_PROXY_IMAGE:-haproxy:3.2-alpine}
  user: root # the checkout may be closed to other users
  restart: unless-stopped
  stop_signal: SIGTERM
  logging: *logging

services:
  secrets: # generates those that are missing, and exits
    <<: *image
    build: {context: ., args: {BASE: "${DEV_RABBITMQ_BASE:-rabbitmq:4.4-management}"}}
    entrypoint: [sh, -ec]
    command:
      - |
        for name in cookie redis_pass admin_pass app1_pass; do
          [ -s $$name ] || python3 -c 'import secrets; print(secrets.token_hex(24))' >$$name
        done
        echo "amqp://app1:$$(cat app1_pass)@127.0.0.1:${DEV_AMQP_PORT:-5672}/app1" >amqp_url
        echo "amqp://app1:$$(cat app1_pass)@$$PROXY_HOST:5672/app1" >container_amqp_url
        [ -z "$$URL_DIRECTORY" ] || cp container_amqp_url "$$URL_DIRECTORY"
    environment: {PROXY_HOST: proxy}
    volumes: ["secrets:/var/lib/rabbitmq"]

  redis:
    image: ${DEV_REDIS_IMAGE:-redis:8-alpine}
    user: redis
    entrypoint: [sh, -ec]
    command:
      - |
        # Redis would refuse a file with a torn write at every start.
        manifest=appendonlydir/appendonly.aof.manifest
        if [ -e $$manifest ] && ! { grep -q '^file ' $$manifest && redis-check-aof $$manifest; }; then
          rm -rf appendonlydir.damaged; mv appendonlydir appendonlydir.damaged
        fi
        exec redis-server --appendonly yes --notify-keyspace-events Ex - <<END
        requirepass $$(cat /run/secrets/redis_pass)
        END
    volumes: ["redis:/data", &secrets "secrets:/run/secrets:ro"]
    depends_on: {secrets: {condition: service_completed_successfully}}
    restart: unless-stopped
    logging: *logging

  rabbitmq1:
    <<: *member
    hostname: rabbitmq1
    volumes: ["rabbitmq1:/var/lib/rabbitmq", *secrets]
    ports: ["127.0.0.1::15672", "127.0.0.1::15680"] # any free ones, for `docker compose port rabbitmq1`
  rabbitmq2:
    <<: *member
    hostname: rabbitmq2
    volumes: ["rabbitmq2:/var/lib/rabbitmq", *secrets]
  rabbitmq3:
    <<: *member
    hostname: rabbitmq3
    volumes: ["rabbitmq3:/var/lib/rabbitmq", *secrets]

  rabbitmq-web: # the status page and the management UI; unlike `proxy`, it also runs while the cluster is not whole
    <<: *haproxy
    volumes: ["./image/web-proxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro,z"]
    ports: ["127.0.0.1:${DEV_MANAGEMENT_PORT:-15672}:15672", "127.0.0.1:${DEV_STATUS_PORT:-15680}:15680"]

  ready: # exits when the accounts exist and every queue has its replicas
    <<: *image
    entrypoint: [rmqcluster, wait, --whole, --timeout, "600"]
    environment: *environment
    volumes: [*secrets]
    depends_on: [rabbitmq1, rabbitmq2, rabbitmq3]

  proxy: # one address for all members
    <<: *haproxy
    volumes: ["./haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro,z", *secrets]
    tmpfs: [/run]
    ports:
      - 127.0.0.1:${DEV_AMQP_PORT:-5672}:5672
      # Free ports by default: a plugin that is off must not keep the cluster from starting beside another broker.
      - 127.0.0.1:${DEV_MQTT_PORT:-}:1883
      - 127.0.0.1:${DEV_STOMP_PORT:-}:61613
    healthcheck: {test: test -S /run/haproxy.sock, interval: 20s, start_period: 1m}
    depends_on: {ready: {condition: service_completed_successfully}}

volumes: {secrets: {}, redis: {}, rabbitmq1: {}, rabbitmq2: {}, rabbitmq3: {}}
