# A release contains the nodes and gateways of one site, or only its gateways (values-ship.yaml).
# values.schema.json validates every value. See docs/operate/install.md.

image:
  repository: concordat
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

nameOverride: ""
fullnameOverride: ""
clusterDomain: cluster.local

# The name of this site. Leave empty if there is only one.
site: ""
# The region that stores the groups created through this release's gateways, and that its nodes belong to. Nodes of any region but main
# need nodes.join. See docs/operate/regions-kubernetes.md.
region: main

serviceAccount:
  create: true
  # Defaults to the release name.
  name: ""
  # Create the RBAC roles that let nodes read their desired replica count. If you lack permission to create roles, have an administrator
  # create them (`helm template` prints them).
  roles: true
  annotations: {}

# The ordering nodes, which run Raft. Use an odd number, and five in total for a cluster that spans three sites.
nodes:
  # false installs only gateways, which connect to gateways.ordering. It omits the nodes, the bootstrap job and the operator pod.
  enabled: true
  replicas: 3
  # Keys of the TOML configuration file of `ordering-service serve`. See `ordering-service serve --help`.
  settings:
    timing: lan
  # How many of each group's newest entries to keep, and for how many hours. 0 keeps everything. A group can set its own limits, up to
  # entriesMax and hoursMax (0 means no maximum). Use the same values at every site.
  retention:
    entries: 0
    hours: 0
    entriesMax: 0
    hoursMax: 0
  # The longest lease granted to a site, regardless of its gateways.awayDays. 0 grants no leases. Use the same value for all nodes.
  maxAwayDays: 90
  # Peer addresses (host:7200) of nodes at other sites, at least one of which is already a member. If set, this release's nodes join that
  # cluster instead of bootstrapping a new one.
  join: []
  # The number of these nodes' cell within the region. A further cell adds capacity. Releases with the same region and number are sites of
  # one cell. Neither can change after the nodes have joined.
  cell: 1
  # A job that bootstraps the cluster once, from the first release's nodes. In any cell but main/1, it adds the cell's shards instead.
  bootstrap:
    enabled: true
    # The number of Raft groups that MLS groups are distributed over. Use 4 for a cell that joins, where an upgrade can also raise the
    # number. For main/1 it counts only at bootstrap: use `admin add-shards` later.
    dataShards: 2
    # How long to wait for the nodes to start.
    waitSeconds: 300
  # Create a new cluster from the backup in this folder of a PersistentVolumeClaim. Set replicas to 1 during the restore.
  restore:
    claim: ""
    folder: ""
    # For any cell but main/1: the id of the running cluster, which the restored cell joins.
    clusterId: ""
    # Go on although the directory disagrees with the backup. You must repeat lost revocations and erasures; a moved shard may be lost.
    ignoreDirectory: false
    # For main/1: other folders of the claim, with backups of the other cells. The newest copy of the directory is restored.
    directoryFrom: []
  # Create a new cluster from the PersistentVolumeClaim of one stopped node, after a majority is permanently lost. Set replicas to 1 during
  # the recovery.
  recover:
    claim: ""
  # Nodes read their desired replica count from the Kubernetes API, and leave the cluster when they are scaled away.
  shrink:
    enabled: true
  # How long a node keeps serving after its pod is deleted if the quorum depends on it, as in an upgrade while another node is down. 0
  # disables waiting. Requires shrink.enabled, which lets nodes distinguish an upgrade from an uninstall.
  stopHoldSeconds: 86400
  # Other sites reach pod NAME at NAME.domain. Leave empty if the nodes are only used inside this Kubernetes cluster.
  advertiseDomain: ""
  # Domains that get certificate names and DNS records as advertiseDomain does, but are not advertised. To change advertiseDomain in a
  # running cluster, list the new domain here first, and keep the previous one here until every node has restarted.
  extraDomains: []
  # A node that is already a member replaces its addresses and site in the cluster when it starts with different ones.
  updateAddresses: false
  # Create a service of this type for each pod, so that other sites can reach the nodes.
  perPodService:
    enabled: false
    type: LoadBalancer
    # The hostname annotations of external-dns are added if advertiseDomain or extraDomains is set.
    annotations: {}
  # Expose the nodes' API to gateways with awayDays. TLS is passed through, because nodes verify the gateways' certificates. The Raft port
  # is not exposed. Requires networkPolicy.remoteGateways.
  expose:
    # The names that sites use in gateways.ordering. The first maps to node 0, the second to node 1, and so on. List at least two. They are
    # added to the nodes' certificate.
    hostnames: []
    # Create a Gateway API TLSRoute for each name. The listener must use TLS passthrough.
    route:
      enabled: false
      apiVersion: gateway.networking.k8s.io/v1
      parentRefs: []
      annotations: {}
    # Alternatively, create a service for each name.
    service:
      enabled: false
      type: LoadBalancer
      port: 7100
      annotations: {}
  persistence:
    # An upgrade alone cannot change this. See docs/operate/scale.md#enlarge-a-volume.
    size: 50Gi
    # Empty uses the default storage class. fsync speed determines latency, so use local NVMe or the fastest class available.
    storageClass: ""
    accessModes: [ReadWriteOnce]
    annotations: {}
  resources:
    requests: { cpu: "1", memory: 2Gi }
    limits: { memory: 4Gi }
  podDisruptionBudget:
    enabled: true
    maxUnavailable: 1
  topologySpread:
    # Spread nodes over the available zones (best effort) and hosts (required, unless set to ScheduleAnyway).
    zones: ScheduleAnyway
    hosts: DoNotSchedule
    # The minimum number of domains for DoNotSchedule constraints. Set to 3 if an autoscaler adds machines, or all nodes may be scheduled on
    # the first one.
    minDomains: 0
  terminationGracePeriodSeconds: 60
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  podAnnotations: {}
  podLabels: {}
  # A variable that the chart also sets replaces the chart's.
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []

