//! The third act: a ship is cut off, both sides talk and commit, the ship's gateway is killed, and the backlog crosses a satellite line
//! that flaps. In the end every member has decrypted every message once, in one order.

mod crew;
mod newcomers;
mod pictures;

use std::time::{Duration, Instant};

use anyhow::ensure;
use futures::try_join;
use links::Cut;
use mls_client::Committed;
use testbed::{
    check::{
        Views, check_access,
        conversation::{Order, Verdict, history},
    },
    limits::STANDSTILL,
    ship::{AWAY_DAYS, SATELLITE, Ship, ShipOptions},
};
use tokio::time::sleep;

use self::{
    crew::{Crew, TEXT_BYTES},
    newcomers::Newcomers,
    pictures::Album,
};
use crate::{args::Args, progress::Progress, report};

/// Between two looks at the progress.
const LOOK: Duration = Duration::from_millis(100);

/// Between two checks of all histories, which take processor time from the members.
const CHECK_PAUSE: Duration = Duration::from_secs(1);

/// How long the line is down when it flaps.
const FLAP: Duration = Duration::from_secs(2);

/// Runs everything. Returns whether the proof succeeded.
pub(crate) async fn run(args: &Args) -> anyhow::Result<bool> {
    let progress = Progress::new();
    progress.done("act three: a voyage");
    let ship = Ship::start(ShipOptions::default()).await?;
    progress.done(&format!(
        "three nodes and a gateway ashore, and a gateway aboard with --away-days {AWAY_DAYS}, are ready, with TLS and tokens"
    ));
    let outcome = async {
        let mut crew = Crew::muster(&ship).await?;
        let outcome = play(&ship, &mut crew, args.messages_per_side(), &progress).await;
        crew.stop().await;
        outcome
    };
    let outcome = outcome.await;
    progress.finish();
    if args.keep || !matches!(outcome, Ok(true)) {
        ship.cluster.keep_dir();
        eprintln!("Data and logs are kept in {}", ship.cluster.dir().display());
    }
    outcome
}

async fn play(ship: &Ship, crew: &mut Crew, per_side: usize, progress: &Progress) -> anyhow::Result<bool> {
    progress.done(
        "ann, bob and eve aboard, and cid and dee ashore, are in one DeMLS group; eve closes her client",
    );
    let in_port = Newcomers::in_port(ship, crew).await?;
    let mut album = Album::in_port(ship).await?;
    // The one is gus.
    ship.until_known(crew.everybody().len() + Album::PEOPLE + 1).await?;
    ship.line.cut(Cut::Stall)?;
    progress.done("the ship leaves: its line goes silent");
    album.at_sea(progress).await?;
    let at_sea = async { try_join!(both_sides(crew, per_side), kill_gateway(ship, per_side, progress)) };
    tokio::select! {
        result = at_sea => drop(result?),
        () = show_talk(crew, 2 * per_side, progress) => {}
    }
    let newcomers = in_port.at_sea(ship, crew, progress).await?;
    let sent = crew.conversation().said.len();
    let backlog = ship.backlog().await?;
    progress
        .done(&format!("both sides have committed and sent {sent} messages; {backlog} entries wait aboard"));

    let (before, returned) = (ship.line.traffic()?, Instant::now());
    ship.line.up(SATELLITE)?;
    progress.done("a satellite line comes up: 600 ms, 256 kbit/s");
    let flaps = drain(ship, backlog, progress).await?;
    let drained = returned.elapsed();
    progress.done("the backlog is ashore; eve opens her client");
    crew.wake_sleeper();
    let verdict = settle(crew, progress).await;
    let (settled, traffic) = (returned.elapsed(), ship.line.traffic()?.since(before));

    let mut findings: Vec<_> = verdict.faults.iter().map(ToString::to_string).collect();
    findings.extend(newcomers.check(crew, progress).await);
    findings.extend(album.check(progress).await);
    let member = crew.everybody()[0].id().as_bytes();
    findings.extend(check_access(&ship.cluster, &crew.group, member, &[].into()).await?);
    progress.finish();
    let mut figures = report::table(["what", "figure"]);
    figures.add_rows([
        ["entries that waited aboard".into(), backlog.to_string()],
        ["flaps of the line".into(), flaps.to_string()],
        ["line up, until the backlog is ashore".into(), format!("{drained:.1?}")],
        ["line up, until all have read everything".into(), format!("{settled:.1?}")],
        [
            "kB on the line: out, in".into(),
            format!("{}, {}", traffic.outbound / 1000, traffic.inbound / 1000),
        ],
    ]);
    let mut members = report::table(["member", "epoch", "epoch authenticator", "messages decrypted"]);
    for member in crew.everybody() {
        let views = Views::of([member], &crew.group);
        members.add_row([
            String::from_utf8_lossy(member.id().as_bytes()).into_owned(),
            views.first().map_or(0, |view| view.epoch).to_string(),
            format!("{}...", views.authenticator()),
            history(member, &crew.group)?.len().to_string(),
        ]);
    }
    println!("{figures}\n{members}");
    let claim = format!(
        "all members are in one state, and each has decrypted each of the {sent} messages exactly once ({} readings):\n\
         each sender's in the order sent, every answer after its question, and with the same ids and order at all members.\n\
         The newcomer, the new phone and the group from the sea are known ashore, and the lost phone is out.\n\
         A picture from each side has reached the other, byte for byte and with its preview.",
        verdict.readings
    );
    report::verdict(&findings, &claim);
    Ok(findings.is_empty())
}

