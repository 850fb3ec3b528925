# Prometheus without Kubernetes: an example for three nodes, a gateway and a disconnected site.
#
#   prometheus --config.file=docs/prometheus.yml
#
# The alerts need the labels that the chart's ServiceMonitor would set: one `namespace` for a cluster, one `pod` for a process, and jobs
# named NAME-nodes and NAME-gateways. Gateways share a job only if their clients can use any of them, so each site and each mesh gateway
# has its own.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - ../helm/concordat/alerts/concordat.yaml

# A target is the --admin-listen of a process.
scrape_configs:
  - job_name: concordat-nodes
    static_configs:
      - targets: ["node-1.example:7300"]
        labels: { namespace: concordat, pod: node-1 }
      - targets: ["node-2.example:7300"]
        labels: { namespace: concordat, pod: node-2 }
      - targets: ["node-3.example:7300"]
        labels: { namespace: concordat, pod: node-3 }
  - job_name: concordat-gateways
    static_configs:
      - targets: ["gateway-1.example:7401"]
        labels: { namespace: concordat, pod: gateway-1 }
  # Delete this job if you have no site. The Prometheus at a site has only this job.
  - job_name: ship-gateways
    static_configs:
      - targets: ["ship.example:7401"]
        labels: { namespace: concordat, pod: ship-1 }
