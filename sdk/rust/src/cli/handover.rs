//! One process at a time works on a state file. Whoever comes while it does hands over what was typed, through a socket beside the state file,
//! and shows what comes back: so `send` works while `watch` runs in another terminal.

use std::{
    io,
    net::Shutdown,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    pin::pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use anyhow::{Context, bail};
use sha2::{Digest, Sha256};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::{UnixListener, UnixStream},
    task::JoinSet,
    time::{sleep, timeout},
};

use super::{
    args::Command,
    perform,
    screen::{Screen, Told, interrupted, lines_of},
    session::{Session, Typed},
};

/// Commands of other processes that are done at a time.
const COMMANDS_MAX: usize = 32;
/// Longest path of a socket on every system, in bytes.
const PATH_BYTES_MAX: usize = 100;
/// How long a process that has done its own command waits for those of others.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);
/// After which silence of the other process a person is told.
const SILENCE: Duration = Duration::from_secs(2);
/// Pause after the system gave no connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Where the process is found that works on a state file.
fn address(state: &Path) -> io::Result<PathBuf> {
    let mut beside = state.canonicalize()?.into_os_string();
    beside.push(".sock");
    if beside.len() <= PATH_BYTES_MAX {
        return Ok(beside.into());
    }
    let name = hex::encode(&Sha256::digest(beside.as_encoded_bytes())[..16]);
    Ok(Path::new("/tmp").join(format!("concordat-{name}.sock")))
}

/// Whether the other side belongs to the owner of the state file.
fn is_owner(stream: &UnixStream, state: &Path) -> io::Result<bool> {
    let other = stream.peer_cred()?.uid();
    Ok(other == 0 || other == state.metadata()?.uid())
}

/// Does what other processes hand over, until this one has done `own`.
pub(super) async fn serve_during(
    session: &Session,
    own: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    let (state, client) = (&session.state, session.app.client());
    let own = async {
        tokio::select! {
            biased;
            done = own => done,
            error = client.until_state_is_lost() => Err(error.into()),
        }
    };
    let bound = address(state).and_then(|address| {
        // What lies there was left behind: this process has the state file.
        let _ = std::fs::remove_file(&address);
        UnixListener::bind(&address).map(|listener| (address, listener))
    });
    let (address, listener) = match bound {
        Ok(bound) => bound,
        Err(error) => {
            tracing::debug!(%error, "other processes cannot use the state file meanwhile");
            let done = own.await;
            session.app.stop().await;
            return done;
        }
    };
    let socket = || address.metadata().ok().map(|socket| socket.ino());
    let own_socket = socket();
    let mut commands = JoinSet::new();
    let mut own = pin!(own);
    let done = loop {
        tokio::select! {
            done = &mut own => break done,
            accepted = listener.accept(), if commands.len() < COMMANDS_MAX => match accepted {
                // The command is meant for the file that is there now. Its process opens that when this one has ended.
                Ok(_) if client.check_state().is_err() => {}
                Ok((stream, _)) if is_owner(&stream, state).unwrap_or(false) => {
                    commands.spawn(serve(session.clone(), stream));
                }
                Ok(_) => tracing::warn!("somebody else wanted to use the state file"),
                Err(_) => sleep(ACCEPT_PAUSE).await,
            },
            _ = commands.join_next(), if !commands.is_empty() => {}
        }
    };
    // After a deletion, it may be that of a new state.
    if socket() == own_socket {
        let _ = std::fs::remove_file(&address);
    }
    drop(listener);
    session.ends.cancel();
    let _ = timeout(SHUTDOWN_TIMEOUT, async { while commands.join_next().await.is_some() {} }).await;
    commands.shutdown().await;
    session.app.stop().await;
    done
}

