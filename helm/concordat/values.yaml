# One release is the nodes and gateways of one site. values.schema.json checks every value; docs/operations.md explains how to run it.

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
  # Settings of `mls-gateway serve`, as its TOML file takes them.
  settings: {}
  # What one client and one group may use: client_entries, client_bytes, group_entries, group_bytes, client_reads, client_claims (all a
  # second), client_streams, group_subscriptions. docs/security.md says what holds for those that are left out.
  quotas: {}
  # DiMLS groups, which need no cluster. Gateways bring them to one another over their relays, and to gateways without a cluster
  # (`mls-gateway mesh`) that are named here (host:7403).
  mesh:
    peers: []
    # Bytes kept of one member's stream, and of all of them; the built-in bounds if 0.
    streamBytes: 0
    totalBytes: 0
  # API addresses (host:7100) of nodes of other sites, beside those of this release.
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
  # An Ingress ends TLS, so clients behind it need tokens. It has to speak gRPC over TLS to the gateways: the chart sets the annotations
  # of ingress-nginx for that; add those of any other controller.
  ingress:
    enabled: false
    className: ""
    host: ""
    # The secret with the certificate for host; the controller's default if empty.
    tlsSecret: ""
    annotations: {}
  # A route of the Gateway API.
  route:
    enabled: false
    # GRPCRoute ends TLS, so clients need tokens. TLSRoute passes it through, with client certificates.
    kind: GRPCRoute
    # For clusters whose Gateway API has the kind in another version.
    apiVersion: gateway.networking.k8s.io/v1
    parentRefs: []
    hostnames: []
    annotations: {}
    # How a GRPCRoute checks the gateways' certificate: a ConfigMap with the key ca.crt (tls.caBundle.configMap if empty), and a name in
    # the certificate (that of the service if empty).
    backendTLS:
      caConfigMap: ""
      hostname: ""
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

# A pod to run `ordering-service admin` in, with the operator's certificate.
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
  # CIDRs of other sites' nodes.
  siteCIDRs: []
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
