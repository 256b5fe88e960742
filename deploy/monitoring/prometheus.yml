# Settings for a Prometheus that watches one cluster. The alerts and dashboards need these names of jobs.
#
#   prometheus --config.file prometheus.yml
#
# Processes serve metrics to other hosts with `--admin IP:PORT --insecure-plaintext`.
global:
  scrape_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: millpond-coordinator
    static_configs:
      - targets: ["10.0.0.1:7001"]

  - job_name: millpond-node
    static_configs:
      - targets: ["10.0.0.2:7101", "10.0.0.3:7101"]

  # Mounts and gateways. They come and go with their work, so one that is down raises no alert.
  - job_name: millpond-client
    static_configs:
      - targets: ["10.0.0.4:7201"]