# The gateways, which clients connect to. Each stores the branches that it accepted without a quorum on its own volume.
gateways:
  enabled: true
  replicas: 2
  # The cipher suites of new groups and new clients, for example [p384, p256]. Empty allows all.
  # A new device that names no suite takes x25519 if that is allowed, and else the first one.
  cipherSuites: []
  # The lease: how many days these gateways can be offline, or on a slow uplink, without losing DeMLS messages (docs/operate/sites.md). Use
  # 0 for ordinary gateways. tls.renewBefore must be at least a week longer.
  awayDays: 0
  # Keys of the TOML configuration file of `mls-gateway serve`. Web pages need their origin here: allow_origin: [https://app.example.org].
  settings: {}
  # A Secret with tls.crt and tls.key from a CA that clients trust (client_tls_cert and client_tls_key). Browsers need it behind a TLSRoute
  # or a load balancer. All clients then get this certificate, also inside the cluster, so `helm test` connects only to publicTest.url.
  publicCertificate: { secret: "" }
  # A ConfigMap or Secret with the public keys that verify client tokens (JWKS or PEM). Changes apply without a restart.
  tokenKeys: { configMap: "", secret: "", key: tokens.pem }
  # Keys of a site's local token issuer. They are trusted only for the names in settings.site_token_name, such as ["*@aurora.example"].
  siteTokenKeys: { configMap: "", secret: "", key: tokens.pem }
  # The CAs of the identity provider in settings.oidc_issuer (PEM), if the system does not trust them.
  oidcCa: { configMap: "", secret: "", key: ca.crt }
  # Push notifications to iOS: a Secret with the .p8 key from Apple, the ids of that key and of your team, and the app's bundle id.
  apns: { secret: "", key: apns.p8, keyId: "", teamId: "", topic: "" }
  # Push notifications to Android: a Secret with the JSON key of a service account in your Firebase project.
  fcm: { secret: "", key: fcm.json }
  # Pictures and other files (docs/operate/attachments.md). Without a folder or a bucket, each gateway keeps its uploads on its own volume,
  # and reads the others' through the nodes. A file then has one copy, so use a bucket in production.
  attachments:
    enabled: true
    # A directory on one of extraVolumes. Only for a single gateway.
    folder: ""
    s3:
      # A bucket that exists, for this region alone.
      bucket: ""
      # Such as https://s3.example.org. Empty for Amazon S3. The network policy allows its port.
      endpoint: ""
      region: ""
      # A Secret with the keys AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Leave empty if the service account has a role.
      secret: ""
      # The CAs of the endpoint (PEM), if the system does not trust them.
      ca: { configMap: "", secret: "", key: ca.crt }
    # 0 uses the default: 90 days; half of the volume, or no limit for a bucket; 1 GiB; 8 MiB per second.
    retainDays: 0
    storeBytes: 0
    personBytes: 0
    personRate: 0
  # Quotas per client and per group. Rates per second: client_entries, client_bytes, group_entries, group_bytes, client_reads,
  # client_claims. Counts: client_streams, group_subscriptions. docs/reference/limits.md lists the defaults.
  quotas: {}
  # DiMLS groups, which need no cluster. Gateways replicate them to each other over their relays, and to the standalone gateways
  # (`mls-gateway mesh`) listed in peers (host:7403).
  mesh:
    peers: []
    # Storage limits for one member's stream and for all streams. 0 uses the built-in limits.
    streamBytes: 0
    totalBytes: 0
  # API addresses (host:7100) of nodes at other sites, in addition to this release's nodes. Required if nodes.enabled is false.
  ordering: []
  # Relay addresses (host:7402) of gateways at other sites. Those sites must list this site's relays too.
  relay: []
  # Other sites reach the relay of pod NAME at NAME.domain. Leave empty if the relays are only used inside this Kubernetes cluster.
  advertiseDomain: ""
  perPodService:
    enabled: false
    type: LoadBalancer
    annotations: {}
  service:
    type: ClusterIP
    port: 7400
    # Local preserves the client's source address, and Cluster hides it. Defaults to Local if networkPolicy.clients is set.
    externalTrafficPolicy: ""
    # Tells a controller or a service mesh which protocol the port speaks, for example https.
    appProtocol: ""
    annotations: {}
  # A Gateway API route. This is the preferred way to expose gateways to clients outside this Kubernetes cluster.
  route:
    enabled: false
    # Set this to TLSRoute, which passes TLS through and supports gRPC, client certificates and, with publicCertificate, browsers.
    # HTTPRoute and GRPCRoute terminate TLS, so clients must use tokens. A GRPCRoute does not work with Traefik, and cannot disable its
    # controller's timeout, which would cut every stream: see docs/operate/install.md#ingress.
    kind: GRPCRoute
    # Change this if your Gateway API provides the kind under a different version.
    apiVersion: gateway.networking.k8s.io/v1
    parentRefs: []
    hostnames: []
    annotations: {}
    # How a route that terminates TLS verifies the gateways' certificate: a ConfigMap with the key ca.crt (default: tls.caBundle.configMap),
    # and a name in the certificate (default: the service's name).
    backendTLS:
      caConfigMap: ""
      hostname: ""
  # For clusters without the Gateway API. An Ingress terminates TLS, so clients must use tokens. Add the annotations that make your
  # controller use gRPC over TLS to the gateways. The chart sets those for the retired ingress-nginx.
  ingress:
    enabled: false
    className: ""
    host: ""
    # The secret with the certificate for host. Empty uses the controller's default certificate.
    tlsSecret: ""
    annotations: {}
  # Makes `helm test` also connect through the address that clients use, so that it fails if the route or the load balancer does not work.
  publicTest:
    # For example https://chat.example.org. Empty tests only the service.
    url: ""
    # Where TLS is terminated: a Secret with a token for the test's client. Without one, the test uses its client certificate. The client is
    # named after the gateways' service: concordat-check for the release concordat, and chat-concordat-check for the release chat.
    token: { secret: "", key: token }
    # The CAs of the certificate at url. The default is the system's trust store with a token, and the release's CA without.
    # With publicCertificate and no token, it must contain both that certificate's CA and the release's.
    ca: { configMap: "", secret: "", key: ca.crt }
  persistence:
    size: 10Gi
    storageClass: ""
    accessModes: [ReadWriteOnce]
    annotations: {}
  resources:
    requests: { cpu: 500m, memory: 512Mi }
    limits: { memory: 2Gi }
  autoscaling:
    enabled: false
    minReplicas: 2
    maxReplicas: 10
    targetCPUUtilizationPercentage: 70
    # Scale down slowly, because a gateway that is removed may have unreported branches.
    scaleDownStabilizationSeconds: 1800
  podDisruptionBudget:
    enabled: true
    maxUnavailable: 1
  topologySpread:
    zones: ScheduleAnyway
    hosts: ScheduleAnyway
    minDomains: 0
  terminationGracePeriodSeconds: 60
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  podAnnotations: {}
  podLabels: {}
  # A variable that the chart also sets replaces the chart's.
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []

