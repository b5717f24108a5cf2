# On request only: the hosts' own ports, beside compose.yml. In .env, PUBLISH=1 opens AMQP and the status page (with a login),
# PUBLISH_REDIS=1 opens Redis, and PUBLISH_POSTGRES=1 PostgreSQL. Further members count on from the ports of the last one here.
# Host-mode ports listen on every interface of the host; a firewall decides who gets there.
version: "3.9"

services:
  rabbitmq1:
    ports:
      - {target: 5672, published: "${RABBITMQ1_AMQP_PORT:-5672}", protocol: tcp, mode: host}
      - {target: 15681, published: "${RABBITMQ1_PAGE_PORT:-15680}", protocol: tcp, mode: host}
  rabbitmq2:
    ports:
      - {target: 5672, published: "${RABBITMQ2_AMQP_PORT:-5673}", protocol: tcp, mode: host}
      - {target: 15681, published: "${RABBITMQ2_PAGE_PORT:-15681}", protocol: tcp, mode: host}
  rabbitmq3:
    ports:
      - {target: 5672, published: "${RABBITMQ3_AMQP_PORT:-5674}", protocol: tcp, mode: host}
      - {target: 15681, published: "${RABBITMQ3_PAGE_PORT:-15682}", protocol: tcp, mode: host}
  redis:
    ports:
      - {target: 6379, published: "${REDIS_PUBLISHED_PORT:-6379}", protocol: tcp, mode: host}
  postgres:
    ports:
      - {target: 5432, published: "${POSTGRES_PUBLISHED_PORT:-5432}", protocol: tcp, mode: host}
