# A running release whose nodes move to another domain.
nodes: { advertiseDomain: new.example, extraDomains: [old.example, new.example], updateAddresses: true, perPodService: { enabled: true } }
tls: { issuer: { name: ca } }
