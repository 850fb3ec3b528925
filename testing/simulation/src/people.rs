//! People with real clients: they talk and renew their keys while things go wrong. In the end they are in one state, and everybody has read
//! every message exactly once.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::future::try_join_all;
use mls_client::{
    Client, ClientId, DEFAULT_CIPHERSUITE, GroupId, GroupKind, GrpcTransport, Identity, NewGroup, Options,
    Randomness, Running, Security, Status, Store,
};
use rand::Rng;
use rand_chacha::ChaCha8Rng;
use service_kit::net::SharedNetwork;
use testbed::{check::Views, seed, wait::until};
use tokio::{task::JoinSet, time::sleep};
use tokio_util::sync::CancellationToken;

pub(crate) const NAMES: [&str; 3] = ["ann", "bob", "cy"];
/// Between two things that somebody does, at most.
pub(crate) const REST_MS: u64 = 1_500;
/// One in so many things is new keys instead of words.
const RENEWS_ONE_IN: u32 = 4;
/// After the end of all trouble they agree within this time.
pub(crate) const SETTLED_WITHIN: Duration = Duration::from_secs(120);
/// More messages than there are in a run.
const MESSAGES_MAX: usize = 10_000;

/// What somebody has said.
#[derive(Default)]
struct Said {
    all: BTreeSet<String>,
    /// The part of it that was answered for.
    sent: BTreeSet<String>,
}

/// A group of people who talk.
pub struct People {
    group: GroupId,
    clients: Vec<Client>,
    running: Vec<Running>,
    talks: JoinSet<Said>,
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
        let mut said = Said::default();
        while let Some(more) = self.talks.join_next().await {
            let Said { all, sent } = more?;
            said.all.extend(all);
            said.sent.extend(sent);
        }
        let agreed = until("all members to agree", SETTLED_WITHIN, || self.agree().then_some(())).await;
        if let Err(error) = agreed {
            let views: Vec<_> = self.clients.iter().map(|client| client.group(&self.group)).collect();
            let read: Vec<_> = self.clients.iter().map(|client| self.read(client)).collect();
            return Err(anyhow::anyhow!("{error}: they have read {read:?} and are in {views:?}"));
        }
        let texts = self.read(&self.clients[0]);
        let read: BTreeSet<String> = texts.iter().cloned().collect();
        anyhow::ensure!(read.len() == texts.len(), "everybody has read something twice: {texts:?}");
        let lost: Vec<_> = said.sent.difference(&read).collect();
        anyhow::ensure!(lost.is_empty(), "nobody has read {lost:?}");
        anyhow::ensure!(read.is_subset(&said.all), "somebody has read what nobody has said");
        for running in self.running {
            running.stop().await;
        }
        Ok(read.len())
    }

    /// What a client has read, sorted.
    fn read(&self, client: &Client) -> Vec<String> {
        let messages = client.messages(&self.group, 0, MESSAGES_MAX).unwrap_or_default();
        let texts = messages.iter().map(|message| String::from_utf8_lossy(&message.body).into_owned());
        let mut texts: Vec<_> = texts.collect();
        texts.sort();
        texts
    }

    fn agree(&self) -> bool {
        let views = Views::of(&self.clients, &self.group);
        views.0.len() == NAMES.len()
            && views.have_converged()
            && self.clients.iter().all(|client| self.read(client) == self.read(&self.clients[0]))
    }
}

async fn talk(
    name: &'static str,
    client: Client,
    group: GroupId,
    mut rng: ChaCha8Rng,
    stop: CancellationToken,
) -> Said {
    let mut said = Said::default();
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
            let text = format!("{name} {}", said.all.len());
            said.all.insert(text.clone());
            match client.send(&group, text.clone()).await {
                Ok(_) => _ = said.sent.insert(text),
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
