//! People in a DiMLS group, which needs neither an order nor a quorum: each is at a gateway of its own, and says something now and then while
//! things go wrong. In the end everybody has read everything that the others have said, exactly once.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use mls_client::{
    ClientId, DEFAULT_CIPHERSUITE, Identity, Security, Store,
    dimls::{
        DgroupMessage, Policy, Session, Setup,
        follow::{Shared, follow},
        remote::Remote,
    },
};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use service_kit::{clock::SystemClock, net::SharedNetwork};
use testbed::{
    check::conversation::{Conversation, Order, Shown},
    seed,
    wait::until,
};
use tokio::{sync::mpsc, task::JoinSet, time::timeout};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use crate::people::{NAMES, REST_MS, SETTLED_WITHIN};

/// How often somebody looks whether new keys are due.
const PULSE: Duration = Duration::from_millis(250);
/// Keys are replaced a few times in a run, and nobody is taken for gone.
const POLICY: Policy =
    Policy { acknowledge_after_ms: 1_000, replace_every_ms: 5_000, offline_after_ms: 3_600_000 };

type Member = Arc<Shared<Store>>;

/// A group of people who talk.
pub struct Unordered {
    members: BTreeMap<ClientId, Member>,
    following: Vec<AbortOnDropHandle<()>>,
    talks: JoinSet<anyhow::Result<(String, Vec<String>)>>,
    stop: CancellationToken,
}

impl Unordered {
    /// Everybody joins, and has everybody else in its part of the group.
    pub async fn gather(network: &SharedNetwork, gateways: &[String], seed: u64) -> anyhow::Result<Self> {
        let ids = NAMES.iter().map(|name| ClientId::new(*name)).collect::<Result<Vec<_>, _>>()?;
        let nonce = seed::rng(seed, u64::MAX - 200).random();
        let setup = Setup::new(nonce, ids.clone(), [u16::from(DEFAULT_CIPHERSUITE)], 32)?;
        let clock = SystemClock::shared();
        let (mut members, mut following) = (BTreeMap::new(), Vec::new());
        for (number, id) in ids.into_iter().enumerate() {
            let mut store = Store::in_memory()?;
            let identity = Identity::create(&mut store, id.clone(), DEFAULT_CIPHERSUITE)?;
            let session = Shared::new(Session::create(store, identity, &setup, POLICY, clock.now_ms())?);
            let url = format!("http://{}", gateways[number % gateways.len()]);
            let remote = Remote::over(network.clone(), &url, &id, &Security::default())?;
            // What happens is read from the session in the end.
            let (events, _) = mpsc::channel(1);
            let follow = follow(Arc::clone(&session), remote, clock.clone(), PULSE, events);
            following.push(AbortOnDropHandle::new(tokio::spawn(async move {
                if let Err(error) = follow.await {
                    panic!("a member of the DiMLS group cannot go on: {error}");
                }
            })));
            members.insert(id, session);
        }
        let is_whole = |member: &Member| {
            let peers = member.with(|session| session.view()).peers;
            peers.iter().all(|peer| peer.in_own_group && peer.entered.is_some())
        };
        until("the DiMLS group to be whole", SETTLED_WITHIN, || members.values().all(is_whole).then_some(()))
            .await?;
        let (mut talks, stop) = (JoinSet::new(), CancellationToken::new());
        for (number, (id, member)) in members.iter().enumerate() {
            let rng = seed::rng(seed, u64::MAX - 201 - number as u64);
            let name = String::from_utf8_lossy(id.as_bytes()).into_owned();
            talks.spawn(talk(name, Arc::clone(member), rng, stop.clone()));
        }
        Ok(Self { members, following, talks, stop })
    }

    /// Nobody says anything new. Gives how many messages there were.
    pub async fn part(mut self) -> anyhow::Result<usize> {
        self.stop.cancel();
        let mut conversation = Conversation::default();
        while let Some(more) = self.talks.join_next().await {
            let (name, texts) = more??;
            let others = NAMES.iter().filter(|other| **other != name).map(|other| other.as_bytes().to_vec());
            for text in texts {
                conversation.say(name.as_bytes(), text, others.clone().collect());
            }
        }
        let check = || {
            let histories = self.members.iter().map(|(id, member)| (id.as_bytes().to_vec(), read(member)));
            conversation.check(&histories.collect(), Order::Causal)
        };
        let has_all = || Some(check()).filter(|verdict| verdict.missing() == 0);
        let verdict = until("everybody to have read everything", SETTLED_WITHIN, has_all)
            .await
            .unwrap_or_else(|_| check());
        let views: Vec<_> = self.members.values().map(|m| m.with(|session| session.view())).collect();
        anyhow::ensure!(verdict.holds(), "{verdict}; {views:?}");
        drop(self.following);
        Ok(conversation.said.len())
    }
}

/// What somebody has read of others.
fn read(member: &Member) -> Vec<Shown> {
    let messages = member.with(|session| session.messages(0, usize::MAX)).unwrap_or_default();
    let shown = |message: DgroupMessage| Shown {
        sender: message.sender.as_bytes().to_vec(),
        body: message.body,
        id: None,
    };
    messages.into_iter().map(shown).collect()
}

async fn talk(
    name: String,
    member: Member,
    mut rng: ChaCha8Rng,
    stop: CancellationToken,
) -> anyhow::Result<(String, Vec<String>)> {
    let mut said = Vec::new();
    while !stop.is_cancelled() {
        let text = format!("{name} {}", said.len());
        member.with(|session| session.protect(text.as_bytes()))?;
        said.push(text);
        let _ = timeout(Duration::from_millis(rng.random_range(0..REST_MS)), stop.cancelled()).await;
    }
    Ok((name, said))
}
