# The first node of a recovered cluster, behind a route that passes TLS through.
nodes: { replicas: 1, recover: { claim: data-former-node-2 }, stopHoldSeconds: 0 }
gateways:
  settings: { cluster_id: "0123456789abcdef0123456789abcdef" }
  route: { enabled: true, kind: TLSRoute, parentRefs: [{ name: public, sectionName: tls }], hostnames: [mls.example] }
  publicTest: { url: "https://mls.example" }
tls: { issuer: { name: ca }, caBundle: { secret: cas } }
