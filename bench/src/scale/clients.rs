//! What a group's size costs `mls-client`, and what idle devices cost a gateway.

use std::time::Duration;

use anyhow::{Context, ensure};
use concordat_proto::gateway::v1::{
    ListenGroup, ListenRequest, gateway_client::GatewayClient, listen_response::Event,
};
use futures::{StreamExt, TryStreamExt, stream};
use group_log::Cursor;
use mls_client::{
    Client, ClientId, EventKind, GroupId, GroupKind, NewGroup, Randomness, limits::WELCOME_WAIT,
};
use tokio::time::{Instant, sleep};

use super::{Plan, Point};
use crate::{
    devices::{self, KINDS, median_ms, told},
    limits::{CLIENT_MESSAGES, DEVICE_GROUPS, MEMBERS, SET_UP_AT_ONCE, SETTLED_WITHIN},
    mls::{Chains, Wanted, copath, name},
    process::{memory, written},
    progress::Progress,
    systems::Concordat,
};

const TEXT: &str =
    "A message of some length, as people write them to one another all day long, and a few words more.";

/// Members of a group: what one message costs its sender and a reader, and what a reader downloads for a commit.
pub(super) async fn client(plan: &Plan, progress: &Progress) -> anyhow::Result<Vec<Point>> {
    let mut points = Vec::new();
    for size in plan.client_members.iter().copied() {
        progress.now(format!("{size} clients upload their KeyPackages"));
        let dir = plan.scratch()?;
        let mut options = plan.cluster(&dir);
        // Where a gateway keeps DeMLS groups.
        options.gateway_args.extend(["--data-dir".into(), dir.path().join("gateway").display().to_string()]);
        let system = Concordat::start_as(options).await?;
        let (mut clients, gateway) = (system.cluster.clients(), system.gateway()?);
        clients.cipher_suite = Some(plan.cipher_suite.clone());
        let open = async |leaf: usize| {
            let (name, rng) = (at_leaf(leaf), Randomness::from_seed(plan.seed ^ leaf as u64));
            let file = (leaf < 2).then(|| dir.path().join(format!("{name}.state")));
            devices::open(&clients, gateway.address(), &name, file.as_deref(), rng).await
        };
        let members = usize::try_from(size)?;
        let mut present = Vec::new();
        for leaf in copath(members) {
            present.push(open(leaf).await?);
        }
        // One more than the members, to be invited in the end.
        let names = (1..=members).filter(|leaf| *leaf == members || !leaf.is_power_of_two());
        devices::absent(&clients, gateway.address(), names.map(at_leaf)).await?;
        let invited = (1..=members).map(|leaf| ClientId::new(at_leaf(leaf))).collect::<Result<_, _>>()?;
        let group = Members { system: &system, founder: open(0).await?, present, invited };
        for (kind, called) in KINDS {
            let of =
                if kind == GroupKind::Mls { "members of an mls group" } else { "members of a demls group" };
            let step = |what: &str| progress.meanwhile(format!("{called}, {size} members: {what}"));
            for (measure, value, expected) in group.measure(kind, step).await? {
                points.push(Point { of, size, measure, value, expected });
            }
            progress.done(&format!("a client in a group of {size}, {called}"));
        }
    }
    Ok(points)
}

/// `mls-client` gives those whom one commit adds their leaves in the order of their names.
fn at_leaf(leaf: usize) -> String {
    format!("member-{leaf:05}")
}

/// The founder sends, and the member at leaf 1 reads. Both have their state in a file.
struct Members<'a> {
    system: &'a Concordat,
    founder: Client,
    /// One member below each node of the founder's copath. When they have committed, the founder's commits are as in a filled tree.
    present: Vec<Client>,
    /// All members but the founder in the order of their leaves, and one more.
    invited: Vec<ClientId>,
}

