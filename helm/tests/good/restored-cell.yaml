# The first node of a cell that is restored into its running cluster.
region: eu
nodes:
  replicas: 1
  join: ["concordat-node-0.main.example.org:7200"]
  restore: { claim: backups, folder: monday, clusterId: "0123456789abcdef0123456789abcdef", ignoreDirectory: true }
tls: { issuer: { name: ca }, trustDomain: concordat.example.org }
networkPolicy: { siteCIDRs: [198.51.100.0/24] }
