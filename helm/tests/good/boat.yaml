# The smallest site: one gateway, a certificate that was brought aboard, and an identity provider there.
region: eu
nodes: { enabled: false }
gateways:
  replicas: 1
  attachments: { folder: /data/files }
  awayDays: 365
  ordering: ["a.shore.example.org:443", "b.shore.example.org:443", "[2001:db8::1]:7100"]
  settings: { cluster_id: "0123456789abcdef0123456789abcdef", oidc_issuer: "https://login.boat.example" }
  oidcCa: { secret: login-ca }
tls: { mode: secrets, secrets: { gateway: gateway-tls } }
networkPolicy: { siteCIDRs: [198.51.100.0/24], egress: [{ ports: [{ port: 8443 }] }] }
monitoring: { serviceMonitor: { enabled: true }, prometheusRule: { enabled: true } }
