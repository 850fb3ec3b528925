# A site of a second cell in the first region, in the same Kubernetes cluster as the first release.
site: hall-b
nodes: { cell: 2, join: ["concordat-ordering.first.svc.cluster.local:7200"] }
tls: { issuer: { name: ca }, trustDomain: concordat.first }
networkPolicy: { sitePeers: [{ namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: first } } }] }
