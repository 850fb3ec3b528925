//! A whole cluster and a gateway in one process, on loopback: the embedded default for one machine.

mod attachments;
mod page;
mod sites;

use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Args;
use mls_gateway::{
    cli::{LOG_FILTER, listen, until_told_to_stop},
    dimls::DimlsParts,
    server::{DemlsParts, Gateway, Parts},
    web::Pages,
};
use ordering_service::{dev::DevCluster, node::Seams};
use service_kit::{rng::Randomness, telemetry};
use tempfile::TempDir;

use self::{
    page::{Page, Stage},
    sites::{NORTH, Sites},
};

/// Nodes of the embedded cluster: it goes on if one of them fails.
const NODES: u64 = 3;
/// Data shards of the embedded cluster.
const DATA_SHARDS: u32 = 2;

/// How to run a cluster of one's own.
#[derive(Debug, Args)]
pub(crate) struct Dev {
    /// host:port where clients connect; loopback only.
    #[arg(long, env = "CONCORDAT_LISTEN", default_value = "127.0.0.1:7400")]
    listen: String,
    /// host:port of the page for browsers; loopback only. Without it 127.0.0.1:7480, or a free port if that is taken.
    #[arg(long, env = "CONCORDAT_PAGE_LISTEN")]
    page_listen: Option<String>,
    /// The page, as `make page` builds it. Without it, the one in the checkout that this program was built in.
    #[arg(long, env = "CONCORDAT_PAGE_FILE")]
    page_file: Option<PathBuf>,
    /// Where the cluster keeps its data. Without it, a folder that is deleted in the end.
    #[arg(long, env = "CONCORDAT_DATA_DIR")]
    data_dir: Option<PathBuf>,
    /// Log JSON instead of text. CONCORDAT_LOG sets the filter.
    #[arg(long, env = "CONCORDAT_LOG_JSON")]
    log_json: bool,
}

impl Dev {
    /// Runs until the process is told to stop.
    pub(crate) async fn run(self) -> anyhow::Result<()> {
        telemetry::init(self.log_json, LOG_FILTER)?;
        let sites = Sites::new()?;
        let network = sites.network(NORTH);
        let incoming = listen(&network, "API", &self.listen, true).await?;
        let page_incoming = page::listen(&network, self.page_listen.as_deref()).await?;
        let folder = Folder::open(self.data_dir)?;
        let seams = |node| Seams { network: sites.network(Sites::of_node(node)), ..Seams::system() };
        let cluster = DevCluster::start_each(folder.path(), NODES, DATA_SHARDS, seams, |_| {})
            .await
            .context("the embedded cluster did not start")?;
        let mut parts = Parts::new(cluster.api_addresses(), incoming, network.clone(), Randomness::from_os());
        parts.demls = Some(DemlsParts::new(folder.path().join("gateway")));
        parts.dimls = Some(DimlsParts::new(folder.path().join("dimls")));
        parts.files = Some(attachments::config(folder.path().join("attachments")));
        parts.pages = Pages::OfLoopback;
        let gateway = Gateway::start(parts)?;
        gateway.ready().await;
        let files = gateway.files().context("the gateway has no attachment store")?;
        attachments::import_earlier(&files, &folder.path().join("attachments")).await?;
        let stage = Stage {
            sites,
            nodes: cluster.nodes().iter().map(|running| running.node().clone()).collect(),
            ordering: cluster.api_addresses(),
            gateway: format!("http://{}", gateway.address()),
            folder: folder.path().to_owned(),
            file: self.page_file.unwrap_or_else(|| page::BUILT.into()),
        };
        let page = Page::start(page_incoming, stage, attachments::router(files));
        println!("{}", greeting(&gateway, &cluster, &folder, &page));
        let told = until_told_to_stop(&gateway).await;
        page.stop().await;
        gateway.stop().await;
        cluster.stop().await;
        told
    }
}

fn greeting(gateway: &Gateway, cluster: &DevCluster, folder: &Folder, page: &Page) -> String {
    let (address, nodes) = (gateway.address(), cluster.api_addresses().join(", "));
    let data = match folder {
        Folder::Kept(path) => format!("kept in {}", path.display()),
        Folder::Temporary(_) => "deleted when this stops; keep it with --data-dir DIR".to_owned(),
    };
    let advice = if page.is_built() { "open it in two windows" } else { page::NOT_BUILT };
    format!(
        "gateway        http://{address}\n\
         ordering nodes {nodes}\n\
         data           {data}\n\
         page           {}: {advice}\n\
         attachments    {}/attachments\n\
         \n\
         Talk over it, in two more terminals:\n\
         \x20 export CONCORDAT_GATEWAY=http://{address}\n\
         \x20 export CONCORDAT_STATE=/tmp/ann.state         export CONCORDAT_STATE=/tmp/bob.state\n\
         \x20 mls-client identity ann                       mls-client identity bob\n\
         \x20 mls-client create\n\
         \x20 mls-client invite bob                         mls-client join\n\
         \x20 mls-client send 'hello, bob'                  mls-client watch --talk\n\
         \n\
         Ctrl-C stops everything.",
        page.address, page.address
    )
}

/// Where the cluster keeps its data.
enum Folder {
    Kept(PathBuf),
    Temporary(TempDir),
}

impl Folder {
    fn open(kept: Option<PathBuf>) -> anyhow::Result<Self> {
        Ok(match kept {
            Some(path) => {
                std::fs::create_dir_all(&path)
                    .with_context(|| format!("cannot keep data in {}", path.display()))?;
                Self::Kept(path)
            }
            None => Self::Temporary(
                TempDir::new().context("cannot make a temporary folder; name one with --data-dir")?,
            ),
        })
    }

    fn path(&self) -> &Path {
        match self {
            Self::Kept(path) => path,
            Self::Temporary(dir) => dir.path(),
        }
    }
}
