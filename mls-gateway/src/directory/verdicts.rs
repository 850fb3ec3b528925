//! What the membership rules are told about accounts: the local copy of the restrictions, and the directory's answers about keys.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use concordat_proto::ordering::v1::{KeyVerdict, SignatureKey};
use group_log::{
    ClientId,
    membership::{
        self, Accounts, Decision, Delta, Denial, Event, KeyCheck, KeyQuery, Life, Missing, Proof, State,
    },
    person::is_misleading,
};

use super::{Directory, SiteDirectory};
use crate::{
    error::GatewayError,
    identity::Restrictions,
    limits::{DIRECTORY_ROUNDS_MAX, DIRECTORY_SHARD, KEYS_CHECKED_AT_ONCE},
};

/// Whether the directory is asked about keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    Ask,
    /// Asks about an entry that this gateway has accepted earlier. A block that its site has accepted since does not apply.
    Report,
    /// In a partition, or where nothing may wait for a site's line. A site's copy answers what it can.
    Offline,
}

impl Reach {
    pub(crate) fn when(is_reached: bool) -> Self {
        if is_reached { Self::Ask } else { Self::Offline }
    }
}

/// What is known for one decision.
struct Known<'a> {
    restrictions: &'a Restrictions,
    now: u64,
    answers: &'a BTreeMap<KeyQuery, KeyCheck>,
    reach: Reach,
    copy: Option<&'a SiteDirectory>,
}

impl Accounts for Known<'_> {
    fn life(&self, client: &ClientId, generation: u64) -> Life {
        let client = client.as_bytes();
        self.restrictions
            .of(client, |account| account.life(client, generation, self.now))
            .unwrap_or(Life::Current)
    }

    fn generation(&self, client: &ClientId) -> Option<u64> {
        let client = client.as_bytes();
        self.restrictions.of(client, |account| account.generation(client)).unwrap_or(Some(0))
    }

    fn check(&self, query: &KeyQuery) -> KeyCheck {
        // Nobody can sign in under such a name, and the directory takes any key for a person without an account.
        if is_misleading(query.client.as_bytes()) {
            return KeyCheck::Blocked;
        }
        if self.reach != Reach::Offline {
            return self.answers.get(query).copied().unwrap_or(KeyCheck::NotAsked);
        }
        match self.copy.and_then(|copy| copy.check(query)) {
            // The copy is behind the restrictions, so it has the keys of an earlier device.
            Some(KeyCheck::Answered { generation, .. })
                if self.generation(&query.client).is_some_and(|current| current != generation) =>
            {
                KeyCheck::Unreachable
            }
            check => check.unwrap_or(KeyCheck::Unreachable),
        }
    }
}

impl Directory {
    /// Runs a rule without asking the directory. It fails if it would need that.
    pub(crate) fn locally<T>(&self, rule: impl FnOnce(&dyn Accounts) -> T) -> T {
        rule(&self.known(&BTreeMap::new(), Reach::Ask))
    }

    /// Runs a rule, and again with the directory's answers if it asks for some.
    pub(crate) async fn run<T>(
        &self,
        reach: Reach,
        rule: impl Fn(&dyn Accounts) -> Result<T, Missing>,
    ) -> Result<T, GatewayError> {
        let mut answers = BTreeMap::new();
        for _ in 0..DIRECTORY_ROUNDS_MAX {
            let queries = match rule(&self.known(&answers, reach)) {
                Ok(result) => return Ok(result),
                Err(Missing::Keys(queries)) => queries,
                Err(Missing::Tree) => {
                    return Err(GatewayError::CannotJudge("the group's ratchet tree cannot be rebuilt"));
                }
                Err(_) => break,
            };
            // On the heap, because few submissions ask and each would keep room for it.
            answers.extend(Box::pin(self.ask(queries, reach)).await?);
        }
        Err(GatewayError::CannotJudge("the device directory is unreachable"))
    }

