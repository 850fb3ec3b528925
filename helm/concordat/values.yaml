# One release is the nodes and gateways of one site, or its gateways alone (values-ship.yaml).
# values.schema.json checks every value; docs/operations.md explains how to run it.

image:
  repository: concordat
  # The chart's appVersion if empty.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

nameOverride: ""
fullnameOverride: ""
clusterDomain: cluster.local

# The name of this site; empty if there is only one.
site: ""

serviceAccount:
  create: true
  # The release's name if empty.
  name: ""
  # What nodes may ask Kubernetes: how many of them there are to be. Whoever may not create roles has it done by an administrator
  # (`helm template` shows them).
  roles: true
  annotations: {}

# The ordering nodes, which run Raft. An odd number; five where three sites share one cluster.
nodes:
  # false installs gateways alone, for the cluster at gateways.ordering: no nodes, no bootstrap job and no operator's pod.
  enabled: true
  replicas: 3
  # Settings of `ordering-service serve`, as its TOML file takes them (`ordering-service serve --help` explains each).
  settings:
    timing: lan
  # How long each group's log is kept: so many of its newest entries, and so many hours; 0 for ever. A group may choose for itself, up
  # to entriesMax and hoursMax; 0 for no bound. The same at every site.
  retention:
    entries: 0
    hours: 0
    entriesMax: 0
    hoursMax: 0
  # The longest lease that a site gets, whatever its gateways.awayDays asks for; 0 for none. The same for all nodes.
  maxAwayDays: 90
  # Peer addresses (host:7200) of nodes of other sites, of which one is a member already. With any, this release forms no cluster
  # of its own: its nodes join that one.
  join: []
  # A job forms the cluster out of the first release's nodes, once.
  bootstrap:
    enabled: true
    # Raft groups that the MLS groups are spread over. Cannot be changed later.
    dataShards: 2
    # How long the nodes may take to start.
    waitSeconds: 300
  # Makes a new cluster out of a backup: the first node finds it in this folder of a volume claim. Set replicas to 1 meanwhile.
  restore:
    claim: ""
    folder: ""
  # Makes a new cluster out of the volume claim of one stopped node, when a majority is gone for good. Set replicas to 1 meanwhile.
  recover:
    claim: ""
  # Nodes ask the Kubernetes API how many of them there are to be, and leave the cluster before they go for good.
  shrink:
    enabled: true
  # A node whose pod is deleted while the quorum depends on it, as by an upgrade while another node is down, keeps serving for up to so
  # many seconds; 0 never waits. Needs shrink.enabled, by which nodes tell an upgrade from an uninstallation.
  stopHoldSeconds: 86400
  # Where other sites reach the nodes: pod NAME is NAME.domain. Empty if nobody outside this Kubernetes cluster has to.
  advertiseDomain: ""
  # One service of this kind for each pod, for nodes that other sites reach.
  perPodService:
    enabled: false
    type: LoadBalancer
    # external-dns.alpha.kubernetes.io/hostname is added where advertiseDomain is set.
    annotations: {}
  # Outside addresses of the nodes' API, for gateways with awayDays. TLS is passed through, because nodes check the gateways'
  # certificates. The Raft port stays inside. Needs networkPolicy.remoteGateways.
  expose:
    # The names in the sites' gateways.ordering: the first leads to node 0, the second to node 1, and so on. Give at least two. They are
    # added to the nodes' certificate.
    hostnames: []
    # A TLSRoute of the Gateway API for each name, on a listener with TLS passthrough.
    route:
      enabled: false
      apiVersion: gateway.networking.k8s.io/v1
      parentRefs: []
      annotations: {}
    # Or a service for each name.
    service:
      enabled: false
      type: LoadBalancer
      port: 7100
      annotations: {}
  persistence:
    # Cannot be changed by an upgrade alone: docs/operations.md says how a volume grows.
    size: 50Gi
    # The cluster's default class if empty. Syncs decide the latency: take local NVMe or the fastest there is.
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
    # Nodes are spread over the zones (as far as possible) and machines (always, unless this is ScheduleAnyway) that are there.
    zones: ScheduleAnyway
    hosts: DoNotSchedule
    # Where it says DoNotSchedule: wait until there are so many. Set 3 where an autoscaler adds machines, or all nodes may land on the first one.
    minDomains: 0
  terminationGracePeriodSeconds: 60
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  podAnnotations: {}
  podLabels: {}
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []

# The gateways: what messengers talk to. Each keeps the branches that it accepted without a quorum on its own volume.
gateways:
  enabled: true
  replicas: 2
  # The lease: for so many days these gateways may be cut off from the nodes, or on a thin line, without losing a message of a DeMLS
  # group (docs/operate/sites.md). 0 for ordinary gateways. tls.renewBefore has to be a week longer.
  awayDays: 0
  # Settings of `mls-gateway serve`, as its TOML file takes them.
  settings: {}
  # Public keys that sign clients' tokens (a JWKS, or PEM), in a ConfigMap or a Secret. Changes are read without a restart.
  tokenKeys: { configMap: "", secret: "", key: tokens.pem }
  # The same for a site's own issuer. They are trusted only for the names in settings.site_token_name, such as ["*@aurora.example"].
  siteTokenKeys: { configMap: "", secret: "", key: tokens.pem }
  # The CAs of the identity provider in settings.oidc_issuer (PEM), if the system does not trust them.
  oidcCa: { configMap: "", secret: "", key: ca.crt }
  # What one client and one group may use: client_entries, client_bytes, group_entries, group_bytes, client_reads, client_claims (all a
  # second), client_streams, group_subscriptions. docs/reference/security.md says what holds for those that are left out.
  quotas: {}
  # DiMLS groups, which need no cluster. Gateways bring them to one another over their relays, and to gateways without a cluster
  # (`mls-gateway mesh`) that are named here (host:7403).
  mesh:
    peers: []
    # Bytes kept of one member's stream, and of all of them; the built-in bounds if 0.
    streamBytes: 0
    totalBytes: 0
  # API addresses (host:7100) of nodes of other sites, beside those of this release. Required without nodes.enabled.
  ordering: []
  # Relays (host:7402) of gateways of other sites. Theirs have to name those of this site.
  relay: []
  # Where other sites reach the relays: pod NAME is NAME.domain. Empty if nobody outside this Kubernetes cluster has to.
  advertiseDomain: ""
  perPodService:
    enabled: false
    type: LoadBalancer
    annotations: {}
  service:
    type: ClusterIP
    port: 7400
    # Local shows gateways who connects, Cluster hides it. Local if empty and networkPolicy.clients is set.
    externalTrafficPolicy: ""
    annotations: {}
  # A route of the Gateway API: the preferred way in for clients outside this Kubernetes cluster.
  route:
    enabled: false
    # GRPCRoute (gRPC) and HTTPRoute (gRPC-Web, for browsers) end TLS, so clients need tokens. TLSRoute passes it through, and carries
    # both protocols and client certificates.
    kind: GRPCRoute
    # For clusters whose Gateway API has the kind in another version.
    apiVersion: gateway.networking.k8s.io/v1
    parentRefs: []
    hostnames: []
    annotations: {}
    # How a route that ends TLS checks the gateways' certificate: a ConfigMap with the key ca.crt (tls.caBundle.configMap if empty), and a
    # name in the certificate (that of the service if empty).
    backendTLS:
      caConfigMap: ""
      hostname: ""
  # For clusters without the Gateway API. An Ingress ends TLS, so clients behind it need tokens. It has to speak gRPC over TLS to the
  # gateways: add your controller's annotations for that. Those of ingress-nginx, which is retired, are set.
  ingress:
    enabled: false
    className: ""
    host: ""
    # The secret with the certificate for host; the controller's default if empty.
    tlsSecret: ""
    annotations: {}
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
    # A gateway that goes may own branches: scale down slowly.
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
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []

# A backup of the whole cluster on a schedule, read again before older ones are deleted.
backups:
  # The volume claim that they go to; no backups if empty. It has to be there, and outlives the release.
  claim: ""
  # As CronJobs take it.
  schedule: "0 3 * * *"
  # How many there are on the volume.
  keep: 7
  # A job that takes longer, its copy included, is ended and counts as failed: it would keep all later ones from starting.
  deadlineSeconds: 14400
  # Alerts fire when the newest backup is older. Somewhat more than the schedule's interval.
  maxAgeHours: 26
  # A container that copies /backups elsewhere after each backup, to an object store for one: image, command, args, env, envFrom.
  copy: {}

# A pod to run `ordering-service admin` in, with the operator's certificate. Only in releases with nodes.
operator:
  enabled: true
  extraVolumes: []
  extraVolumeMounts: []

tls:
  # certManager: certificates are requested from `issuer`. secrets: the named secrets hold tls.crt, tls.key and ca.crt.
  mode: certManager
  # Names the cluster: only certificates of one trust domain speak to one another. The same at every site. concordat.NAMESPACE if empty.
  trustDomain: ""
  # Issuers outside cert-manager have a kind and a group of their own.
  issuer:
    name: ""
    kind: Issuer
    group: cert-manager.io
  # As cert-manager takes them, for issuers that want other keys, or more than a common name.
  privateKey: { algorithm: ECDSA, size: 256 }
  subject: {}
  # How long a certificate is valid, and how long before its end it is renewed.
  duration: 2160h
  renewBefore: 720h
  # More names that clients know the gateways by.
  gatewayDnsNames: []
  secrets:
    node: ""
    gateway: ""
    operator: ""
    # For `helm test`, which is left out without it.
    client: ""
  # The CAs to trust (PEM), in a ConfigMap or a Secret, instead of the ca.crt beside each certificate. Needed to replace a CA under
  # cert-manager, which writes only the current one there. trust-manager makes such ConfigMaps.
  caBundle: { configMap: "", secret: "", key: ca.crt }
  # Certificate revocation lists (PEM), in a ConfigMap or a Secret. Changes are read without a restart.
  crl: { configMap: "", secret: "", key: crl.pem }

networkPolicy:
  enabled: true
  # Who may connect to gateways (NetworkPolicyPeer); everybody if empty.
  clients: []
  # Who may scrape metrics (NetworkPolicyPeer); every namespace if empty.
  monitoring: []
  # CIDRs of other sites' nodes. Without nodes.enabled and without any, gateways may reach the ports of gateways.ordering anywhere.
  siteCIDRs: []
  # Who may connect to the nodes' API through nodes.expose (NetworkPolicyPeer): the sites' addresses, or the pods of the Gateway.
  remoteGateways: []
  # Where the Kubernetes API is (NetworkPolicyPeer), which nodes ask; anywhere if empty.
  kubernetes: []
  # More that all pods may connect to (NetworkPolicyEgressRule), such as a store for backups.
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

# Nodes and gateways send traces by OTLP.
tracing:
  # The collector, such as http://otel-collector.monitoring:4318; no traces if empty. Network policies allow its port.
  endpoint: ""
  # More OTEL_* variables, as containers take them.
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

# What CONCORDAT_LOG says: `info`, `warn,ordering_service=debug`, ...
log: info,openraft=error
