# One cluster across three sites, with one release per site, each in its own Kubernetes cluster. Install the first site with this file, and
# the others with the overrides described in the comments. Five nodes in total tolerate the loss of any one site.
#
#   helm install concordat ./concordat -n concordat -f values-sites.yaml
#   helm install concordat ./concordat -n concordat -f values-sites.yaml -f values-site-b.yaml

# Use site-b and site-c at the other sites.
site: site-a

nodes:
  # 2 at site-a, 2 at site-b, 1 at site-c.
  replicas: 2
  settings:
    # The same at every site.
    timing: wan
  # At the other sites, list the first site's nodes:
  # ["concordat-node-0.site-a.example.org:7200", "concordat-node-1.site-a.example.org:7200"].
  # After they have joined, list their nodes here, so that the first site never bootstraps again.
  join: []
  # Names under this domain must resolve to the per-pod services from every site.
  advertiseDomain: site-a.example.org
  perPodService:
    enabled: true
    type: LoadBalancer

gateways:
  replicas: 2
  # The other sites' gateways: ["concordat-gateway-0.site-b.example.org:7402", ...].
  relay: []
  advertiseDomain: site-a.example.org
  perPodService:
    enabled: true

tls:
  mode: certManager
  # Use the same trust domain at every site, and issuers that share one CA.
  trustDomain: concordat.example.org
  issuer:
    name: concordat-ca
    kind: ClusterIssuer

networkPolicy:
  siteCIDRs:
    - 198.51.100.0/24
    - 203.0.113.0/24
