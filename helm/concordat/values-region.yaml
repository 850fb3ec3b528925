# A region that joins a running cluster, in its own Kubernetes cluster. docs/operate/regions-kubernetes.md has the steps, including how to
# prepare the first release.
#
#   helm install concordat ./concordat -n concordat -f values-region.yaml --wait --wait-for-jobs

# Groups created through this release's gateways are stored on this release's nodes.
region: eu

nodes:
  replicas: 3
  # A second cell in the same region uses 2. A further site of this cell uses the same number, and its own `site`.
  cell: 1
  # Nodes of any release that has already joined.
  join: ["concordat-node-0.main.example.org:7200", "concordat-node-1.main.example.org:7200", "concordat-node-2.main.example.org:7200"]
  bootstrap:
    dataShards: 4
  settings:
    # The same in every release.
    timing: wan
  # Names under this domain must resolve to the per-pod services from every release.
  advertiseDomain: eu.example.org
  perPodService:
    enabled: true
    type: LoadBalancer

# No other release backs up this region's groups. Create the claim first.
backups:
  claim: backups

tls:
  mode: certManager
  # Use the same trust domain in every release, and issuers that share one CA.
  trustDomain: concordat.example.org
  issuer:
    name: concordat-ca
    kind: ClusterIssuer

networkPolicy:
  # The other releases: the addresses that their nodes and gateways connect from, and those of their per-pod services.
  siteCIDRs:
    - 198.51.100.0/24