/// Each side talks, commits and talks again. The shore has the quorum, so the ship's commit loses.
async fn both_sides(crew: &Crew, per_side: usize) -> anyhow::Result<()> {
    let side = async |side| {
        crew.talk(side, per_side / 2).await?;
        let committed = crew.commit(side).await?;
        crew.talk(side, per_side / 2).await?;
        anyhow::Ok(committed)
    };
    let answers = try_join!(side(&crew.aboard), side(&crew.ashore))?;
    ensure!(
        matches!(answers, (Committed::Provisional { .. }, Committed::Accepted { .. })),
        "expected a provisional commit aboard and an accepted one ashore, got {answers:?}"
    );
    Ok(())
}

async fn show_talk(crew: &Crew, all: usize, progress: &Progress) {
    loop {
        let sent = crew.conversation().said.len();
        progress.bar(sent as u64, all as u64, "messages sent on both sides");
        sleep(LOOK).await;
    }
}

/// Kills the ship's gateway in the middle of the talk, and starts it again.
async fn kill_gateway(ship: &Ship, per_side: usize, progress: &Progress) -> anyhow::Result<()> {
    while ship.backlog().await? < per_side as u64 / 4 {
        sleep(LOOK).await;
    }
    let gateway = ship.aboard(0);
    gateway.service().kill().await?;
    gateway.service().start()?;
    gateway.service().wait_serving().await?;
    progress.done("the ship's gateway was killed with SIGKILL, and serves again without a line");
    Ok(())
}

/// Shows the backlog until it is empty. The line flaps twice on the way: once silently, and once with a reset of its connections.
/// Returns the number of flaps.
async fn drain(ship: &Ship, backlog: u64, progress: &Progress) -> anyhow::Result<usize> {
    let start = ship.line.traffic()?;
    // By bytes on the line, so that a flap hits a part that is on its way, however large parts are.
    let text = backlog * TEXT_BYTES as u64;
    let flaps = [(text / 3, Cut::Reset, "resets its connections"), (text, Cut::Stall, "goes silent")];
    let (mut flapped, mut least, mut moved) = (0, backlog, Instant::now());
    loop {
        let left = ship.backlog().await?;
        progress.bar(backlog.saturating_sub(left), backlog, "entries of the backlog are ashore");
        if left == 0 {
            return Ok(flapped);
        }
        if left < least {
            (least, moved) = (left, Instant::now());
        }
        ensure!(moved.elapsed() < STANDSTILL, "the backlog has stayed at {left} entries for {STANDSTILL:?}");
        let crossed = ship.line.traffic()?.since(start).outbound;
        if let Some((_, cut, how)) = flaps.get(flapped).filter(|(after, ..)| crossed >= *after) {
            ship.line.cut(*cut)?;
            progress.done(&format!("the line {how} for {FLAP:?}, with {left} entries left"));
            sleep(FLAP).await;
            ship.line.up(SATELLITE)?;
            flapped += 1;
        }
        sleep(LOOK).await;
    }
}

/// Waits until the proof holds, or has come no nearer for a long time.
async fn settle(crew: &Crew, progress: &Progress) -> Verdict {
    let (mut fewest, mut moved) = (usize::MAX, Instant::now());
    loop {
        let verdict = crew.conversation().check_clients(crew.everybody(), &crew.group, Order::Same);
        if verdict.faults.len() < fewest {
            (fewest, moved) = (verdict.faults.len(), Instant::now());
        }
        if verdict.holds() || moved.elapsed() >= STANDSTILL {
            return verdict;
        }
        let done = verdict.readings - verdict.missing();
        progress.bar(done as u64, verdict.readings as u64, "messages decrypted, by all members together");
        sleep(CHECK_PAUSE).await;
    }
}
