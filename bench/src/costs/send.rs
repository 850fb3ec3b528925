//! What `Client::send` adds to its `Submit` call: time, and syncs of the client's database.

use std::{
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, ensure};
use clap::Args;
use mls_client::{
    Client, ClientId, GroupId, GroupKind, GrpcTransport, NewGroup, Options, Randomness, Security, Store,
};
use tokio::{process::Command, time::Instant};

use super::{Figure, Plan, Row, Subject, cluster, ratios};
use crate::{
    devices::{self, median_ms},
    limits::{CLIENT_MESSAGES, MEMBERS},
    mls::{Filled, Kind},
    progress::Progress,
    systems::Concordat,
};

pub(super) const KINDS: [(Kind, GroupKind); 2] =
    [(Kind::Mls, GroupKind::Mls), (Kind::Demls, GroupKind::Demls)];

const SENDER: &str = "sender";
const TEXT: [u8; 100] = [b'a'; 100];

/// What the ciphertext of a message has beside its text: a signature, a tag and lengths.
const CIPHERTEXT_OVERHEAD: usize = 84;

/// Sends before the measurement. The first ones open the connection and load the group.
const WARM_UP: usize = 5;

/// What the traced process prints before and after each send.
const BEGINS: &str = "send begins";
const ENDS: &str = "send ends";

const SYNCS: [&str; 5] = ["fsync", "fdatasync", "sync_file_range", "syncfs", "msync"];

pub(super) async fn run(plan: &Plan, progress: &Progress) -> anyhow::Result<Vec<Figure>> {
    let mut figures = Vec::new();
    for (kind, group_kind) in KINDS {
        progress.now(format!("send: {kind}"));
        let (subject, dir) = (Subject { row: Row::Send, kind, members: MEMBERS }, plan.scratch()?);
        let system = Concordat::start_as(cluster(&dir, kind)).await?;
        let (clients, gateway, wire) = (system.cluster.clients(), system.gateway()?, system.client()?);
        let names = (1..MEMBERS).map(|number| format!("reader-{number}"));
        let readers = devices::absent(&clients, gateway.address(), names).await?;
        let (state, rng) = (dir.path().join("sender.state"), Randomness::from_os());
        let sender = devices::open(&clients, gateway.address(), SENDER, Some(&state), rng).await?;
        let group = sender.create_group(NewGroup { kind: group_kind, ..NewGroup::default() }).await?;
        sender.invite(&group, &readers).await?;

        // The baseline has a group of its own, so that the sender has nothing to catch up with.
        let other = Filled::new("baseline", kind, MEMBERS)?;
        wire.introduce(MEMBERS).await?;
        wire.create_as(&other.id, &other.group_info, kind.on_wire()).await?;
        let (mut sends, mut calls) = (Vec::new(), Vec::new());
        for _ in 0..plan.rounds {
            let (mut send, mut call) = (Vec::new(), Vec::new());
            for _ in 0..WARM_UP + CLIENT_MESSAGES {
                let (request, begun) = (other.message(TEXT.len() + CIPHERTEXT_OVERHEAD), Instant::now());
                wire.send(&other.id, request).await?;
                call.push(begun.elapsed());
                let begun = Instant::now();
                sender.send(&group, TEXT).await?;
                send.push(begun.elapsed());
            }
            sends.push(median_ms(&send[WARM_UP..]));
            calls.push(median_ms(&call[WARM_UP..]));
        }
        let ratio = subject.figure("send relative to Submit", ratios(&sends, &calls));
        let mut done = format!("{kind}: a send takes {:.2} times as long as its call", ratio.value);
        figures.extend([subject.figure("send p50 ms", sends), subject.figure("Submit p50 ms", calls), ratio]);

        let (url, security) = clients.connection(sender.id(), gateway.address())?;
        drop(sender);
        match trace(&url, &security, &state, &group).await? {
            Some(syncs) => {
                let mean = syncs.iter().sum::<f64>() / syncs.len() as f64;
                figures.push(subject.figure("syncs before send returns", syncs));
                figures.push(subject.figure("syncs before send returns, mean", [mean]));
            }
            None => done.push_str("; install strace to count its syncs"),
        }
        progress.done(&done);
    }
    Ok(figures)
}

