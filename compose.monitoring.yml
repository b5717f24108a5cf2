# Prometheus with the alerts, Alertmanager, and Grafana with the dashboard, on the network of a stack that runs:
#   docker secret create grafana_admin_pass FILE     # the password of Grafana's account admin
#   docker stack deploy -c compose.monitoring.yml monitoring
# Only Grafana is published: the others ask for no login.
version: "3.9"

x-deploy: &deploy
  endpoint_mode: dnsrr
  placement: {constraints: [node.role == manager], max_replicas_per_node: 1}

# Locks the volume at $0, then becomes the server. Prometheus has such a lock of its own.
x-locked: &locked |
  exec 9<"$$0"
  flock -n 9 || { echo "not starting: $$0 cannot be locked. Does another container use the volume? See docker ps" >&2; exit 75; }
  exec "$$@"

services:
  prometheus:
    image: ${PROMETHEUS_IMAGE:-prom/prometheus:latest}
    command: [--config.file=/etc/prometheus/prometheus.yml, --storage.tsdb.path=/prometheus]
    configs:
      - {source: prometheus, target: /etc/prometheus/prometheus.yml}
      - {source: alerts, target: /etc/prometheus/alerts.yml}
      # - {source: broker_ca, target: /etc/prometheus/ca.pem} # with TLS=1
    networks: [fog-network]
    volumes:
      - {type: volume, source: prometheus_data, target: /prometheus}
    deploy: *deploy

  alertmanager:
    image: ${ALERTMANAGER_IMAGE:-prom/alertmanager:latest}
    entrypoint: [/bin/sh, -c, *locked, /alertmanager, /bin/alertmanager]
    command: [--config.file=/etc/alertmanager/alertmanager.yml, --storage.path=/alertmanager]
    configs:
      - {source: alertmanager, target: /etc/alertmanager/alertmanager.yml}
    networks: [fog-network]
    volumes:
      - {type: volume, source: alertmanager_data, target: /alertmanager}
    deploy: *deploy

  grafana:
    image: ${GRAFANA_IMAGE:-grafana/grafana:latest}
    entrypoint: [/bin/sh, -c, *locked, /var/lib/grafana, /run.sh]
    environment: {GF_SECURITY_ADMIN_PASSWORD__FILE: /run/secrets/grafana_admin_pass}
    secrets: [grafana_admin_pass]
    configs:
      - {source: grafana_sources, target: /etc/grafana/provisioning/datasources/rmqcluster.yml}
      - {source: grafana_dashboards, target: /etc/grafana/provisioning/dashboards/rmqcluster.yml}
      - {source: dashboard, target: /etc/grafana/dashboards/rmqcluster.json}
    networks: [fog-network]
    ports:
      - {target: 3000, published: 3000, protocol: tcp, mode: host}
    volumes:
      - {type: volume, source: grafana_data, target: /var/lib/grafana}
    deploy: *deploy

networks:
  fog-network: {external: true, name: "${FOG_NETWORK:-fog-network}"}

secrets:
  grafana_admin_pass: {external: true}

volumes:
  prometheus_data:
  alertmanager_data:
  grafana_data:

configs:
  prometheus: {file: ./monitoring/prometheus.yml}
  alerts: {file: ./monitoring/alerts.yml}
  # broker_ca: {file: ./tls/STACK/ca.pem} # with TLS=1: your stack's name, or the file in TLS_CA
  alertmanager: {file: ./monitoring/alertmanager.yml}
  grafana_sources: {file: ./monitoring/grafana-sources.yml}
  grafana_dashboards: {file: ./monitoring/grafana-dashboards.yml}
  dashboard: {file: ./monitoring/dashboard.json}
