# A site that is cut off for weeks, or on a satellite line: gateways alone, in a Kubernetes of their own. docs/operate/sites.md has the steps, and
# docs/operations.md what the release ashore needs (nodes.expose). Install it while the line is up:
#
#   helm install ship ./concordat -n concordat -f values-ship.yaml

site: aurora

nodes:
  enabled: false
  settings:
    # As the nodes have it.
    timing: lan

gateways:
  # Two keep each accepted message on two disks. One is enough on a single machine.
  replicas: 2
  awayDays: 45
  # The nodes.expose.hostnames of the release ashore.
  ordering: ["node-0.shore.example.org:7100", "node-1.shore.example.org:7100", "node-2.shore.example.org:7100"]
  # Optional: refuse every other cluster, also at the first contact. `admin status` shows the id.
  # settings: { cluster_id: "0123456789abcdef0123456789abcdef" }
  # Tokens from ashore expire at sea, so the site needs an issuer of its own. These are its public keys; no other gateway gets them.
  # To trust them for some names only, use siteTokenKeys and settings.site_token_name.
  # For an OpenID Connect provider aboard set settings.oidc_issuer, oidcCa and networkPolicy.egress instead.
  tokenKeys: { configMap: ship-token-keys }
  service:
    type: LoadBalancer

tls:
  mode: certManager
  # That of the release ashore.
  trustDomain: concordat.example.org
  # An issuer that asks the CA ashore while the line is up. Do not take the CA's key aboard: it can sign for nodes and operators.
  issuer:
    name: shore-ca
    kind: ClusterIssuer
  # The line may go just before a renewal, so renewBefore has to cover the lease and a week.
  duration: 2880h
  renewBefore: 1440h
  # The name that clients aboard use.
  gatewayDnsNames: [chat.aurora.example.org]