/// Does one command for another process, for as long as that waits for it.
async fn serve(session: Session, stream: UnixStream) {
    let served = async {
        let stream = stream.into_std()?;
        stream.set_nonblocking(false)?;
        stream.set_write_timeout(Some(SHUTDOWN_TIMEOUT))?;
        let mut lines = lines_of(stream.try_clone()?);
        let screen = Screen::Other(Arc::new(Mutex::new(stream.try_clone()?)));
        let Some(line) = lines.recv().await else { return Ok(()) };
        screen.tell(&Told::Taken);
        let command = serde_json::from_str::<Command>(&line);
        let watches = command.as_ref().is_ok_and(Command::watches);
        let ends = session.ends.clone();
        let done = match command {
            Err(_) => Err(anyhow::anyhow!(
                "the process that uses the state file has another version and does not know this command; stop it first"
            )),
            Ok(command) if command.talks() => {
                let typed = Some(Typed::new(lines.into()));
                perform(&command, &session.at(screen.clone(), typed)).await
            }
            Ok(command) => {
                let session = session.at(screen.clone(), None);
                tokio::select! {
                    done = perform(&command, &session) => done,
                    // Whoever has handed it over has ended.
                    _ = lines.recv() => Ok(()),
                }
            }
        };
        if watches && ends.is_cancelled() {
            return stream.shutdown(Shutdown::Both);
        }
        screen.tell(&Told::Done(done.err().map(|error| format!("{error:#}"))));
        stream.shutdown(Shutdown::Both)
    };
    if let Err(error) = served.await {
        tracing::debug!(%error, "a process that handed a command over is gone");
    }
}

/// What became of a command that was to be handed over.
pub(super) enum Handed {
    /// Nobody is there to take it, or whoever was has ended before it began.
    NotTaken,
    Done,
    /// The other process does not answer, and the command only reads.
    Unanswered,
}

/// Hands a command to the process that works on the state file, and shows what that says.
pub(super) async fn hand_over(
    state: &Path,
    command: &mut Command,
    typed: Option<&Typed>,
) -> anyhow::Result<Handed> {
    let Ok(mut stream) = UnixStream::connect(address(state)?).await else { return Ok(Handed::NotTaken) };
    if !is_owner(&stream, state)? {
        bail!("the state file is in use by a process of another user; choose another file with --state");
    }
    let (from, mut to) = stream.split();
    let mut told = BufReader::new(from).lines();
    if to.write_all(&line(command)?).await.is_err() {
        return Ok(Handed::NotTaken);
    }
    let mut interrupted = pin!(interrupted());
    let (mut silence, mut has_warned) = (pin!(sleep(SILENCE)), false);
    let (mut taken, mut typing) = (false, typed.is_some());
    loop {
        tokio::select! {
            next = told.next_line() => match next.ok().flatten() {
                Some(line) => {
                    taken = true;
                    match serde_json::from_str(&line).context("another version uses the state file; stop it first")? {
                        Told::Taken => {}
                        line @ (Told::Said(_) | Told::Noted(_)) => Screen::Own.tell(&line),
                        Told::Shown(number) => command.go_on_after(number),
                        Told::Done(None) => return Ok(Handed::Done),
                        Told::Done(Some(error)) => bail!(error),
                    }
                }
                // This process watches on by itself.
                None if !taken || command.watches() => return Ok(Handed::NotTaken),
                None => bail!(
                    "the process that uses the state file has exited; run `status` to check whether the command took effect"
                ),
            },
            line_typed = next_line(typed), if typing => match line_typed {
                Some(text) => to.write_all(format!("{text}\n").as_bytes()).await?,
                None => {
                    typing = false;
                    to.shutdown().await?;
                }
            },
            () = &mut silence, if !taken && !has_warned => {
                if command.only_reads() {
                    return Ok(Handed::Unanswered);
                }
                has_warned = true;
                Screen::Own.note(
                    "Waiting for the process that uses the state file: it does not answer. If it is suspended (Ctrl-Z), continue it with `bg` or end it.",
                );
            }
            () = &mut interrupted, if command.watches() => return Ok(Handed::Done),
        }
    }
}

fn line(command: &Command) -> anyhow::Result<Vec<u8>> {
    let mut line = serde_json::to_vec(command)?;
    line.push(b'\n');
    Ok(line)
}

/// The next line that is typed; never, if none is asked for.
pub(super) async fn next_line(typed: Option<&Typed>) -> Option<String> {
    match typed {
        Some(lines) => lines.lock().await.recv().await,
        None => std::future::pending().await,
    }
}
