# Three members and Redis on a Swarm, without the rmqcluster command. docs/swarm.md#a-plain-stack has the labels and the secrets.
#   docker stack deploy -c stack.yml mq
# Change one member per deployment: Swarm restarts all changed services at once, so an edit of x-member is an outage.
version: "3.9"

x-deploy: &deploy
  endpoint_mode: dnsrr # a virtual address would cut idle connections
  resources: {limits: {memory: 2G}}

x-member: &member
  environment: &environment
    RABBITMQ_ERLANG_COOKIE_FILE: /run/secrets/mq_cookie
    REDIS_PASS_FILE: /run/secrets/mq_redis_pass
    REDIS_HOST: mq-redis
    MQ_ADMIN_USER: admin
    MQ_ADMIN_PASS_FILE: /run/secrets/mq_admin_pass
    MQ_APP1_USER: app1
    MQ_APP1_PASS_FILE: /run/secrets/mq_app1_pass
    MQ_APP1_VHOST: app1
    RMQCLUSTER_QUORUM_VHOSTS: all
    RMQCLUSTER_REMOVE_TEMPORARY_QUEUES: unreachable
    RMQCLUSTER_TRANSIENT_QUEUES: "true"
    RMQCLUSTER_MQTT_QUORUM_SESSIONS: "true"
    RMQCLUSTER_COPY_RESULTS: "false"
    RMQCLUSTER_REPLICAS_MAX: "7"
    RMQCLUSTER_REPLAY_HOURS: "24"
    RMQCLUSTER_HOST_ID: "{{.Node.Hostname}}:{{.Node.ID}}"
    RMQCLUSTER_SETUP: stack
  secrets: [mq_cookie, mq_redis_pass, mq_admin_pass, mq_app1_pass]
  networks: {default: {aliases: [rabbitmq]}} # any member, for clients
  stop_grace_period: 55s
  cap_drop: [ALL]
  ulimits: {nofile: "${BROKER_NOFILE:-65536}"}
  logging: &logging {driver: json-file, options: {max-size: 10m, max-file: "3"}}

services:
  rabbitmq1:
    <<: *member
    image: ${RABBITMQ1_IMAGE:?see docs/swarm.md#a-plain-stack}
    hostname: rabbitmq1
    volumes: ["rabbitmq1:/var/lib/rabbitmq"]
    deploy: {<<: *deploy, placement: {constraints: [node.labels.rabbitmq1 == true]}}
  rabbitmq2:
    <<: *member
    image: ${RABBITMQ2_IMAGE:?see docs/swarm.md#a-plain-stack}
    hostname: rabbitmq2
    volumes: ["rabbitmq2:/var/lib/rabbitmq"]
    deploy: {<<: *deploy, placement: {constraints: [node.labels.rabbitmq2 == true]}}
  rabbitmq3:
    <<: *member
    image: ${RABBITMQ3_IMAGE:?see docs/swarm.md#a-plain-stack}
    hostname: rabbitmq3
    volumes: ["rabbitmq3:/var/lib/rabbitmq"]
    deploy: {<<: *deploy, placement: {constraints: [node.labels.rabbitmq3 == true]}}

  # Not `redis`, which an application on this network may have too. On another host, the members fill it again.
  mq-redis:
    image: ${REDIS_IMAGE:-redis:8-alpine}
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
        user default on #$$(tr -d '\r\n' </run/secrets/mq_redis_pass | sha256sum | cut -c1-64) ~* &* +@all
        END
    secrets: [mq_redis_pass]
    volumes: ["redis:/data"]
    cap_drop: [ALL]
    logging: *logging
    deploy: *deploy

networks:
  default: {driver: overlay, attachable: true}

volumes: {redis: {}, rabbitmq1: {}, rabbitmq2: {}, rabbitmq3: {}}

secrets:
  mq_cookie: {external: true}
  mq_redis_pass: {external: true}
  mq_admin_pass: {external: true}
  mq_app1_pass: {external: true}
