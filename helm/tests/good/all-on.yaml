# Everything that can be switched on.
site: harbour
nodes:
  replicas: 5
  settings: { timing: region, snapshot_every: 200000, keep_entries: 50000, leader_placement: off }
  topologySpread: { minDomains: 3 }
  retention: { entries: 100000, hours: 720 }
  advertiseDomain: nodes.harbour.example
  perPodService: { enabled: true, annotations: { example.com/class: internal } }
  persistence: { size: 100Gi, storageClass: fast }
  tolerations: [{ key: dedicated, operator: Exists }]
  nodeSelector: { disk: nvme }
  podAnnotations: { example.com/a: b }
  join: []
  extraEnv:
    - { name: TZ, value: UTC }
    - { name: CONCORDAT_LOG, value: debug }
    - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
    - { name: POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
    - { name: CONCORDAT_ADVERTISE, value: "$(POD_IP):7100" }
gateways:
  attachments:
    s3: { bucket: files, endpoint: "https://s3.example:8333", region: eu, secret: s3-keys, ca: { configMap: s3-ca } }
    retainDays: 30
    storeBytes: 1099511627776
  apns: { secret: push, keyId: KEY1234567, teamId: TEAM123456, topic: com.example.chat }
  fcm: { secret: push }
  quotas: { client_entries: 500, group_subscriptions: 10000 }
  mesh: { peers: ["mesh.example:7403"], streamBytes: 16777216, totalBytes: 1073741824 }
  extraEnv:
    - { name: CONCORDAT_TOKEN_KEYS, value: /keys/tokens.json }
    - { name: CONCORDAT_TOKEN_AUDIENCE, value: harbour }
    - { name: CONCORDAT_LOG, value: "$(CONCORDAT_LOG),h2=off" }
  extraVolumes: [{ name: keys, secret: { secretName: token-keys } }]
  extraVolumeMounts: [{ name: keys, mountPath: /keys, readOnly: true }]
  relay: ["concordat-gateway-0.b.example:7402"]
  advertiseDomain: gateways.harbour.example
  perPodService: { enabled: true }
  autoscaling: { enabled: true, minReplicas: 3, maxReplicas: 100 }
  ingress: { enabled: true, className: nginx, host: mls.example, tlsSecret: public-tls, annotations: { nginx.ingress.kubernetes.io/proxy-body-size: 1g } }
  route: { enabled: true, parentRefs: [{ name: public }], hostnames: [mls.example] }
  service: { type: LoadBalancer, port: 443, appProtocol: https, annotations: { example.com/lb: nlb } }
  cipherSuites: [p384, p256]
  publicTest: { url: "https://mls.example", token: { secret: check-token } }
backups:
  claim: backups
  schedule: "@weekly"
  maxAgeHours: 170
  copy:
    image: rclone/rclone
    args: [sync, /backups, "store:concordat-backups"]
    envFrom: [{ secretRef: { name: object-store } }]
operator:
  extraVolumes: [{ name: backups, persistentVolumeClaim: { claimName: backups } }]
  extraVolumeMounts: [{ name: backups, mountPath: /backups }]
tracing: { endpoint: "http://collector.monitoring:4318", env: [{ name: OTEL_TRACES_SAMPLER, value: always_on }] }
tls: { caBundle: { configMap: cas }, crl: { secret: revoked, key: list }, issuer: { name: ca, kind: AWSPCAClusterIssuer, group: awspca.cert-manager.io }, privateKey: { algorithm: RSA, size: 3072 }, trustDomain: concordat.example, gatewayDnsNames: [mls.example] }
networkPolicy:
  clients: [{ ipBlock: { cidr: 10.0.0.0/8 } }]
  monitoring: [{ namespaceSelector: { matchLabels: { name: monitoring } } }]
  siteCIDRs: [192.0.2.0/24, "2001:db8::/32"]
  kubernetes: [{ ipBlock: { cidr: 10.96.0.1/32 } }]
  egress: [{ ports: [{ port: 9000 }] }]
monitoring:
  serviceMonitor: { enabled: true, labels: { release: prometheus } }
  prometheusRule: { enabled: true }
  dashboards: { enabled: true }
imagePullSecrets: [{ name: registry }]
image: { tag: 20260131 }
podSecurityContext: { runAsUser: 1000700000, runAsGroup: null }
