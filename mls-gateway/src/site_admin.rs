//! `mls-gateway site`: what an operator does at a site, or in a region that is cut off, without the directory. The command reaches the
//! running gateway through a socket in its data directory, so whoever may use it could read and change that directory anyway.

use std::{
    fmt::Write as _,
    io,
    os::{fd::AsRawFd, unix::fs::PermissionsExt},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::Context;
use clap::{Args, Subcommand};
use group_log::{
    ClientId,
    account::{Account, OfflineChange},
};
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{UnixListener, UnixStream},
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use crate::{demls::Registry, directory::SiteDirectory, limits::SITE_RETRY_PAUSE};

const SOCKET: &str = "site.sock";
const REQUEST_BYTES_MAX: u64 = 4096;
const TIMEOUT: Duration = Duration::from_secs(10);

/// Options of the `site` command.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  mls-gateway site --data-dir /data pending
  mls-gateway site --data-dir /data devices ann
  mls-gateway site --data-dir /data revoke 'ann;device=phone'")]
pub struct SiteCommand {
    /// Data directory of the running gateway.
    #[arg(long, env = "CONCORDAT_DATA_DIR", value_name = "DIR")]
    data_dir: PathBuf,
    #[command(subcommand)]
    request: Request,
}

#[derive(Debug, Subcommand, Serialize, Deserialize)]
enum Request {
    /// List the account changes and new groups that have not been reported to the cluster yet.
    Pending,
    /// List the devices of a person that this site or region knows about.
    Devices {
        /// The person's id.
        person: String,
    },
    /// Revoke a device. Takes effect immediately at this gateway and those linked to it with --relay, and everywhere else once the directory is reachable.
    Revoke {
        /// Device id, as listed by `devices`.
        device: String,
    },
}

impl SiteCommand {
    /// Prints the gateway's answer.
    ///
    /// # Errors
    /// No such gateway runs, or it refuses.
    pub async fn run(self) -> anyhow::Result<()> {
        let ask = async {
            let (path, _folder) = socket_in(&self.data_dir)?;
            let (mut stream, mut answer) = (UnixStream::connect(path).await?, Vec::new());
            stream.write_all(&serde_json::to_vec(&self.request)?).await?;
            stream.shutdown().await?;
            stream.read_to_end(&mut answer).await?;
            io::Result::Ok(serde_json::from_slice::<Result<String, String>>(&answer)?)
        };
        let answer =
            timeout(TIMEOUT, ask).await.unwrap_or_else(|late| Err(late.into())).with_context(|| {
                let folder = self.data_dir.display();
                format!(
                    "no gateway answers in {folder}; specify the --data-dir of a gateway that runs with \
                --away-days or in a cluster with regions, and run this command as the same user"
                )
            })?;
        Ok(io::Write::write_all(&mut io::stdout(), answer.map_err(anyhow::Error::msg)?.as_bytes())?)
    }
}

/// The path of the socket, which is valid while the folder is open. On Linux it fits into a socket address however long the folder's is.
fn socket_in(data_dir: &Path) -> io::Result<(PathBuf, std::fs::File)> {
    let folder = std::fs::File::open(data_dir)?;
    let short = PathBuf::from(format!("/proc/self/fd/{}", folder.as_raw_fd()));
    Ok((if short.exists() { &short } else { data_dir }.join(SOCKET), folder))
}

/// The gateway's side.
pub struct Desk {
    pub(crate) site: Arc<SiteDirectory>,
    pub(crate) registry: Arc<Registry>,
}

impl Desk {
    /// Answers for as long as the returned task is held. A gateway serves its clients without it, too.
    pub(crate) fn listen(self, data_dir: PathBuf) -> AbortOnDropHandle<()> {
        AbortOnDropHandle::new(tokio::spawn(async move {
            if !self.site.is_site() {
                // The registry holds the sender.
                _ = self
                    .registry
                    .paths()
                    .cluster
                    .board
                    .cells
                    .changes()
                    .wait_for(Option::is_some)
                    .await
                    .map(drop);
            }
            self.accept_all(&data_dir).await;
        }))
    }

    async fn accept_all(&self, data_dir: &Path) {
        let bind = || {
            let (path, _folder) = socket_in(data_dir)?;
            // The lock of the database says that no other gateway runs here.
            _ = std::fs::remove_file(&path);
            let listener = UnixListener::bind(&path)?;
            std::fs::set_permissions(&path, PermissionsExt::from_mode(0o600)).map(|()| listener)
        };
        let listener = match bind() {
            Ok(listener) => listener,
            Err(error) => return tracing::warn!(%error, "`mls-gateway site` will not work"),
        };
        loop {
            match listener.accept().await {
                Ok((stream, _)) => _ = timeout(TIMEOUT, self.serve(stream)).await,
                Err(_) => sleep(SITE_RETRY_PAUSE).await,
            }
        }
    }

    async fn serve(&self, mut stream: UnixStream) -> io::Result<()> {
        let mut request = Vec::new();
        (&mut stream).take(REQUEST_BYTES_MAX).read_to_end(&mut request).await?;
        let answer = async {
            let id = |name: String| ClientId::new(name.into_bytes());
            match serde_json::from_slice(&request)? {
                Request::Pending => Ok(self.pending()),
                Request::Devices { person } => self.devices(&id(person)?.person()).await,
                Request::Revoke { device } => self.revoke(&id(device)?).await,
            }
        };
        stream.write_all(&serde_json::to_vec(&answer.await.map_err(|error| error.to_string()))?).await
    }

    /// One line for each change and each group that waits.
    pub fn pending(&self) -> String {
        let mut text = String::new();
        for (person, offline) in self.site.pending() {
            let at =
                std::time::UNIX_EPOCH + Duration::from_millis(offline.at_ms.min(u64::from(u32::MAX) * 1000));
            let by = offline.by.map_or_else(|| "the operator".to_owned(), |by| shown(&by.client));
            let what = match offline.change {
                OfflineChange::Register { .. } => "signs in".to_owned(),
                OfflineChange::Revoke { client, .. } => format!("revokes {}", shown(&client)),
                // Whom is no business of the operator's.
                OfflineChange::Block { .. } => format!("changes the block list of {}", shown(&person)),
                _ => "uploads KeyPackages".to_owned(),
            };
            _ = writeln!(text, "{}  {by} {what}", httpdate::fmt_http_date(at));
        }
        for group in self.registry.provisional.borrow().iter() {
            let id = group.as_bytes().iter().fold(String::new(), |id, byte| format!("{id}{byte:02x}"));
            _ = writeln!(text, "group {id} exists only at this site");
        }
        if text.is_empty() {
            "nothing waits to be reported, apart from the backlog shown in /status\n".into()
        } else {
            text
        }
    }

    async fn devices(&self, person: &ClientId) -> anyhow::Result<String> {
        if !self.site.is_site() {
            let account =
                Account::decode(&self.registry.paths().cluster.reader.copied_account(person).await?)?;
            let view = self.site.view(person);
            let devices = account.devices().iter().map(|device| &device.client);
            let devices =
                devices.filter(|device| view.as_ref().is_none_or(|view| view.account.lists(device)));
            let text: String = devices.map(|device| shown(device) + "\n").collect();
            anyhow::ensure!(!text.is_empty(), "this region knows no device of {}", shown(person));
            return Ok(text);
        }
        let view =
            self.site.view(person).with_context(|| format!("this site does not know {}", shown(person)))?;
        Ok(view.account.devices().iter().map(|device| shown(&device.client) + "\n").collect())
    }

    /// Shuts a device out.
    ///
    /// # Errors
    /// The site does not know it, or cannot store the revocation.
    pub async fn revoke(&self, device: &ClientId) -> anyhow::Result<String> {
        let name = shown(device);
        if !self.site.is_site() {
            let account = self.registry.paths().cluster.reader.copied_account(&device.person()).await?;
            anyhow::ensure!(
                self.site.revoke_in(account, device).await?,
                "this region knows no device {name}; see `mls-gateway site devices`"
            );
            let linked = self.registry.paths().relay.sharing().len();
            return Ok(format!(
                "{name} is revoked at this gateway, which passes that on to {linked} linked gateways. Repeat this at the region's gateways \
                 that are not linked. It will be revoked everywhere once the directory is reachable\n"
            ));
        }
        anyhow::ensure!(
            self.site.revoke(device).await?,
            "this site knows no device {name}; see `mls-gateway site devices`, or use `ordering-service admin revoke`"
        );
        Ok(format!(
            "{name} is revoked at this site, and will be revoked everywhere once this is reported to the cluster\n"
        ))
    }
}

/// A name without anything that a terminal would act on.
fn shown(client: &ClientId) -> String {
    String::from_utf8_lossy(client.as_bytes()).escape_debug().to_string()
}