    /// Decides about an event. What cannot be judged is an error that says to try again.
    pub(crate) async fn decide(
        &self,
        reach: Reach,
        state: &State,
        event: &Event,
    ) -> Result<Result<Delta, Denial>, GatewayError> {
        self.run(reach, |accounts| match membership::decide(state, accounts, event) {
            Decision::Allow(delta) => Ok(Ok(*delta)),
            Decision::Deny(denial) => Ok(Err(denial)),
            Decision::Unknown(missing) => Err(missing),
        })
        .await
    }

    /// Asks whether a key is that of the device which has this name now.
    pub(crate) async fn is_current_key(&self, client: &ClientId, key: &Bytes) -> Result<bool, GatewayError> {
        let query = KeyQuery { client: client.clone(), key: key.clone(), adder: client.clone() };
        Ok(match Box::pin(self.ask([query].into(), Reach::Ask)).await?.pop() {
            Some((_, KeyCheck::Answered { proof: Proof::Uploaded, generation })) => {
                self.locally(|accounts| accounts.life(client, generation) == Life::Current)
            }
            _ => false,
        })
    }

    /// Whether an account under this client's name was ever deleted.
    pub(crate) fn was_erased(&self, client: &ClientId) -> bool {
        // No time matters for that.
        self.restrictions.of(client.as_bytes(), |account| account.life(client.as_bytes(), 0, 0))
            == Some(Life::Erased)
    }

    fn known<'a>(&'a self, answers: &'a BTreeMap<KeyQuery, KeyCheck>, reach: Reach) -> Known<'a> {
        Known {
            restrictions: &self.restrictions,
            now: self.clock.now_ms() / 1000,
            answers,
            reach,
            copy: self.copy(),
        }
    }

    async fn ask(
        &self,
        queries: BTreeSet<KeyQuery>,
        reach: Reach,
    ) -> Result<Vec<(KeyQuery, KeyCheck)>, GatewayError> {
        // A verdict depends only on the account of the key's owner, so the pending changes of other people delay nothing.
        let owners = Vec::from_iter(queries.iter().map(|query| query.client.person()));
        let reported = self.until_reported(&owners).await;
        if !self.copy().is_some_and(|site| site.has_only_uploads(&owners)) {
            reported.clone()?;
        }
        let (queries, mut checks): (Vec<_>, _) = (queries.into_iter().collect(), Vec::new());
        let site = self.copy().filter(|_| reach == Reach::Report);
        for part in queries.chunks(KEYS_CHECKED_AT_ONCE) {
            let key = |query: &KeyQuery| SignatureKey {
                client_id: query.client.to_bytes(),
                key: query.key.clone(),
                adder: match site {
                    Some(site) if site.has_blocked_here(&query.client, &query.adder) => {
                        query.client.to_bytes()
                    }
                    _ => query.adder.to_bytes(),
                },
            };
            let keys = part.iter().map(key).collect();
            let verdicts = match self.paths.get().and_then(|paths| paths.detour(DIRECTORY_SHARD)) {
                Some(relay) => Box::pin(relay.key_verdicts(keys)).await?,
                None => self.cluster.reader.key_verdicts(keys).await?,
            };
            // An upload that the directory lacks can prove a key, but cannot refute one.
            if !verdicts.iter().all(|verdict| verdict.is_uploaded) {
                reported.clone()?;
            }
            checks.extend(verdicts.into_iter().map(check));
        }
        Ok(queries.into_iter().zip(checks).collect())
    }
}

fn check(verdict: KeyVerdict) -> KeyCheck {
    let proof = match verdict {
        KeyVerdict { is_blocked: true, .. } => return KeyCheck::Blocked,
        KeyVerdict { is_uploaded: true, .. } => Proof::Uploaded,
        KeyVerdict { has_no_account: true, .. } => Proof::NoAccount,
        _ => Proof::Absent,
    };
    KeyCheck::Answered { proof, generation: verdict.generation }
}
