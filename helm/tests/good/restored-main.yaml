# The first node of a restored main/1, with the directory of the cells that survived.
nodes: { replicas: 1, restore: { claim: backups, folder: monday, directoryFrom: [eu, us west] } }
tls: { issuer: { name: ca } }
