//! A plain DeMLS group beside the DGroup, at those of the gateways that stand in front of a cluster: the same endpoints, over the same links.

use std::{
    collections::BTreeSet,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::Context;
use mls_client::{Client, GroupId, GroupKind, NewGroup, Options, Randomness, Running, Store};
use testbed::{
    Cluster,
    check::{
        Views, check_access,
        conversation::{Conversation, Order, Verdict},
    },
    wait::until,
};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

/// How long somebody waits for an answer. What has none by then goes on in the background.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(4);
/// How long setting up may take, on however busy a machine.
const JOIN: Duration = Duration::from_secs(300);
/// The group has not changed for so long: it never will.
const STANDSTILL: Duration = Duration::from_secs(180);
/// Between two looks at the group.
const LOOK: Duration = Duration::from_millis(200);

/// The group, and all its members.
pub(crate) struct Beside {
    group: GroupId,
    members: Vec<(Client, Running)>,
    conversation: Conversation,
    /// What is under way.
    acts: JoinSet<()>,
}

impl Beside {
    /// A member at each gateway of the cluster.
    pub(crate) async fn start(cluster: &Cluster, dir: &Path, seed: u64) -> anyhow::Result<Self> {
        let mut members = Vec::new();
        for (number, gateway) in cluster.gateway_addresses().iter().enumerate() {
            let name = format!("beside-{}", number + 1);
            let store = Store::open(&dir.join(format!("{name}.state")))?;
            let (options, rng) = (
                Options { patience: JOIN, ..Options::default() },
                Randomness::from_seed(seed ^ number as u64),
            );
            let client = cluster.clients().open(&name, gateway, store, options, rng)?;
            client.publish_key_packages().await?;
            let running = client.start();
            members.push((client, running));
        }
        let founder = &members[0].0;
        let group = founder
            .create_group(NewGroup { kind: GroupKind::Demls, ..NewGroup::default() })
            .await
            .context("creating the DeMLS group")?;
        let others: Vec<_> = members[1..].iter().map(|(client, _)| client.id().clone()).collect();
        founder.invite(&group, &others).await.context("inviting to the DeMLS group")?;
        let beside = Beside { group, members, conversation: Conversation::default(), acts: JoinSet::new() };
        let all = beside.members.len();
        until("all members to join the DeMLS group".to_owned(), JOIN, || {
            (beside.views().0.len() == all).then_some(())
        })
        .await?;
        Ok(beside)
    }

    /// Somebody says something, and somebody else renews its keys, whether there is a quorum or not.
    pub(crate) fn act(&mut self, round: usize) {
        let all = self.members.len();
        let body = format!("round {round} of the DeMLS group").into_bytes();
        let (speaker, updater) =
            (self.members[round % all].0.clone(), self.members[(round / all) % all].0.clone());
        let everybody = self.members.iter().map(|(client, _)| client.id().as_bytes().to_vec()).collect();
        self.conversation.say(speaker.id().as_bytes(), body.clone(), everybody);
        let group = self.group.clone();
        self.acts.spawn(async move {
            // Without an answer it stays in the outbox, and is sent later.
            let _ = timeout(ANSWER_TIMEOUT, speaker.send(&group, body)).await;
            if round.is_multiple_of(all) {
                let _ = timeout(ANSWER_TIMEOUT, updater.update(&group)).await;
            }
        });
    }

    /// Everything that was begun has an answer, or goes on in the background.
    pub(crate) async fn rest(&mut self) {
        while self.acts.join_next().await.is_some() {}
    }

    fn views(&self) -> Views {
        Views::of(self.members.iter().map(|(client, _)| client), &self.group)
    }

    /// Whether all are in one state, with nothing provisional, owed or retained.
    pub(crate) fn is_settled(&self) -> bool {
        let views = self.views();
        views.0.len() == self.members.len() && views.have_converged() && views.retain_nothing()
    }

    /// What gateways answer wrongly to a member, a stranger, and callers without a valid token.
    pub(crate) async fn access(&self, cluster: &Cluster) -> anyhow::Result<Vec<String>> {
        check_access(cluster, &self.group, self.members[0].0.id().as_bytes(), &BTreeSet::new()).await
    }

    /// Waits until it is settled and everybody has read everything, as long as anything changes.
    pub(crate) async fn settle(&self) -> anyhow::Result<()> {
        let (mut last, mut changed) = (String::new(), Instant::now());
        while !self.is_settled() || self.verdict().missing() > 0 {
            let now = format!("{}; {} readings missing", self.views(), self.verdict().missing());
            if now != last {
                (last, changed) = (now, Instant::now());
            }
            anyhow::ensure!(changed.elapsed() < STANDSTILL, "nothing has changed for {STANDSTILL:?}: {last}");
            sleep(LOOK).await;
        }
        Ok(())
    }

    /// Whether everybody has read everything, once and in order.
    pub(crate) fn verdict(&self) -> Verdict {
        let clients = self.members.iter().map(|(client, _)| client);
        self.conversation.check_clients(clients, &self.group, Order::Causal)
    }

    /// The group in words.
    pub(crate) fn told(&self) -> String {
        let views = self.views();
        let epoch = views.0.iter().map(|(_, view)| view.epoch).max().unwrap_or_default();
        format!("{} members, epoch {epoch}, {} messages", self.members.len(), self.conversation.said.len())
    }
}
