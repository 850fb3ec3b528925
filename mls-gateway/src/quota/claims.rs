//! Keeps one claimer from draining another client's one-time KeyPackages. Each person has an allowance with each owner, which is renewed
//! when the owner uploads. Beyond it, the owner's last [`ONE_TIME_RESERVE`] are left to other claimers.

use std::collections::VecDeque;

use bytes::Bytes;
use foldhash::HashMap;
use group_log::ClientId;
use lru::LruCache;
use parking_lot::Mutex;
use service_kit::cache::growing_cache;

use super::REMEMBERED;

/// One-time KeyPackages of one owner that a claimer may take whatever is left.
const ALLOWANCE: usize = 8;
/// How long a claim counts against that, in milliseconds.
const WINDOW_MS: u64 = 24 * 3600 * 1000;
/// One-time KeyPackages that a claimer beyond its allowance leaves: half of what this project's clients publish.
pub(crate) const ONE_TIME_RESERVE: usize = 10;
/// Claims that are remembered of one owner.
const REMEMBERED_PER_OWNER: usize = 64;

/// The claims that this gateway has passed on.
pub(crate) struct Claims(Mutex<State>);

struct State {
    /// By owner, the oldest first: claims that took a one-time KeyPackage, or may have.
    taken: LruCache<ClientId, VecDeque<Taken>>,
    /// By owner and the claimer's person: how many are under way.
    pending: HashMap<(ClientId, ClientId), usize>,
}

struct Taken {
    claimer: ClientId,
    id: Bytes,
    at_ms: u64,
    is_refunded: bool,
}

/// A claim of one owner's KeyPackage that is under way. When it is dropped it counts as taken, unless it is known not to be.
pub(crate) struct Claim<'a> {
    claims: &'a Claims,
    key: (ClientId, ClientId),
    taken: Option<Taken>,
    /// Nothing within the allowance. Beyond it: the claimer's other claims under way, which the directory may not show yet.
    pub(crate) beyond_allowance: Option<usize>,
}

impl Default for Claims {
    fn default() -> Self {
        Self(Mutex::new(State { taken: growing_cache(REMEMBERED), pending: HashMap::default() }))
    }
}

impl Claims {
    pub(crate) fn begin(&self, claimer: &ClientId, owner: &ClientId, id: &[u8], now_ms: u64) -> Claim<'_> {
        let key = (owner.clone(), claimer.person());
        let mut state = self.0.lock();
        let recent = state.taken.peek(owner).into_iter().flatten();
        let recent =
            recent.filter(|of| of.claimer.person() == key.1 && now_ms.saturating_sub(of.at_ms) < WINDOW_MS);
        // The directory answers a repeated claim with what it gave before.
        let (is_repeated, taken) =
            (recent.clone().any(|of| of.id == id && of.claimer == *claimer), recent.count());
        let pending = state.pending.entry(key.clone()).or_default();
        let beyond_allowance = (!is_repeated && taken + *pending >= ALLOWANCE).then_some(*pending);
        *pending += 1;
        let taken = Taken {
            claimer: claimer.clone(),
            id: Bytes::copy_from_slice(id),
            at_ms: now_ms,
            is_refunded: false,
        };
        Claim { claims: self, key, taken: (!is_repeated).then_some(taken), beyond_allowance }
    }

    /// Marks the claims that an accepted Welcome to `owners` has used, and returns how many of them to refund.
    ///
    /// Only one claim per person and owner is refunded until the allowance is renewed, and it still counts against the allowance. So
    /// inviting many different clients is free, but taking many KeyPackages from one client is not.
    pub(super) fn refund(&self, claimer: &ClientId, owners: &[ClientId], now_ms: u64) -> u64 {
        let (person, mut state, mut refunded) = (claimer.person(), self.0.lock(), 0);
        for owner in owners {
            let mut recent = state.taken.peek_mut(owner).into_iter().flatten();
            let first = recent
                .find(|of| of.claimer.person() == person && now_ms.saturating_sub(of.at_ms) < WINDOW_MS);
            refunded += u64::from(first.is_some_and(|of| !std::mem::replace(&mut of.is_refunded, true)));
        }
        refunded
    }

    /// The owner has uploaded KeyPackages.
    pub(crate) fn renew(&self, owner: &ClientId) {
        self.0.lock().taken.pop(owner);
    }
}

impl Claim<'_> {
    /// The claim took no one-time KeyPackage.
    pub(crate) fn took_none(mut self) {
        self.taken = None;
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        let mut state = self.claims.0.lock();
        if let Some(pending) = state.pending.remove(&self.key).filter(|pending| *pending > 1) {
            state.pending.insert(self.key.clone(), pending - 1);
        }
        if let Some(taken) = self.taken.take() {
            let recent = state.taken.get_or_insert_mut_ref(&self.key.0, VecDeque::new);
            if recent.len() == REMEMBERED_PER_OWNER {
                recent.pop_front();
            }
            recent.push_back(taken);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn beyond(claims: &Claims, claimer: &'static str, id: u8, now_ms: u64) -> Option<usize> {
        let [claimer, owner] = [claimer, "bob"].map(|name| ClientId::new(name).unwrap());
        claims.begin(&claimer, &owner, &[id], now_ms).beyond_allowance
    }

    #[test]
    fn the_devices_of_a_person_share_its_allowance_also_with_one_claim_id() {
        let claims = Claims::default();
        let by_device = |n: usize| beyond(&claims, format!("mal;device={n}").leak(), 1, 0);
        assert_eq!((0..20).filter(|n| by_device(*n).is_none()).count(), ALLOWANCE);
    }

    #[test]
    fn the_allowance_is_each_claimers_own_and_comes_back_with_time_or_an_upload() {
        let claims = Claims::default();
        let use_up = |now_ms| (0..20).take_while(|id| beyond(&claims, "mal", *id, now_ms).is_none()).count();
        assert_eq!(use_up(0), ALLOWANCE);
        assert_eq!(beyond(&claims, "mal", 3, 0), None, "a repeated claim");
        assert_eq!(beyond(&claims, "ann", 99, 0), None);
        assert_eq!(use_up(WINDOW_MS), ALLOWANCE);
        claims.renew(&ClientId::new("bob").unwrap());
        assert_eq!(use_up(WINDOW_MS), ALLOWANCE);
    }

    #[test]
    fn claims_under_way_count_and_those_that_took_nothing_leave_no_trace() {
        let claims = Claims::default();
        let [mal, bob] = ["mal", "bob"].map(|name| ClientId::new(name).unwrap());
        let under_way: Vec<_> = (0..10).map(|id| claims.begin(&mal, &bob, &[id], 0)).collect();
        let beyond: Vec<_> = under_way.iter().filter_map(|claim| claim.beyond_allowance).collect();
        assert_eq!(beyond, [8, 9]);
        under_way.into_iter().for_each(Claim::took_none);
        let state = claims.0.lock();
        assert!(state.taken.is_empty() && state.pending.is_empty());
    }
}
