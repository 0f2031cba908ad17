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
  # For attached servers, keep these jobs instead of vector-node. Otherwise delete them. The targets are the --probe-listen
  # addresses of the sidecars and proxies.
  - job_name: ruvector-attach
    static_configs:
      - targets: ["10.0.0.11:7310", "10.0.0.12:7310", "10.0.0.13:7310"]
        labels: {cluster: main}
  - job_name: ruvector-proxy
    static_configs:
      - targets: ["10.0.0.21:7410"]
        labels: {cluster: main}
