# A site that is offline for weeks or has a satellite uplink. It runs only gateways, in its own Kubernetes cluster.
# docs/operate/site-setup.md has the steps, including the values for the main site (nodes.expose). Install it while the uplink is up:
#
#   helm install ship ./concordat -n concordat -f values-ship.yaml

site: aurora

nodes:
  enabled: false
  settings:
    # Must match the nodes' setting.
    timing: lan

gateways:
  # Two replicas store each accepted message on two disks. One is enough on a single machine.
  replicas: 2
  awayDays: 45
  # The nodes.expose.hostnames of the main site's release.
  ordering: ["node-0.shore.example.org:7100", "node-1.shore.example.org:7100", "node-2.shore.example.org:7100"]
  # Optional: reject any other cluster, even on first contact. `admin status` shows the id.
  # settings: { cluster_id: "0123456789abcdef0123456789abcdef" }
  # Tokens from the main site expire while the site is offline, so it needs a local issuer. These are that issuer's public keys. Do not
  # configure them on any other gateway.
  # To trust them only for certain names, use siteTokenKeys and settings.site_token_name.
  # For a local OpenID Connect provider, set settings.oidc_issuer, oidcCa and networkPolicy.egress instead.
  tokenKeys: { configMap: ship-token-keys }
  service:
    type: LoadBalancer

tls:
  mode: certManager
  # Must match the main site's trust domain.
  trustDomain: concordat.example.org
  # An issuer that calls the main site's CA while the uplink is up. Do not store the CA's key at the site: it can sign node and operator
  # certificates.
  issuer:
    name: shore-ca
    kind: ClusterIssuer
  # The uplink may fail just before a renewal, so renewBefore must cover the lease plus a week.
  duration: 2880h
  renewBefore: 1440h
  # The name that clients at the site use.
  gatewayDnsNames: [chat.aurora.example.org]
