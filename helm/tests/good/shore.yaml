# Nodes that sites reach in both ways, and a route for browsers.
nodes:
  maxAwayDays: 60
  expose:
    hostnames: [node-0.shore.example.org, node-1.shore.example.org]
    route: { enabled: true, parentRefs: [{ name: public, sectionName: passthrough }] }
    service: { enabled: true, port: 443, annotations: { example.com/lb: nlb } }
gateways:
  route: { enabled: true, kind: HTTPRoute, parentRefs: [{ name: public }], hostnames: [mls.example], backendTLS: { caConfigMap: cas } }
  publicTest: { url: "https://mls.example", token: { secret: check-token }, ca: { configMap: public-ca } }
tls: { issuer: { name: ca }, trustDomain: concordat.example.org }
networkPolicy: { remoteGateways: [{ ipBlock: { cidr: 203.0.113.0/24 } }] }
