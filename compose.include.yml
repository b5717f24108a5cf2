# compose.dev.yml for an application's `include:`. Every service and volume begins with "rabbitmq", so the application
# can have a `redis`, a `proxy` and `secrets` of its own. docs/install.md#docker-compose has the recipe.

x-member: &member
  environment: {REDIS_HOST: rabbitmq-redis}
  depends_on: !override [rabbitmq-redis, rabbitmq-web]

services:
  rabbitmq-secrets:
    extends: {file: compose.dev.yml, service: secrets}
    # The application mounts rabbitmq-url, which has its URL and no other secret.
    user: root # who owns that volume
    environment: {PROXY_HOST: rabbitmq-proxy, URL_DIRECTORY: /run/url}
    volumes: !override ["rabbitmq-secrets:/var/lib/rabbitmq", "rabbitmq-url:/run/url"]

  rabbitmq-redis:
    extends: {file: compose.dev.yml, service: redis}
    volumes: !override ["rabbitmq-redis:/data", &secrets "rabbitmq-secrets:/run/secrets:ro"]
    depends_on: !override {rabbitmq-secrets: {condition: service_completed_successfully}}

  rabbitmq1:
    <<: *member
    extends: {file: compose.dev.yml, service: rabbitmq1}
    volumes: [*secrets]
  rabbitmq2:
    <<: *member
    extends: {file: compose.dev.yml, service: rabbitmq2}
    volumes: [*secrets]
  rabbitmq3:
    <<: *member
    extends: {file: compose.dev.yml, service: rabbitmq3}
    volumes: [*secrets]

  rabbitmq-web:
    extends: {file: compose.dev.yml, service: rabbitmq-web}

  rabbitmq-ready:
    extends: {file: compose.dev.yml, service: ready}
    environment: {REDIS_HOST: rabbitmq-redis}
    volumes: [*secrets]

  rabbitmq-proxy:
    extends: {file: compose.dev.yml, service: proxy}
    volumes: [*secrets]
    depends_on: !override {rabbitmq-ready: {condition: service_completed_successfully}}

volumes: {rabbitmq-secrets: {}, rabbitmq-url: {}, rabbitmq-redis: {}, rabbitmq1: {}, rabbitmq2: {}, rabbitmq3: {}}