# Scheduled backups of the whole cluster or, if it has several cells, of this release's cell. Each backup is verified before older
# ones are deleted.
backups:
  # An existing PersistentVolumeClaim for the backups, which outlives the release. Empty disables backups.
  claim: ""
  # A CronJob schedule.
  schedule: "0 3 * * *"
  # The number of backups to keep on the volume.
  keep: 7
  # A job that runs longer than this, including the copy step, is terminated and fails, so that it cannot block later jobs.
  deadlineSeconds: 14400
  # An alert fires when the newest backup is older than this. Set it slightly above the schedule's interval.
  maxAgeHours: 26
  # A container that copies /backups elsewhere after each backup, such as to an object store. Keys: image, command, args, env, envFrom.
  copy: {}

# A pod with the operator certificate, for running `ordering-service admin`. Only created in releases that have nodes.
operator:
  enabled: true
  extraVolumes: []
  extraVolumeMounts: []

tls:
  # certManager: request certificates from `issuer`. secrets: use the secrets named below, which contain tls.crt, tls.key and ca.crt.
  mode: certManager
  # Identifies the cluster. Processes accept only peers in the same trust domain, so use the same value at every site. Defaults to
  # concordat.NAMESPACE.
  trustDomain: ""
  # External issuers have their own kind and group.
  issuer:
    name: ""
    kind: Issuer
    group: cert-manager.io
  # Passed to cert-manager, for issuers that require a different key type or additional subject fields.
  privateKey: { algorithm: ECDSA, size: 256 }
  subject: {}
  # The certificate lifetime, and how long before expiry a certificate is renewed.
  duration: 2160h
  renewBefore: 720h
  # Additional DNS names that clients use for the gateways.
  gatewayDnsNames: []
  secrets:
    node: ""
    gateway: ""
    operator: ""
    # Used by `helm test`. The test is omitted if this is empty.
    client: ""
  # A ConfigMap or Secret with the CAs to trust (PEM), used instead of each certificate's ca.crt. Required to replace a CA with
  # cert-manager, which writes only the current CA to ca.crt. trust-manager can generate such ConfigMaps.
  caBundle: { configMap: "", secret: "", key: ca.crt }
  # A ConfigMap or Secret with certificate revocation lists (PEM). Changes apply without a restart.
  crl: { configMap: "", secret: "", key: crl.pem }

