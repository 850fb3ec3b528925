//! The command line, on the app layer. Only `status` and `check` inspect the protocol, and use the client below it.

mod args;
mod check;
mod commands;
mod dimls;
mod groups;
mod handover;
mod messages;
mod people;
mod roles;
mod screen;
mod session;
mod show;
mod status;
mod timeline;
mod verify;
mod watch;

use std::{fs::File, io::Read, path::Path, time::Duration};

use anyhow::Context;
use mls_client::{
    Error, Identity, Store,
    app::GroupKind,
    cipher_suites,
    limits::STATE_FILE_WAIT,
    store::{KeyError, Opening, StoreError},
};
use service_kit::telemetry;
use tokio::time::{Instant, sleep};

pub(crate) use self::args::Args;
use self::{
    args::{Command, DgroupCommand, KindArg},
    handover::Handed,
    screen::{Screen, lines_of},
    session::{Session, Typed, advised, own_id},
};

/// Pause before the state file is tried again.
const PAUSE: Duration = Duration::from_millis(30);

/// Runs a command, or hands it to the process that has the state file open.
pub(crate) async fn run(mut args: Args) -> anyhow::Result<()> {
    // Commands report connection failures themselves.
    telemetry::init(false, "warn,service_kit::channel=error")?;
    if let Command::Check { name, attachment } = &args.command {
        return check::check(&args, name, *attachment).await;
    }
    let (state, key) = (args.state()?, args.state_key()?);
    let typed = args.command.talks().then(|| Typed::new(lines_of(std::io::stdin()).into()));
    let mut deadline = Instant::now() + STATE_FILE_WAIT;
    loop {
        match open(&state, key.as_deref(), &args) {
            Ok(mut store) => {
                if matches!(args.command, Command::Identity { name: Some(_), .. }) {
                    Session::choose_cipher_suite(&args, &mut store).await?;
                }
                let session = Session::over(&args, &state, store)?.at(Screen::Own, typed);
                return handover::serve_during(&session, perform(&args.command, &session)).await;
            }
            // Handed over, the command would succeed and leave the state as it is.
            Err(Error::Store(error @ StoreError::InUse { .. })) if key.is_some() && is_plain(&state) => {
                if Instant::now() >= deadline {
                    return Err(error).context("the state is not encrypted yet");
                }
                sleep(PAUSE).await;
            }
            Err(Error::Store(StoreError::InUse { .. })) if Instant::now() < deadline => {
                let handed = handover::hand_over(&state, &mut args.command, typed.as_ref());
                let begun = Instant::now();
                match handed.await? {
                    Handed::Done => return Ok(()),
                    Handed::NotTaken => deadline += begun.elapsed(),
                    Handed::Unanswered => deadline = begun,
                }
                sleep(PAUSE).await;
            }
            Err(Error::Store(StoreError::InUse { .. })) if args.command.only_reads() => {
                let session = Session::over(&args, &state, Store::open_read_only(&state, key.as_deref())?)?;
                session.screen.note(
                    "Another process has the state file and does not answer. This is what it has stored.",
                );
                session.app.pause().await?;
                return perform(&args.command, &session).await;
            }
            Err(Error::NoIdentity) if !state.exists() => {
                return Err(Error::NoIdentity)
                    .with_context(|| format!("there is no state file {}", state.display()));
            }
            Err(Error::Store(error)) if error.key_error() == Some(KeyError::Missing) => {
                anyhow::bail!("{error}: --state-key-file FILE");
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// Whether the state file is unencrypted. A process that has it open must not call this, or it loses its lock.
fn is_plain(state: &Path) -> bool {
    let mut begin = [0; 6];
    File::open(state).and_then(|mut file| file.read_exact(&mut begin)).is_ok() && begin == *b"SQLite"
}

/// Opens the state file. Only `identity NAME` creates one.
fn open(state: &Path, key: Option<&[u8; 32]>, args: &Args) -> Result<Store, Error> {
    let new = match &args.command {
        Command::Identity { name: Some(name), device } => Some(own_id(name, device.as_deref())?),
        _ if !state.exists() => return Err(Error::NoIdentity),
        _ => None,
    };
    let opening = match key {
        Some(key) => {
            Opening::encrypted(state, key, Duration::ZERO, !args.require_encrypted_state, screen::task_bar())?
        }
        None => Opening::plain(state, Duration::ZERO)?,
    };
    let mut store = opening.finish(screen::task_bar())?;
    let id = match new {
        None if args.cipher_suite.is_some() => {
            Identity::load(&store)?.map(|identity| identity.client_id().clone())
        }
        new => new,
    };
    if let Some(id) = id {
        cipher_suites::load_or_create(&mut store, id, args.cipher_suite.as_deref())?;
    }
    Ok(store)
}

/// Runs a command of this process or of another one, and then prints the new notices.
async fn perform(command: &Command, session: &Session) -> anyhow::Result<()> {
    // Unboxed, the future overflows the stack of a worker thread in a debug build.
    let done = Box::pin(dispatch(command, session)).await;
    if done.is_ok() && command.concerns_other_devices() {
        people::tell_other_devices(session).await;
    }
    // After a failure too, because a notice may explain it.
    session.reporting(async { done }).await.map_err(advised)
}

async fn dispatch(command: &Command, session: &Session) -> anyhow::Result<()> {
    match command {
        Command::Identity { name, device } => {
            commands::identity(session, name.as_deref(), device.as_deref()).await
        }
        Command::Create { kind: KindArg::Dimls, region: Some(_), .. } => {
            anyhow::bail!("a group of kind `dimls` has no region: omit --region, or choose another kind")
        }
        Command::Create { kind: KindArg::Dimls, with, after, name, retention, .. } => {
            retention.policy(KindArg::Dimls)?;
            dimls::create(session, with, after.as_deref(), name.as_deref()).await
        }
        Command::Create { after: Some(_), .. } => {
            anyhow::bail!(
                "only a group of kind `dimls` needs a successor; use `invite` and `remove` for other kinds"
            )
        }
        Command::Create { kind, name, region, retention, .. } => {
            let policy = retention.policy(*kind)?;
            let kind = if *kind == KindArg::Demls { GroupKind::Demls } else { GroupKind::Mls };
            commands::create(session, kind, name.as_deref(), region.as_deref(), policy).await
        }
        Command::Dgroup { id, command } => {
            let group = || session.dgroup(id.as_deref());
            match command {
                DgroupCommand::Join => dimls::join(session).await.map(drop),
                DgroupCommand::Send { text } => messages::send(session, &group()?, text, false).await,
                DgroupCommand::Status => status::dgroup(session, &group()?).await,
                DgroupCommand::Delete => dimls::delete(session, &group()?).await,
                DgroupCommand::Watch { shown } => watch::watch(session, &group()?, *shown).await,
            }
        }
        Command::Invite { clients, group } => commands::invite(session, clients, group).await,
        Command::Join { wait } => commands::join(session, *wait).await,
        Command::Invitations { wait } => people::invitations(session, *wait).await,
        Command::Accept { group } => people::accept(session, group).await,
        Command::Decline { group } => people::decline(session, group).await,
        Command::Send { text, group, transient: true, .. } => {
            messages::send_transient(session, text, group).await
        }
        Command::Send { text, group, quiet, queue: true, .. } => {
            messages::queue(session, text, *quiet, group).await
        }
        Command::Send { text, group, quiet, .. } => {
            messages::send(session, &session.group(group).await?, text, *quiet).await
        }
        Command::History { before, count, group } => messages::history(session, *before, *count, group).await,
        Command::Timeline(command) => timeline::perform(command, session).await,
        Command::Waiting { group } => messages::waiting(session, group).await,
        Command::Cancel { number, account: true, .. } => messages::cancel_in_account(session, *number),
        Command::Cancel { number, group, .. } => messages::cancel(session, *number, group).await,
        Command::Flush { group } => messages::flush(session, group).await,
        Command::Rename { name, group } => roles::rename(session, name, group).await,
        Command::Roles { preset, members_may, group } => {
            roles::roles(session, *preset, members_may, group).await
        }
        Command::Role { person, role, group } => roles::role(session, person, *role, group).await,
        Command::Mute { seconds, group } => people::mute(session, group, *seconds).await,
        Command::Unmute { group } => people::mute(session, group, Some(0)).await,
        Command::Devices => people::devices(session).await,
        Command::Revoke { device } => people::revoke(session, device).await,
        Command::Block { people } => people::block(session, people, true).await,
        Command::Unblock { people } => people::block(session, people, false).await,
        Command::SignOut { yes } => people::sign_out(session, *yes).await,
        Command::Lost { dismiss } => people::lost(session, *dismiss).await,
        Command::DeleteAccount { yes } => people::delete_account(session, *yes).await,
        Command::Watch { group, shown, .. } => {
            watch::watch(session, &session.group(group).await?, *shown).await
        }
        Command::Check { .. } => anyhow::bail!("`check` needs no state file"),
        Command::Status => status::status(session).await,
        Command::Name { name, group } => groups::name(session, name.as_deref(), group).await,
        Command::Forget { group, anyway } => groups::forget(session, group, *anyway).await,
        Command::Delete { group, yes } => groups::delete(session, group, *yes).await,
        Command::Verify { member, number, group } => {
            verify::verify(session, member.as_deref(), number, group).await
        }
        Command::Update { group } => commands::update(session, group).await,
        Command::Remove { clients, group } => commands::remove(session, clients, group).await,
        Command::Leave { group } => commands::leave(session, group).await,
        Command::Rejoin { trust_gateway, group } => commands::rejoin(session, group, *trust_gateway).await,
    }
}
