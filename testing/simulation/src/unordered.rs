//! People in a DiMLS group, which needs neither an order nor a quorum: each is at a gateway of its own, and says something now and then while
//! things go wrong. In the end everybody has read everything that the others have said, exactly once.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use mls_client::{
    ClientId, DEFAULT_CIPHERSUITE, Identity, Security, Store,
    dimls::{
        Policy, Session, Setup,
        follow::{Shared, follow},
        remote::Remote,
    },
};
use rand::Rng;
use rand_chacha::ChaCha8Rng;
use service_kit::{clock::SystemClock, net::SharedNetwork};
use testbed::{seed, wait::until};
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
    talks: JoinSet<anyhow::Result<Vec<String>>>,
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
        let mut said = Vec::new();
        while let Some(more) = self.talks.join_next().await {
            said.extend(more??);
        }
        let everybody = || self.members.iter().map(|(id, member)| (id, read(member)));
        let of_others = |id: &ClientId| {
            let own = format!("{} ", String::from_utf8_lossy(id.as_bytes()));
            said.iter().filter(|text| !text.starts_with(&own)).cloned().collect::<BTreeSet<_>>()
        };
        let agreed = until("everybody to have read everything", SETTLED_WITHIN, || {
            let has_all = |(id, read): (&ClientId, Vec<String>)| {
                read.into_iter().collect::<BTreeSet<_>>().is_superset(&of_others(id))
            };
            everybody().all(has_all).then_some(())
        });
        if let Err(error) = agreed.await {
            let views: Vec<_> = self.members.values().map(|m| m.with(|session| session.view())).collect();
            anyhow::bail!(
                "{error}: of {said:?} they have read {:?}; {views:?}",
                everybody().collect::<Vec<_>>()
            );
        }
        for (id, read) in everybody() {
            let wanted = of_others(id).len();
            anyhow::ensure!(
                read.len() == wanted,
                "{id:?} has read {read:?}, which is not {wanted} messages once"
            );
        }
        drop(self.following);
        Ok(said.len())
    }
}

/// What somebody has read of others.
fn read(member: &Member) -> Vec<String> {
    let messages = member.with(|session| session.messages(0, usize::MAX)).unwrap_or_default();
    messages.into_iter().map(|message| String::from_utf8_lossy(&message.body).into_owned()).collect()
}

async fn talk(
    name: String,
    member: Member,
    mut rng: ChaCha8Rng,
    stop: CancellationToken,
) -> anyhow::Result<Vec<String>> {
    let mut said = Vec::new();
    while !stop.is_cancelled() {
        let text = format!("{name} {}", said.len());
        member.with(|session| session.protect(text.as_bytes()))?;
        said.push(text);
        let _ = timeout(Duration::from_millis(rng.random_range(0..REST_MS)), stop.cancelled()).await;
    }
    Ok(said)
}
