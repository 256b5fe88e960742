# ../monitoring/prometheus.yml, with the services of compose.yaml as targets.
global:
  scrape_interval: 5s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: millpond-coordinator
    static_configs:
      - targets: ["coordinator-1:7001", "coordinator-2:7001", "coordinator-3:7001"]

  - job_name: millpond-node
    static_configs:
      - targets: ["node-1:7101", "node-2:7101", "node-3:7101"]

  - job_name: millpond-client
    static_configs:
      - targets: ["mount:7201"]