/// Sends from another process under strace, and returns the syncs of each send. `None` if strace is not installed.
async fn trace(
    url: &str,
    security: &Security,
    state: &Path,
    group: &GroupId,
) -> anyhow::Result<Option<Vec<f64>>> {
    let log = state.with_extension("strace");
    let mut command = Command::new("strace");
    command.args(["-f", "-e", &format!("trace=write,{}", SYNCS.join(",")), "-o"]).arg(&log);
    let group: Vec<_> = group.as_bytes().iter().map(u8::to_string).collect();
    command.arg(std::env::current_exe()?).args(["sender", "--gateway", url, "--group", &group.join(",")]);
    command.arg("--state").arg(state);
    command.arg("--ca").arg(security.ca.as_ref().context("the cluster has no CA")?);
    command.arg("--token-file").arg(security.token.as_ref().context("the client has no token")?);
    let output = match command.kill_on_drop(true).output().await {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        output => output.context("running strace")?,
    };
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "sending under strace failed: {}", said.trim());
    let syncs = syncs_of_each_send(&fs::read_to_string(&log)?);
    ensure!(syncs.len() == CLIENT_MESSAGES, "strace shows {} of {CLIENT_MESSAGES} sends", syncs.len());
    Ok(Some(syncs))
}

/// Counts the syncs that any thread starts between the two marks of each send.
fn syncs_of_each_send(trace: &str) -> Vec<f64> {
    let (mut all, mut syncs) = (Vec::new(), 0.0);
    for line in trace.lines() {
        // A line is a thread id and a call. A call that another thread interrupts has a second line, which begins with `<...`.
        let call = line.split_whitespace().nth(1).and_then(|call| call.split_once('('));
        match call {
            Some(("write", _)) if line.contains(BEGINS) => syncs = 0.0,
            Some(("write", _)) if line.contains(ENDS) => all.push(syncs),
            Some((name, _)) if SYNCS.contains(&name) => syncs += 1.0,
            _ => {}
        }
    }
    all
}

/// The process that runs under strace.
#[derive(Debug, Args)]
pub(crate) struct SenderOptions {
    #[arg(long)]
    gateway: String,
    /// The bytes of the group's id.
    #[arg(long, value_delimiter = ',')]
    group: Vec<u8>,
    #[arg(long)]
    state: PathBuf,
    #[arg(long)]
    ca: PathBuf,
    #[arg(long)]
    token_file: PathBuf,
}

/// Sends messages, and prints a mark before and after each.
pub(crate) async fn run_sender(options: SenderOptions) -> anyhow::Result<()> {
    let security = Security { ca: Some(options.ca), token: Some(options.token_file), ..Security::default() };
    let transport = Arc::new(GrpcTransport::secured(&options.gateway, &ClientId::new(SENDER)?, &security)?);
    let client =
        Client::new(Store::open(&options.state)?, transport, Options::default(), Randomness::from_os())?;
    let group = GroupId::new(options.group)?;
    for _ in 0..WARM_UP {
        client.send(&group, TEXT).await?;
    }
    for _ in 0..CLIENT_MESSAGES {
        println!("{BEGINS}");
        client.send(&group, TEXT).await?;
        println!("{ENDS}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_syncs_that_start_during_a_send_count_and_each_counts_once() {
        let trace = r#"10 fsync(3) = 0
10 write(1, "send begins\n", 12) = 12
11 fdatasync(4 <unfinished ...>
10 write(5, "fsync(", 6) = 6
11 <... fdatasync resumed>) = 0
10 fsync(3) = 0
10 write(1, "send ends\n", 10) = 10
11 fsync(3) = 0
10 write(1, "send begins\n", 12) = 12
10 write(1, "send ends\n", 10) = 10"#;
        assert_eq!(syncs_of_each_send(trace), [2.0, 0.0]);
    }
}
