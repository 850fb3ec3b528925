//! Puts the parts of a gateway together, serves them, and takes them down again.

use std::{io, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use concordat_proto::{
    FILE_DESCRIPTOR_SET,
    gateway::v1::{gateway_server::GatewayServer, people_server::PeopleServer},
};
use service_kit::{
    admin::{self, Readiness},
    clock::{SharedClock, SystemClock},
    health,
    metrics::{RecorderError, recorder},
    net::{Incoming, SharedNetwork},
    rng::Randomness,
    shutdown::Drain,
    tls::{Gatekeeper, TlsError},
};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use tonic_web::GrpcWebLayer;

use crate::{
    access::{Access, Rosters},
    admission::{Admission, paced},
    api::Api,
    catalogue,
    cluster::{Cluster, Identity},
    delivery::Delivery,
    demls::{
        CertificateExpiry, Registry, RetentionConfig, Times, deliver_salvaged, listen_to_peers, watch_status,
    },
    dimls::{DimlsApi, DimlsParts, DimlsStartError, Exchange},
    directory::{Directory, SiteDirectory},
    fanout::Fanout,
    files::{Files, FilesConfig, FilesLayer, LaterFiles},
    grpc,
    heartbeat::HeartbeatLayer,
    identity::{Authenticator, Devices, KeyRefreshLayer, Restrictions, TrustMetadata},
    limits::{
        CATCH_UP_ENTRIES_MAX, CLIENT_MESSAGE_BYTES_MAX, CLUSTER_MESSAGE_BYTES_MAX, SCRUB_INTERVAL,
        SHUTDOWN_DEADLINE,
    },
    metrics,
    mls::AllowedSuites,
    paths::Paths,
    quota::{Meter, Quotas},
    readiness::{watch_cluster, watch_storage},
    relay::Relay,
    relay_api::{RelayApi, serve_relay},
    revocations,
    store::{Store, StoreError},
    validation::Validator,
    waker::Waker,
    wakeups::{WakeupParts, Wakeups},
    web::{BrowserCorsLayer, Pages, cors},
};

/// What `grpc.health.v1` answers for. Without a way to the leaders a gateway still serves reads, DeMLS and DiMLS groups.
const HEALTH_SERVICES: health::Services = &[
    ("concordat.gateway.v1.Gateway", &["leaders"]),
    ("concordat.gateway.v1.DimlsGroups", &["leaders"]),
    ("concordat.gateway.v1.People", &["leaders"]),
];

/// Why a gateway could not be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("no ordering node is configured; specify at least one with --ordering host:port")]
    NoOrderingNode,
    /// The storage can not be used.
    #[error(transparent)]
    Storage(#[from] StoreError),
    /// DiMLS groups can not be kept.
    #[error(transparent)]
    Dimls(#[from] DimlsStartError),
    #[error("a relay address is not usable ({0}); expected host:port")]
    Peer(tonic::transport::Error),
    /// Metrics could not be set up.
    #[error(transparent)]
    Metrics(#[from] RecorderError),
    #[error("cannot send push notifications: {0}")]
    Wakeups(#[from] TlsError),
    #[error("cannot open the attachment store: {0}")]
    Files(io::Error),
    #[error("the reflection service could not be built: {0}")]
    Reflection(#[from] tonic_reflection::server::Error),
}

/// What a gateway is made from.
pub struct Parts {
    /// host:port of ordering nodes, at least one; those that they name as leaders are learnt.
    pub ordering: Vec<String>,
    /// The cluster that it belongs to, if it is told. Data of another one are set aside.
    pub cluster_id: Option<String>,
    /// The site that it stands at, as the nodes' memberships name theirs; empty if it does not say.
    pub site: String,
    /// The region in which it creates groups.
    pub region: String,
    /// Where clients connect.
    pub incoming: Incoming,
    /// Where the admin endpoints are served, if they are.
    pub admin: Option<Incoming>,
    /// How nodes are reached.
    pub network: SharedNetwork,
    /// Where claim ids and the jitter of retries come from.
    pub rng: Randomness,
    /// Which client calls.
    pub authenticator: Arc<dyn Authenticator>,
    /// What it serves DeMLS groups with, if it does.
    pub demls: Option<DemlsParts>,
    /// Groups are for their members only. Off in development, where clients are who they say they are.
    pub members_only: bool,
    /// What clients and groups may use.
    pub quotas: Quotas,
    /// What it serves DiMLS groups with, if it does. Other gateways reach them at the relay.
    pub dimls: Option<DimlsParts>,
    pub clock: SharedClock,
    /// Pages in browsers that may call.
    pub pages: Pages,
    /// How long a stream of events is quiet before it gets a heartbeat; zero for never.
    pub heartbeat: Duration,
    /// The cipher suites of new groups and new clients.
    pub cipher_suites: AllowedSuites,
    /// What it wakes devices with, if it does.
    pub wakeups: Option<WakeupParts>,
    /// How it serves attachments, if it does.
    pub files: Option<FilesConfig>,
    /// Makes it a site, which may be away from its cluster for so long. Needs `demls`.
    pub away: Option<Duration>,
    /// For a site's warnings.
    pub certificate_expiry: Option<CertificateExpiry>,
    /// The copies of a restored cell's groups stay, so the gateway still needs a restart before it uses that cell.
    pub keeps_outdated_copies: bool,
}

/// What a gateway serves DeMLS groups with.
pub struct DemlsParts {
    /// Where it keeps what it must not forget.
    pub data_dir: PathBuf,
    /// When it believes what.
    pub times: Times,
    /// Where other gateways connect, if they do.
    pub relay: Option<Incoming>,
    /// host:port of other gateways' relays.
    pub peers: Vec<String>,
    /// How other gateways are reached, if not as nodes are.
    pub network: Option<SharedNetwork>,
    /// Which callers of the relay are gateways.
    pub gatekeeper: Gatekeeper,
    /// How much it keeps of each group.
    pub keeping: RetentionConfig,
}

impl DemlsParts {
    /// Data in `data_dir`, the times of a local network, no other gateways, everything in plaintext.
    pub fn new(data_dir: PathBuf) -> Self {
        Self {
            data_dir,
            times: Times::default(),
            relay: None,
            peers: Vec::new(),
            network: None,
            gatekeeper: Gatekeeper::open(),
            keeping: RetentionConfig::default(),
        }
    }
}

impl Parts {
    /// A gateway that believes what its callers say about who they are: for development on loopback.
    pub fn new(ordering: Vec<String>, incoming: Incoming, network: SharedNetwork, rng: Randomness) -> Self {
        Self {
            ordering,
            cluster_id: None,
            site: String::new(),
            region: concordat_proto::catalogue::MAIN_REGION.to_owned(),
            incoming,
            admin: None,
            network,
            rng,
            authenticator: Arc::new(TrustMetadata),
            demls: None,
            members_only: false,
            quotas: Quotas::default(),
            dimls: None,
            clock: SystemClock::shared(),
            pages: Pages::default(),
            heartbeat: HeartbeatLayer::default().0,
            cipher_suites: AllowedSuites::default(),
            wakeups: None,
            files: None,
            away: None,
            certificate_expiry: None,
            keeps_outdated_copies: false,
        }
    }
}

/// A running gateway. Dropping it ends it at once; [`Gateway::stop`] ends it well.
pub struct Gateway {
    address: SocketAddr,
    admin_address: Option<SocketAddr>,
    drain: Drain,
    readiness: Readiness,
    api: Api,
    files: Option<Arc<Files>>,
    _tasks: Vec<AbortOnDropHandle<()>>,
}

impl Gateway {
    /// Starts serving. Does not wait for the cluster: until it is there, calls fail with a hint to try again.
    pub fn start(parts: Parts) -> Result<Self, StartError> {
        if parts.ordering.is_empty() {
            return Err(StartError::NoOrderingNode);
        }
        let recorder = recorder()?;
        metrics::begin();
        service_kit::tls::describe();
        let (drain, readiness) = (Drain::new(), Readiness::new());
        let restrictions = Restrictions::new();
        let authenticator: Arc<dyn Authenticator> =
            Arc::new(Devices { people: parts.authenticator, restrictions: Arc::clone(&restrictions) });
        let front = Front {
            cors: cors(parts.pages),
            heartbeat: HeartbeatLayer(parts.heartbeat),
            key_refresh: KeyRefreshLayer(Arc::clone(&authenticator)),
            readiness: readiness.clone(),
        };
        let store = match &parts.demls {
            Some(demls) => {
                Some(Arc::new(Store::open_for(&demls.data_dir, parts.cluster_id.as_deref(), &parts.rng)?))
            }
            None => None,
        };
        let (first, newest) = match store.as_ref().zip(parts.demls.as_ref()) {
            Some((store, _)) if parts.keeps_outdated_copies => store
                .catalogue()?
                .map(|(version, newest)| (catalogue::as_of(&newest, version), newest))
                .unzip(),
            Some((store, demls)) => (store.adopt_catalogue(&demls.data_dir)?, None),
            None => (None, None),
        };
        let identity = Some(Identity {
            gateway: store.as_ref().map(|store| store.gateway_id()),
            cluster_id: parts.cluster_id.or_else(|| store.as_ref()?.cluster()),
            started_ms: parts.clock.now_ms(),
            is_site: parts.away.is_some(),
            region: Some(parts.region),
            catalogue: first,
        });
        let network = Arc::clone(&parts.network);
        let (rng, site) = (&parts.rng, &parts.site);
        let cluster = Arc::new(Cluster::connect(&parts.ordering, parts.network, rng, identity, site));
        newest.into_iter().for_each(|newest| cluster.board.cells.learn(newest));
        let (fanout, sweeper) = Fanout::start(Arc::clone(&cluster));
        let mut tasks = vec![sweeper, spawn(catalogue::observe(Arc::clone(&cluster)))];
        if let Some(demls) = &parts.demls {
            tasks.push(spawn(watch_storage(&readiness, demls.data_dir.clone(), store.clone())));
        }
        if let Some(store) = &store {
            revocations::load(store, &restrictions)?;
            tasks.push(spawn(scrub(Arc::clone(store))));
            tasks.push(spawn(catalogue::store(Arc::clone(&cluster), Arc::clone(store))));
        }
        let gateways =
            parts.demls.as_ref().and_then(|demls| demls.network.clone()).unwrap_or(network.clone());
        let streams = match parts.dimls {
            Some(dimls) => Some(dimls.keep(&gateways, &parts.rng, &mut tasks)?),
            None => None,
        };
        let mesh = streams.clone().map(|store| Exchange { store, drain: drain.clone() });
        let local = store.clone().map(|store| {
            SiteDirectory::open(store, Arc::clone(&restrictions), Arc::clone(&parts.clock), parts.away)
        });
        let local = local.transpose()?;
        let site = local.clone().filter(|_| parts.away.is_some());
        let directory = Arc::new(Directory {
            restrictions: Arc::clone(&restrictions),
            cluster: Arc::clone(&cluster),
            site: site.clone(),
            local: local.clone(),
            paths: std::sync::OnceLock::new(),
            clock: Arc::clone(&parts.clock),
        });
        tasks.push(spawn(revocations::follow(&readiness, Arc::clone(&directory), store.clone())));
        let later_files = LaterFiles::default();
        let demls = match (parts.demls, store) {
            (Some(demls), Some(store)) => {
                let (bound, cluster_id) =
                    watch::channel(store.cluster().map(|id| catalogue::relay_name(&cluster, &id)));
                let relay = Relay::new(store.gateway_id(), parts.away.is_some(), cluster_id);
                let (paths, looking) = Paths::start(Arc::clone(&cluster), relay, demls.times.quorum_ttl);
                directory.paths.get_or_init(|| Arc::clone(&paths));
                tasks.extend(
                    local.clone().map(|local| spawn(local.run(Arc::clone(&paths), parts.rng.fork()))),
                );
                let clock = || Arc::clone(&parts.clock);
                let registry = Registry::start(
                    Arc::clone(&store),
                    paths,
                    demls.times.clone(),
                    demls.keeping,
                    parts.away,
                    clock(),
                    parts.members_only.then(|| Arc::clone(&directory)),
                )?;
                tasks.push(looking);
                tasks.push(spawn(deliver_salvaged(Arc::downgrade(&registry))));
                tasks.push(spawn(bind(store, Arc::clone(&cluster), bound, drain.clone())));
                let files = later_files.clone();
                tasks.push(spawn(watch_status(
                    Arc::downgrade(&registry),
                    clock(),
                    parts.certificate_expiry,
                    site,
                    move || files.get().and_then(|files| files.backlog()).unwrap_or_default(),
                    parts.keeps_outdated_copies,
                )));
                let files = later_files.clone();
                tasks.extend(start_relay(demls, &registry, local, files, mesh, &network, &drain)?);
                Some(registry)
            }
            _ => None,
        };
        // After a restart in a partition there may be no quorum for weeks, and the groups on the disk are served all the same.
        let serves_alone = demls.as_ref().is_some_and(|registry| {
            registry.store().cluster().is_some() && (parts.away.is_some() || registry.len() > 0)
        });
        tasks.push(spawn(watch_cluster(&readiness, Arc::clone(&cluster), serves_alone, drain.clone())));
        let status = demls.as_ref().map(|registry| Arc::clone(registry.status()));
        let feeds = Arc::clone(&fanout);
        let recent = Box::new(move |group_id: &_, seq| {
            feeds.recent_entries(group_id, seq, CATCH_UP_ENTRIES_MAX as usize)
        });
        let validator = Arc::new(Validator::new(Arc::clone(&cluster.reader) as _, recent));
        let rosters = Rosters::new(Arc::clone(&cluster), Arc::clone(&validator), Arc::clone(&fanout));
        let meter = Arc::new(Meter::new(parts.quotas, Arc::clone(&parts.clock)));
        let admission = Admission::new(authenticator, Arc::clone(&meter));
        let dimls = DimlsApi {
            store: streams,
            site: directory.site.clone(),
            meter: Arc::clone(&meter),
            drain: drain.clone(),
        };
        let delivery = Arc::new(Delivery {
            cluster,
            validator,
            fanout,
            rosters,
            demls,
            access: if parts.members_only { Access::MembersOnly } else { Access::Everybody },
            cipher_suites: parts.cipher_suites,
            meter,
            restrictions,
            directory,
            due: Default::default(),
            signals: Default::default(),
            residents: Default::default(),
            wakeups: parts.wakeups.as_ref().map(Wakeups::new),
            clock: parts.clock,
            rng: parts.rng,
            drain: drain.clone(),
        });
        if let (Some(wakeups), Some(parts)) = (delivery.wakeups.clone(), parts.wakeups) {
            tasks.push(spawn(Waker::new(Arc::clone(&delivery), wakeups, parts)?.run()));
        }
        tasks.push(spawn(Arc::clone(&delivery).pass_on_signals()));
        tasks.push(spawn(Arc::clone(&delivery).signal_new_devices()));
        if parts.away.is_some() {
            tasks.push(spawn(Arc::clone(&delivery).confirm_groups()));
            tasks.push(spawn(Arc::clone(&delivery).hold_invitations()));
        }
        let files = parts.files.map(|config| Files::start(&config, Arc::clone(&delivery)));
        let (files, serving_files) = files.transpose().map_err(StartError::Files)?.unzip();
        files.iter().for_each(|files| later_files.set(files));
        tasks.extend(serving_files);
        let api = Api { delivery, listeners: Arc::default() };
        let (address, admin_address) =
            (parts.incoming.local_addr(), parts.admin.as_ref().map(Incoming::local_addr));
        tasks.push(serve(
            parts.incoming,
            api.clone(),
            dimls,
            files.clone(),
            front,
            admission,
            drain.clone(),
        )?);
        if let Some(admin) = parts.admin {
            let (readiness, drain) = (readiness.clone(), drain.clone());
            tasks.push(spawn(async move {
                // Served until the very end, so that a probe can see that the process is not ready any more.
                let stop = std::future::pending();
                let status = status.map(|status| Arc::new(move || status.json()) as admin::StatusPage);
                log_end(
                    "the admin endpoints",
                    admin::serve_with_status(admin, readiness, recorder, status, stop).await,
                    &drain,
                );
            }));
        }
        Ok(Self { address, admin_address, drain, readiness, api, files, _tasks: tasks })
    }

    /// Where clients connect.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Where the admin endpoints are.
    pub fn admin_address(&self) -> Option<SocketAddr> {
        self.admin_address
    }

    /// Completes when the gateway can serve.
    pub async fn ready(&self) {
        self.readiness.ready().await;
    }

    /// Groups that are followed upstream.
    pub fn followed_groups(&self) -> usize {
        self.api.fanout.followed_groups()
    }

    /// Whether the node at `address` is believed to lead a shard, and has not been missed.
    pub fn hears_leader(&self, address: &str) -> bool {
        let board = &self.api.cluster.board;
        let leads = |shard| board.leader(shard).is_some_and(|leader| leader == address);
        board.shards().into_iter().any(leads) && !board.is_silent(address)
    }

    /// Its attachments, if it serves any.
    pub fn files(&self) -> Option<Arc<Files>> {
        self.files.clone()
    }

    /// Its DeMLS groups, if it serves any.
    pub fn demls(&self) -> Option<&Arc<Registry>> {
        self.api.demls.as_ref()
    }

    /// What an operator can ask and do without the directory, if this gateway has a data directory.
    pub fn site_desk(&self) -> Option<crate::site_admin::Desk> {
        Some(crate::site_admin::Desk {
            site: self.api.directory.local.clone()?,
            registry: self.api.demls.clone()?,
        })
    }

    /// Completes when the gateway has begun to stop, which it also does if it cannot serve any more.
    pub async fn stopping(&self) {
        self.drain.begun().await;
    }

    /// Takes no new calls, ends streams with a status that says to go on elsewhere, lets calls under way finish.
    pub async fn stop(self) {
        if let Err(unfinished) = self.drain.finish(SHUTDOWN_DEADLINE).await {
            tracing::warn!(%unfinished, "stopping anyway");
        }
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        // Streams live in the tasks of their connections, which outlive the server's.
        self.drain.begin();
    }
}

/// What stands between the clients' connections and the services.
struct Front {
    cors: BrowserCorsLayer,
    heartbeat: HeartbeatLayer,
    key_refresh: KeyRefreshLayer,
    readiness: Readiness,
}

fn serve(
    incoming: Incoming,
    api: Api,
    dimls: DimlsApi,
    files: Option<Arc<Files>>,
    front: Front,
    admission: Admission,
    drain: Drain,
) -> Result<AbortOnDropHandle<()>, StartError> {
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(service_kit::status::DETAILS_DESCRIPTOR_SET)
            .with_service_name("concordat.gateway.v1.Gateway")
            .with_service_name("concordat.gateway.v1.DimlsGroups")
            .with_service_name("concordat.gateway.v1.People")
            .with_service_name("grpc.health.v1.Health")
    };
    // Many tools ask for the older version only.
    let (reflection, old_reflection) = (reflection().build_v1()?, reflection().build_v1alpha()?);
    let people = PeopleServer::new(api.clone());
    let service = GatewayServer::new(api)
        .max_decoding_message_size(CLIENT_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(CLUSTER_MESSAGE_BYTES_MAX);
    let hold = drain.hold();
    Ok(spawn(async move {
        let served = grpc::server(&incoming)
            // gRPC-Web also comes over HTTP/1.1.
            .accept_http1(true)
            .layer(front.cors)
            .layer(FilesLayer { files, admission: admission.clone() })
            .layer(GrpcWebLayer::new())
            .layer(front.heartbeat)
            .layer(front.key_refresh)
            .layer(admission)
            .add_service(service)
            .add_service(people)
            .add_service(dimls.into_service())
            .add_service(health::service(front.readiness, HEALTH_SERVICES))
            .add_service(reflection)
            .add_service(old_reflection)
            .serve_with_incoming_shutdown(paced(incoming), drain.begun())
            .await;
        log_end("the API", served.map_err(io::Error::other), &drain);
        drop(hold);
    }))
}

/// Starts the links to other gateways, which also get what they ask `mesh` for.
fn start_relay(
    parts: DemlsParts,
    registry: &Arc<Registry>,
    site: Option<Arc<SiteDirectory>>,
    files: LaterFiles,
    mesh: Option<Exchange>,
    network: &SharedNetwork,
    drain: &Drain,
) -> Result<Vec<AbortOnDropHandle<()>>, StartError> {
    let relay = Arc::clone(&registry.paths().relay);
    let address = parts.relay.as_ref().map(|relay| relay.local_addr().to_string()).unwrap_or_default();
    let network = parts.network.as_ref().unwrap_or(network);
    let peers = listen_to_peers(&relay, registry, &parts.peers, network, &address);
    let mut tasks = peers.map_err(StartError::Peer)?;
    if let Some(incoming) = parts.relay {
        let api = RelayApi::new(relay, Arc::clone(registry), site, files, address, drain.clone());
        let (served, drain) = (serve_relay(incoming, api, mesh, parts.gatekeeper), drain.clone());
        tasks.push(spawn(async move { log_end("the relay", served.await, &drain) }));
    }
    Ok(tasks)
}

/// Records in the storage which cluster the gateway belongs to, then tells the relay.
async fn bind(store: Arc<Store>, cluster: Arc<Cluster>, bound: watch::Sender<Option<String>>, drain: Drain) {
    let mut cluster_id = cluster.binding.cluster_id();
    let Ok(Some(id)) = cluster_id.wait_for(Option::is_some).await.map(|id| id.clone()) else { return };
    match tokio::task::spawn_blocking(move || store.bind(&id).map(|()| id)).await {
        Ok(Ok(id)) => catalogue::name_relay(&cluster, &id, &bound).await,
        Ok(Err(error)) => {
            tracing::error!(%error, "this gateway can not go on");
            drain.begin();
        }
        Err(_) => {}
    }
}

/// Has the bytes of deleted groups leave the disk.
async fn scrub(store: Arc<Store>) {
    loop {
        let store = Arc::clone(&store);
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || store.scrub()).await {
            tracing::warn!(%error, "cannot erase deleted groups from this gateway's files yet");
        }
        tokio::time::sleep(SCRUB_INTERVAL).await;
    }
}

fn spawn(task: impl Future<Output = ()> + Send + 'static) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(tokio::spawn(task))
}

fn log_end(what: &str, result: io::Result<()>, drain: &Drain) {
    if let Err(error) = result {
        tracing::error!(%error, "{what} can no longer be served");
    }
    // Without this part the process makes no sense.
    drain.begin();
}