impl Members<'_> {
    async fn measure(
        &self,
        kind: GroupKind,
        step: impl Fn(&str),
    ) -> anyhow::Result<Vec<(&'static str, f64, &'static str)>> {
        let (founder, reader) = (&self.founder, self.present.last().context("a group of one")?);
        let (newcomer, others) = self.invited.split_last().context("a group of one")?;
        step("inviting");
        let group = founder.create_group(NewGroup { kind, ..NewGroup::default() }).await?;
        founder.invite(&group, others).await?;
        for member in &self.present {
            step("members join and renew their keys");
            while member.group(&group).is_err() {
                ensure!(!member.join_waiting(WELCOME_WAIT * 4).await?.is_empty(), "no Welcome has come");
            }
            member.sync(&group).await?;
            member.update(&group).await?;
        }
        let (wire, me) = (self.system.client()?, reader.id().as_bytes());
        let seq = founder.sync(&group).await?.seq;
        founder.update(&group).await?;
        let update = wire.download(group.as_bytes(), me, seq).await?;
        reader.sync(&group).await?;
        step("messages");
        let [send, read] = self.send_and_read(reader, &group).await?;
        let live = self.live(reader, &group).await?;
        let seq = founder.sync(&group).await?.seq;
        founder.invite(&group, std::slice::from_ref(newcomer)).await?;
        let invitation = wire.download(group.as_bytes(), me, seq).await?;
        Ok(vec![
            ("ms to send a message", median_ms(&send.times), "constant"),
            ("ms to fetch and read a message", median_ms(&read.times), "constant"),
            ("ms from sending until a running reader has it", live, "constant"),
            ("bytes written to send a message", send.bytes as f64 / CLIENT_MESSAGES as f64, "constant"),
            ("bytes written to read a message", read.bytes as f64 / CLIENT_MESSAGES as f64, "constant"),
            ("bytes of the MLS commit of a key update", update.commit_bytes as f64, "logarithmic"),
            ("bytes a reader downloads for a key update", update.bytes as f64, "logarithmic"),
            (
                "bytes of the MLS commit of an invitation",
                invitation.commit_bytes as f64,
                "at most logarithmic",
            ),
            ("bytes a reader downloads for an invitation", invitation.bytes as f64, "at most logarithmic"),
        ])
    }

    /// One after the other, so that what this process writes is of one of them.
    async fn send_and_read(&self, reader: &Client, group: &GroupId) -> anyhow::Result<[Cost; 2]> {
        let (mut send, mut read) = (Cost::default(), Cost::default());
        for _ in 0..CLIENT_MESSAGES {
            send.add(self.founder.send(group, TEXT)).await?;
            read.add(reader.sync(group)).await?;
        }
        let got = reader.messages(group, 0, 2 * CLIENT_MESSAGES)?.len();
        ensure!(got == CLIENT_MESSAGES, "{got} of {CLIENT_MESSAGES} messages were read");
        Ok([send, read])
    }

    /// The median time from the call of `send` to the event of a reader that follows the group, in milliseconds.
    async fn live(&self, reader: &Client, group: &GroupId) -> anyhow::Result<f64> {
        let (mut events, running, mut times) = (reader.events(), reader.start(), Vec::new());
        for _ in 0..CLIENT_MESSAGES {
            let begun = Instant::now();
            let heard = async {
                told(&mut events, group, |kind| matches!(kind, EventKind::MessageReceived { .. })).await?;
                anyhow::Ok(begun.elapsed())
            };
            let (founder, group) = (self.founder.clone(), group.clone());
            let sent = tokio::spawn(async move { founder.send(&group, TEXT).await });
            times.push(heard.await?);
            sent.await??;
        }
        running.stop().await;
        Ok(median_ms(&times))
    }
}

/// Of some calls.
#[derive(Default)]
struct Cost {
    times: Vec<Duration>,
    bytes: u64,
}

impl Cost {
    async fn add<T>(
        &mut self,
        call: impl Future<Output = Result<T, mls_client::Error>>,
    ) -> anyhow::Result<()> {
        let (before, begun) = (written()?, Instant::now());
        call.await?;
        self.times.push(begun.elapsed());
        self.bytes += written()? - before;
        Ok(())
    }
}

/// Devices at one gateway, each with a connection of its own on which it listens to a few groups: the gateway's memory.
pub(super) async fn devices(
    plan: &Plan,
    chains: &Chains<'_>,
    progress: &Progress,
) -> anyhow::Result<Vec<Point>> {
    let dir = plan.scratch()?;
    let system = Concordat::start_as(plan.cluster(&dir)).await?;
    let (client, gateway, dialer) = (system.client()?, system.gateway()?, system.cluster.client_dialer()?);
    let process = gateway.service().id().context("the gateway does not run")?;
    client.introduce(MEMBERS).await?;
    // As many groups as it takes for each to have a device for every member but the founder.
    let most = usize::try_from(plan.devices.last().copied().unwrap_or_default())?;
    let groups = chains
        .get("devices", most.div_ceil(MEMBERS - 1) * DEVICE_GROUPS, Wanted::commits(MEMBERS, 0))
        .await?;
    let created = stream::iter(&groups).map(|chain| client.create(chain));
    created.buffer_unordered(SET_UP_AT_ONCE).try_collect::<()>().await?;
    let listen = async |device: usize| {
        let own = groups[device / (MEMBERS - 1) * DEVICE_GROUPS..].iter().take(DEVICE_GROUPS);
        let groups = own.zip(1..).map(|(chain, number)| ListenGroup {
            number,
            group_id: chain.id.clone().into(),
            cursor: Some(Cursor::Canonical { seq: 1 + chain.epoch(0), chain: None }.into()),
            ..ListenGroup::default()
        });
        let request = ListenRequest { groups: groups.collect(), ..ListenRequest::default() };
        let request = dialer.request(name("", 1 + device % (MEMBERS - 1)).as_bytes(), request);
        let mut events =
            GatewayClient::new(dialer.channel(gateway.address())).listen(request).await?.into_inner();
        loop {
            match events.message().await?.context("a device's stream ended")?.event {
                Some(Event::AllCaughtUp(_)) => return anyhow::Ok(events),
                Some(Event::Ended(ended)) => anyhow::bail!("a device cannot follow its group: {ended:?}"),
                _ => {}
            }
        }
    };
    let (mut points, mut listening) = (Vec::new(), Vec::new());
    sleep(SETTLED_WITHIN).await;
    let before = memory(process)?.resident as f64;
    for size in plan.devices.iter().copied() {
        progress.now(format!("{size} devices"));
        let more = stream::iter(listening.len()..usize::try_from(size)?).map(&listen);
        listening.extend(more.buffer_unordered(SET_UP_AT_ONCE).try_collect::<Vec<_>>().await?);
        sleep(SETTLED_WITHIN).await;
        let value = (memory(process)?.resident as f64 - before) / size as f64 / 1024.0;
        points.push(Point {
            of: "devices",
            size,
            measure: "gateway memory KiB a device",
            value,
            expected: "constant",
        });
        progress.done(&format!("{size} devices: {value:.0} KiB each"));
    }
    Ok(points)
}
