# Prometheus without Kubernetes: an example for three nodes and a gateway.
#
#   prometheus --config.file=docs/prometheus.yml
#
# The alerts tell clusters apart by the label `namespace` and processes by `pod`, which Prometheus sets by itself on Kubernetes. Here they are
# set by hand: one `namespace` for a cluster, one `pod` for a process. Keep the name of the job, and `node` or `gateway` in each `pod`: the
# alerts recognize a process that has never answered by them.
global:
  scrape_interval: 15s

rule_files:
  - ../helm/concordat/alerts/concordat.yaml

scrape_configs:
  - job_name: concordat
    static_configs:
      # --admin-listen of each process
      - targets: ["node-1.example:7300"]
        labels: { namespace: concordat, pod: node-1 }
      - targets: ["node-2.example:7300"]
        labels: { namespace: concordat, pod: node-2 }
      - targets: ["node-3.example:7300"]
        labels: { namespace: concordat, pod: node-3 }
      - targets: ["gateway-1.example:7401"]
        labels: { namespace: concordat, pod: gateway-1 }