networkPolicy:
  enabled: true
  # Sources that may connect to gateways (NetworkPolicyPeer). Empty allows all.
  clients: []
  # Sources that may scrape metrics (NetworkPolicyPeer). Empty allows every namespace.
  monitoring: []
  # CIDRs of the nodes and gateways at other sites and regions. If this and sitePeers are empty and nodes.enabled is false, gateways may
  # connect to the ports in gateways.ordering at any address.
  siteCIDRs: []
  # The pods of the cluster's other releases (NetworkPolicyPeer), with the same access as siteCIDRs. Use this for releases in the same
  # Kubernetes cluster. Every node and gateway connects to the nodes of every region.
  sitePeers: []
  # Sources that may connect to the nodes' API through nodes.expose (NetworkPolicyPeer): the sites' addresses, or the Gateway's pods.
  remoteGateways: []
  # The address of the Kubernetes API, which nodes call (NetworkPolicyPeer). Empty allows any address.
  kubernetes: []
  # Additional egress rules for all pods (NetworkPolicyEgressRule), such as for a backup store.
  egress: []

monitoring:
  serviceMonitor:
    enabled: false
    interval: 15s
    labels: {}
  prometheusRule:
    enabled: false
    labels: {}
  dashboards:
    enabled: false
    # Labels that Grafana's sidecar looks for.
    labels:
      grafana_dashboard: "1"

# Nodes and gateways export traces over OTLP.
tracing:
  # The collector, such as http://otel-collector.monitoring:4318. Empty disables tracing. The network policies allow its port.
  endpoint: ""
  # Additional OTEL_* variables, in the format of a container's env.
  env: []

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]

# The log filter (CONCORDAT_LOG), such as `info` or `warn,ordering_service=debug`.
log: info,openraft=error
