# Scrapes a cluster without TLS. Alerts and dashboard rely on the job names and on the label `cluster`.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: ruvector-cluster
    static_configs:
      - targets: ["10.0.0.1:7000", "10.0.0.2:7000", "10.0.0.3:7000"]
        labels: {cluster: main}
  # If the data nodes are sidecars, name this job ruvector-sidecar.
  - job_name: vector-node
    static_configs:
      - targets: ["10.0.0.11:7100", "10.0.0.12:7100", "10.0.0.13:7100"]
        labels: {cluster: main}
