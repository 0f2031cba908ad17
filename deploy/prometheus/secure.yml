# Scrapes a secure cluster. Alerts and dashboard rely on the job names and on the label `cluster`.
# docs/operating/monitoring.md#set-up shows how to create the two files and replace TRUST.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: ruvector-cluster
    scheme: https
    tls_config:
      ca_file: ruvector-ca.pem
      server_name: control.TRUST
    authorization:
      credentials_file: ruvector-token
    static_configs:
      - targets: ["10.0.0.1:7000", "10.0.0.2:7000", "10.0.0.3:7000"]
        labels: {cluster: main}
  # If the data nodes are sidecars, name this job ruvector-sidecar.
  - job_name: vector-node
    scheme: https
    tls_config:
      ca_file: ruvector-ca.pem
      server_name: data.TRUST
    authorization:
      credentials_file: ruvector-token
    static_configs:
      - targets: ["10.0.0.11:7100", "10.0.0.12:7100", "10.0.0.13:7100"]
        labels: {cluster: main}
  # For attached servers, keep these jobs instead of vector-node. Otherwise delete them. The targets are the --probe-listen
  # addresses of the sidecars and proxies. They speak plain HTTP even in a secure cluster, so don't send them the token.
  - job_name: ruvector-attach
    static_configs:
      - targets: ["10.0.0.11:7310", "10.0.0.12:7310", "10.0.0.13:7310"]
        labels: {cluster: main}
  - job_name: ruvector-proxy
    static_configs:
      - targets: ["10.0.0.21:7410"]
        labels: {cluster: main}
