# Finds every member of the stack by the name that they share.
global: {scrape_interval: 10s, evaluation_interval: 10s}
rule_files: [alerts.yml]
alerting:
  alertmanagers:
    - static_configs: [{targets: ["alertmanager:9093"]}]
scrape_configs:
  - job_name: rmqcluster
    dns_sd_configs:
      - {names: [rabbitmq], type: A, port: 15680, refresh_interval: 10s}
  - job_name: rmqcluster-tasks # where the stack has TASKS=1
    dns_sd_configs:
      - {names: [scheduler], type: A, port: 15680, refresh_interval: 10s}
  - job_name: rabbitmq # the brokers' own metrics
    dns_sd_configs:
      - {names: [rabbitmq], type: A, port: 15692, refresh_interval: 10s}
    # TLS=1 closes that port. Change it to 15691, and uncomment these lines and the two in compose.monitoring.yml:
    # scheme: https
    # tls_config: {ca_file: ca.pem, server_name: rabbitmq}
