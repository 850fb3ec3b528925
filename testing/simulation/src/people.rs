//! People with real clients: they talk and renew their keys while things go wrong. In the end they are in one state, and everybody has read
//! every message exactly once.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::future::try_join_all;
use mls_client::{
    Client, ClientId, DEFAULT_CIPHERSUITE, GroupId, GroupKind, GrpcTransport, Identity, NewGroup, Options,
    Randomness, Running, Security, Status, Store,
};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use service_kit::net::SharedNetwork;
use testbed::{
    check::{
        Views,
        conversation::{Conversation, Order, history},
    },
    seed,
    wait::until,
};
use tokio::{task::JoinSet, time::sleep};
use tokio_util::sync::CancellationToken;

pub(crate) const NAMES: [&str; 3] = ["ann", "bob", "cy"];
/// Between two things that somebody does, at most.
pub(crate) const REST_MS: u64 = 1_500;
/// One in so many things is new keys instead of words.
const RENEWS_ONE_IN: u32 = 4;
/// After the end of all trouble they agree within this time.
pub(crate) const SETTLED_WITHIN: Duration = Duration::from_secs(120);

/// What somebody has said.
struct Said {
    name: &'static str,
    text: String,
    /// It was accepted.
    is_sent: bool,
}

/// A group of people who talk.
pub struct People {
    group: GroupId,
    clients: Vec<Client>,
    running: Vec<Running>,
    talks: JoinSet<Vec<Said>>,
    stop: CancellationToken,
}

impl People {
    /// Somebody begins a group and invites the others. Each is at a gateway of its own, as far as there are enough.
    pub async fn gather(
        network: &SharedNetwork,
        gateways: &[String],
        kind: GroupKind,
        seed: u64,
    ) -> anyhow::Result<Self> {
        let mut clients = Vec::new();
        for (number, name) in NAMES.iter().enumerate() {
            let id = ClientId::new(*name)?;
            let mut store = Store::in_memory()?;
            Identity::create(&mut store, id.clone(), DEFAULT_CIPHERSUITE)?;
            let url = format!("http://{}", gateways[number % gateways.len()]);
            let transport = GrpcTransport::over(network.clone(), &url, &id, &Security::default())?;
            let options = Options { one_time_key_packages: 1, ..Options::default() };
            let randomness = Randomness::from_seed(seed ^ number as u64);
            clients.push(Client::new(store, Arc::new(transport), options, randomness)?);
        }
        let running = clients.iter().map(Client::start).collect();
        try_join_all(clients.iter().map(Client::publish_key_packages)).await?;
        let group = clients[0].create_group(NewGroup { kind, ..NewGroup::default() }).await?;
        let others: Vec<ClientId> = clients[1..].iter().map(|client| client.id().clone()).collect();
        clients[0].invite(&group, &others).await?;

        let (mut talks, stop) = (JoinSet::new(), CancellationToken::new());
        for ((number, name), client) in NAMES.iter().enumerate().zip(&clients) {
            let rng = seed::rng(seed, u64::MAX - 100 - number as u64);
            talks.spawn(talk(name, client.clone(), group.clone(), rng, stop.clone()));
        }
        Ok(Self { group, clients, running, talks, stop })
    }

    /// Nobody says anything new. Gives how many messages everybody has read.
    pub async fn part(mut self) -> anyhow::Result<usize> {
        self.stop.cancel();
        let mut said = Vec::new();
        while let Some(more) = self.talks.join_next().await {
            said.extend(more?);
        }
        let views = || Views::of(&self.clients, &self.group);
        let agree = || Some(views()).filter(|views| views.0.len() == NAMES.len() && views.have_converged());
        let agreed = until("all members to agree", SETTLED_WITHIN, agree).await;
        let members = agreed.map_err(|error| anyhow::anyhow!("{error}: {}", views()))?.members();
        // Members can agree while the last accepted message is still on its way to all of them.
        let check = || self.check(&said, &members);
        let read =
            until("all messages to be read", SETTLED_WITHIN, || check().ok()).await.or_else(|_| check())?;
        for running in self.running {
            running.stop().await;
        }
        Ok(read)
    }

    /// Returns how many messages everybody has read.
    fn check(&self, said: &[Said], members: &BTreeSet<Vec<u8>>) -> anyhow::Result<usize> {
        // A message that got no answer is read by everybody or by nobody.
        let mut read = BTreeSet::new();
        for client in &self.clients {
            read.extend(history(client, &self.group)?.into_iter().map(|shown| shown.body));
        }
        let mut conversation = Conversation::default();
        for Said { name, text, is_sent } in said {
            let is_due = *is_sent || read.contains(text.as_bytes());
            conversation.say(
                name.as_bytes(),
                text.clone(),
                if is_due { members.clone() } else { BTreeSet::new() },
            );
        }
        let verdict = conversation.check_clients(&self.clients, &self.group, Order::Causal);
        anyhow::ensure!(verdict.holds(), "{verdict}");
        Ok(read.len())
    }
}

async fn talk(
    name: &'static str,
    client: Client,
    group: GroupId,
    mut rng: ChaCha8Rng,
    stop: CancellationToken,
) -> Vec<Said> {
    let mut said = Vec::new();
    let talking = async {
        while client.group(&group).map_or(true, |view| view.status != Status::Active) {
            sleep(Duration::from_millis(100)).await;
        }
        loop {
            sleep(Duration::from_millis(rng.random_range(0..REST_MS))).await;
            if rng.random_ratio(1, RENEWS_ONE_IN) {
                if let Err(error) = client.update(&group).await {
                    tracing::info!(%error, "no new keys");
                }
                continue;
            }
            let number = said.len();
            let text = format!("{name} {number}");
            said.push(Said { name, text: text.clone(), is_sent: false });
            match client.send(&group, text).await {
                Ok(_) => said[number].is_sent = true,
                Err(error) => tracing::info!(%error, "not sent yet"),
            }
        }
    };
    tokio::select! {
        () = talking => {}
        () = stop.cancelled() => {}
    }
    said
}
