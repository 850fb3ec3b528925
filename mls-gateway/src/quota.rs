//! Rate limits and quotas of each client and each group. What exceeds one is refused before any other work, so that a flood costs this
//! gateway little and others nothing. `admission` charges the bytes of every request; handlers count calls, entries and streams.

mod claims;

use std::{
    borrow::Cow, collections::hash_map::Entry, hash::Hash, num::NonZeroUsize, sync::Arc, time::Duration,
};

use concordat_proto::log::v1::WelcomeRecipient;
use foldhash::HashMap;
use group_log::{ClientId, GroupId};
use lru::LruCache;
use parking_lot::Mutex;
use service_kit::{cache::growing_cache, clock::SharedClock};

pub(crate) use self::claims::{Claim, Claims, ONE_TIME_RESERVE};
use crate::{
    error::GatewayError,
    limits::{
        GROUP_IN_FLIGHT_BYTES_MAX, GROUP_IN_FLIGHT_MAX, LISTEN_GROUPS_MAX, QUOTA_IN_FLIGHT_RETRY_AFTER,
        QUOTA_STREAMS_RETRY_AFTER, QUOTAS_REMEMBERED,
    },
    metrics,
    mls::GroupInfos,
};

/// Bytes of one client's requests that have begun to arrive and are not whole, unless its burst of bytes is larger.
const RECEIVING_BYTES_MAX: usize = 64 * 1024 * 1024;

/// What a request is for. Each has a quota of bytes of its own, so that a client that has submitted too much can still read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Traffic {
    Writes,
    Reads,
}

/// What each client and each group may use at one gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Quotas {
    /// What one client submits: entries, branch entries, KeyPackages, acknowledgements.
    pub client_entries: Rate,
    /// Bytes of one client's requests that write, and as many again of those that read.
    pub client_bytes: Rate,
    pub group_entries: Rate,
    /// Bytes of one group's entries.
    pub group_bytes: Rate,
    /// Calls of one client that read: pages, heads, GroupInfos, branch entries.
    pub client_reads: Rate,
    /// KeyPackages that one client claims.
    pub client_claims: Rate,
    /// Streams (subscriptions, submissions, Welcomes) that one client holds open.
    pub client_streams: usize,
    /// Groups with a log that one client has created and that still exist, in each data shard. The cluster counts them for all gateways.
    pub client_groups: usize,
    pub group_subscriptions: usize,
    /// Submissions of one group that are under way at the same time.
    pub group_in_flight: usize,
    /// Bytes of them. A submission that is larger is let in alone.
    pub group_in_flight_bytes: usize,
}

impl Default for Quotas {
    /// Far above what people and bots use, below what would keep a gateway busy alone.
    fn default() -> Self {
        const MIB: u64 = 1024 * 1024;
        Self {
            client_entries: Rate { per_second: 5000, burst: 20_000 },
            client_bytes: Rate { per_second: 16 * MIB, burst: 64 * MIB },
            group_entries: Rate { per_second: 20_000, burst: 80_000 },
            group_bytes: Rate { per_second: 64 * MIB, burst: 256 * MIB },
            client_reads: Rate { per_second: 2000, burst: 8000 },
            client_claims: Rate { per_second: 50, burst: 2000 },
            client_streams: 1000,
            client_groups: 100_000,
            group_subscriptions: 50_000,
            group_in_flight: GROUP_IN_FLIGHT_MAX,
            group_in_flight_bytes: GROUP_IN_FLIGHT_BYTES_MAX,
        }
    }
}

/// Meters what is used. One for a gateway.
pub struct Meter {
    clock: SharedClock,
    submissions: Table<ClientId, 1>,
    write_bytes: Table<ClientId, 1>,
    read_bytes: Table<ClientId, 1>,
    groups: Table<GroupId, 2>,
    reads: Table<ClientId, 1>,
    claims: Table<ClientId, 1>,
    /// Who has claimed whose one-time KeyPackages.
    pub(crate) one_time_claims: Claims,
    /// Bytes of requests that have begun to arrive.
    pub(crate) receiving: Counts<ClientId>,
    /// Streams that clients hold open.
    pub(crate) client_streams: Counts<ClientId>,
    /// Groups that clients follow, on however many streams.
    pub(crate) client_groups: Counts<ClientId>,
    pub(crate) client_demls_groups: Counts<ClientId>,
    /// Sent with each create: the cluster keeps this count.
    pub(crate) groups_per_creator: u32,
    pub(crate) group_subscriptions: Counts<GroupId>,
    /// Submissions under way: what waits for the cluster in the name of one group leaves room for the others.
    group_in_flight: Counts<GroupId, 2>,
}

/// A submission that is under way, until this is dropped.
pub type UnderWay = Held<GroupId, 2>;

impl Meter {
    /// Measures by `clock`.
    pub fn new(quotas: Quotas, clock: SharedClock) -> Self {
        let burst_bytes = usize::try_from(quotas.client_bytes.burst).unwrap_or(usize::MAX);
        Self {
            clock,
            submissions: Table::new("the client's quota", [("entries", quotas.client_entries)]),
            write_bytes: Table::new("the client's quota", [("bytes", quotas.client_bytes)]),
            read_bytes: Table::new("the client's quota of reads", [("bytes", quotas.client_bytes)]),
            one_time_claims: Claims::default(),
            groups_per_creator: u32::try_from(quotas.client_groups).unwrap_or(u32::MAX),
            receiving: Counts::new(
                "the client's quota of requests that are still arriving",
                [(" bytes", burst_bytes.max(RECEIVING_BYTES_MAX))],
                QUOTA_IN_FLIGHT_RETRY_AFTER,
            ),
            groups: Table::new(
                "the group's quota",
                [("entries", quotas.group_entries), ("bytes", quotas.group_bytes)],
            ),
            reads: Table::new("the client's quota of reads", [("calls", quotas.client_reads)]),
            claims: Table::new("the client's quota of claims", [("KeyPackages", quotas.client_claims)]),
            client_streams: Counts::new(
                "the client's quota of open streams",
                [("", quotas.client_streams)],
                QUOTA_STREAMS_RETRY_AFTER,
            ),
            client_groups: Counts::new(
                "the client's quota of followed groups",
                [("", LISTEN_GROUPS_MAX)],
                QUOTA_STREAMS_RETRY_AFTER,
            ),
            client_demls_groups: Counts::new(
                "the client's quota of DeMLS groups",
                [("", crate::limits::DEMLS_GROUPS_MAX / 10)],
                QUOTA_STREAMS_RETRY_AFTER,
            ),
            group_subscriptions: Counts::new(
                "the group's quota of open subscriptions",
                [("", quotas.group_subscriptions)],
                QUOTA_STREAMS_RETRY_AFTER,
            ),
            group_in_flight: Counts::new(
                "the group's quota of submissions under way",
                [("", quotas.group_in_flight), (" bytes", quotas.group_in_flight_bytes)],
                QUOTA_IN_FLIGHT_RETRY_AFTER,
            ),
        }
    }

    /// Takes the bytes of a request from a client's quota.
    pub(crate) fn bytes(
        &self,
        client: &ClientId,
        traffic: Traffic,
        bytes: usize,
    ) -> Result<(), GatewayError> {
        let table = match traffic {
            Traffic::Writes => &self.write_bytes,
            Traffic::Reads => &self.read_bytes,
        };
        table.take(client, [bytes as u64], self.clock.now_ms())
    }

    /// Takes the ratchet tree that a lean commit left out from its author's quota: it is hashed, and may be stored, as if it had come.
    pub(crate) fn tree(&self, author: &ClientId, infos: &GroupInfos) -> Result<(), GatewayError> {
        self.bytes(author, Traffic::Writes, infos.whole_len().saturating_sub(infos.without_tree.len()))
    }

    /// Takes one submission from a client's quota. Asked before the group's, so that a flood of one client uses up nothing of that.
    pub fn submission(&self, client: &ClientId) -> Result<(), GatewayError> {
        self.submissions.take(client, [1], self.clock.now_ms())
    }

    /// Takes one entry of so many bytes from a group's quota. It is under way until what is returned is dropped.
    pub fn group(&self, group: &GroupId, bytes: usize) -> Result<UnderWay, GatewayError> {
        let held = self.group_in_flight.hold_some(group, [1, bytes])?;
        self.groups.take(group, [1, bytes as u64], self.clock.now_ms())?;
        Ok(held)
    }

    /// Takes one call from a client's quota of reads.
    pub fn read(&self, client: &ClientId) -> Result<(), GatewayError> {
        self.reads.take(client, [1], self.clock.now_ms())
    }

    /// Takes the claim of so many KeyPackages from a client's quota.
    pub fn claim(&self, claimer: &ClientId, key_packages: usize) -> Result<(), GatewayError> {
        self.claims.take(claimer, [key_packages as u64], self.clock.now_ms())
    }

    /// Refunds the claims that an accepted Welcome has used, so that the quota does not limit how fast a group grows.
    pub(crate) fn refund_claims(&self, Invitation { inviter, invitees }: &Invitation) {
        let refunded = self.one_time_claims.refund(inviter, invitees, self.clock.now_ms());
        self.claims.refund(inviter, [refunded]);
    }
}

/// The author and the recipients of a Welcome.
pub(crate) struct Invitation {
    inviter: ClientId,
    invitees: Vec<ClientId>,
}

impl Invitation {
    /// `None` without recipients. Boxed, because the future of every submission holds it.
    pub(crate) fn of(inviter: &ClientId, recipients: &[WelcomeRecipient]) -> Option<Box<Self>> {
        let invitees = recipients.iter().filter_map(|to| ClientId::new(to.client_id.clone()).ok());
        (!recipients.is_empty())
            .then(|| Box::new(Self { inviter: inviter.clone(), invitees: invitees.collect() }))
    }
}

/// Who uses something.
pub trait User: Hash + Eq + Clone {
    /// Whose quota that counts against.
    fn payer(&self) -> Cow<'_, Self>;
}

impl User for GroupId {
    fn payer(&self) -> Cow<'_, Self> {
        Cow::Borrowed(self)
    }
}

impl User for ClientId {
    /// Its person's: one token can name any number of devices.
    fn payer(&self) -> Cow<'_, Self> {
        if self.device().is_some() { Cow::Owned(self.person()) } else { Cow::Borrowed(self) }
    }
}

const REMEMBERED: NonZeroUsize = NonZeroUsize::new(QUOTAS_REMEMBERED).expect("the bound is not zero");

/// `N` buckets for each of many holders, the least recently seen forgotten first: those are the ones that are full again.
struct Table<K: Hash + Eq, const N: usize> {
    what: &'static str,
    units: [&'static str; N],
    rates: [Rate; N],
    buckets: Mutex<LruCache<K, [Bucket; N]>>,
}

impl<K: User, const N: usize> Table<K, N> {
    fn new(what: &'static str, rates: [(&'static str, Rate); N]) -> Self {
        let buckets = Mutex::new(growing_cache(REMEMBERED));
        Self { what, units: rates.map(|(unit, _)| unit), rates: rates.map(|(_, rate)| rate), buckets }
    }

    /// Takes all the costs or none of them.
    fn take(&self, key: &K, costs: [u64; N], now: u64) -> Result<(), GatewayError> {
        let key = &*key.payer();
        let mut buckets = self.buckets.lock();
        let buckets = buckets.get_or_insert_mut_ref(key, || self.rates.map(|rate| Bucket::full(rate, now)));
        let waits = (0..N).filter_map(|at| Some((buckets[at].wait(self.rates[at], costs[at], now)?, at)));
        if let Some((wait, at)) = waits.max() {
            return Err(used_up(self.what, self.rates[at], self.units[at], wait));
        }
        for (bucket, cost) in buckets.iter_mut().zip(costs) {
            bucket.take(cost);
        }
        Ok(())
    }

    fn refund(&self, key: &K, amounts: [u64; N]) {
        if let Some(buckets) = self.buckets.lock().peek_mut(&*key.payer()) {
            // `Bucket::wait` caps it at the burst before the next use.
            buckets.iter_mut().zip(amounts).for_each(|(bucket, amount)| bucket.milli += milli(amount));
        }
    }
}

fn used_up(what: &'static str, rate: Rate, unit: &str, retry_after: Duration) -> GatewayError {
    metrics::refusal("quota");
    let limit = format!("{} {unit} a second, {} at once", rate.per_second, rate.burst);
    GatewayError::Quota { what, limit, retry_after }
}

/// How much of something may be used: so much a second on the average, and so much at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rate {
    /// Units a second; at least 1.
    pub per_second: u64,
    /// Units at once, after a pause; at least 1.
    pub burst: u64,
}

/// A token bucket. Holds thousandths of units, so that no time is lost to rounding.
#[derive(Debug, Clone, Copy)]
struct Bucket {
    /// Negative after a cost above the burst.
    milli: i128,
    at_ms: u64,
}

impl Bucket {
    fn full(rate: Rate, now_ms: u64) -> Self {
        Self { milli: milli(rate.burst), at_ms: now_ms }
    }

    /// How long to wait until `cost` units are there; nothing if they are. What costs more than a whole burst needs a full bucket.
    fn wait(&mut self, rate: Rate, cost: u64, now_ms: u64) -> Option<Duration> {
        // A clock that jumped back gives nothing, and takes nothing.
        let passed = now_ms.saturating_sub(std::mem::replace(&mut self.at_ms, now_ms));
        let refill = i128::from(passed.saturating_mul(rate.per_second));
        self.milli = (self.milli + refill).min(milli(rate.burst));
        let missing = milli(cost.min(rate.burst)) - self.milli;
        let missing = (missing > 0).then(|| u64::try_from(missing).unwrap_or(u64::MAX))?;
        Some(Duration::from_millis(missing.div_ceil(rate.per_second.max(1))))
    }

    /// Takes all of `cost` once [`Bucket::wait`] has allowed it. What exceeds the burst is a debt, or large requests would beat the rate.
    fn take(&mut self, cost: u64) {
        self.milli -= milli(cost);
    }
}

fn milli(units: u64) -> i128 {
    i128::from(units) * 1000
}

/// Counts `N` things by holder, up to a limit for each. Only those who hold something are remembered.
pub struct Counts<K: Hash + Eq, const N: usize = 1> {
    what: &'static str,
    /// Each with its unit.
    limits: [(&'static str, usize); N],
    retry_after: Duration,
    open: Arc<Mutex<HashMap<K, [usize; N]>>>,
}

/// A part of the holder's; given back when it is dropped.
#[derive(Debug)]
pub struct Held<K: Hash + Eq, const N: usize = 1> {
    key: K,
    amounts: [usize; N],
    open: Arc<Mutex<HashMap<K, [usize; N]>>>,
}

impl<K: User, const N: usize> Counts<K, N> {
    pub(crate) fn new(what: &'static str, limits: [(&'static str, usize); N], retry_after: Duration) -> Self {
        Self { what, limits, retry_after, open: Arc::default() }
    }

    /// One more for `key`.
    pub fn hold(&self, key: &K) -> Result<Held<K, N>, GatewayError> {
        self.hold_some(key, [1; N])
    }

    /// So much more for `key`. Whoever holds nothing may hold any amount at once.
    pub(crate) fn hold_some(&self, key: &K, amounts: [usize; N]) -> Result<Held<K, N>, GatewayError> {
        let key = &*key.payer();
        let mut open = self.open.lock();
        let counts = open.entry(key.clone());
        let mut after = if let Entry::Occupied(counts) = &counts { *counts.get() } else { [0; N] };
        for ((count, amount), (unit, limit)) in after.iter_mut().zip(amounts).zip(self.limits) {
            let before = std::mem::replace(count, count.saturating_add(amount));
            if *count > limit && (before > 0 || limit == 0) {
                metrics::refusal("quota");
                let limit = format!("{limit}{unit} at a time");
                return Err(GatewayError::Quota { what: self.what, limit, retry_after: self.retry_after });
            }
        }
        counts.insert_entry(after);
        Ok(Held { key: key.clone(), amounts, open: Arc::clone(&self.open) })
    }
}

impl<K: Hash + Eq, const N: usize> Drop for Held<K, N> {
    fn drop(&mut self) {
        let mut open = self.open.lock();
        // Mostly it is all that its holder has.
        if let Some((key, counts)) = open.remove_entry(&self.key)
            && counts != self.amounts
        {
            open.insert(key, std::array::from_fn(|at| counts[at].saturating_sub(self.amounts[at])));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use concordat_proto::log::v1::Reason;
    use service_kit::clock::ManualClock;

    use super::*;

    fn client(name: &'static str) -> ClientId {
        ClientId::new(name.as_bytes()).unwrap()
    }

    fn group(name: &'static str) -> GroupId {
        GroupId::new(name.as_bytes()).unwrap()
    }

    fn quotas() -> Quotas {
        let rate = |per_second| Rate { per_second, burst: per_second * 2 };
        Quotas {
            client_entries: rate(10),
            client_bytes: rate(1000),
            group_entries: rate(20),
            group_bytes: rate(10_000),
            client_reads: rate(2),
            client_claims: rate(1),
            client_streams: 2,
            client_groups: 2,
            group_subscriptions: 3,
            group_in_flight: 2,
            group_in_flight_bytes: 3000,
        }
    }

    fn enter(meter: &Meter, client: &ClientId, group: &GroupId) -> Result<(), GatewayError> {
        meter.submission(client)?;
        meter.group(group, 1).map(drop)
    }

    #[test]
    fn a_flood_of_one_client_leaves_the_group_to_others_and_a_flood_of_a_group_leaves_other_groups_alone() {
        let clock = ManualClock::at_ms(0);
        let meter = Meter::new(quotas(), Arc::new(clock.clone()));
        let (ann, bob, cat) = (client("ann"), client("bob"), client("cat"));
        let (here, there) = (group("here"), group("there"));
        let through = (0..1000).filter(|_| enter(&meter, &ann, &here).is_ok()).count();
        assert_eq!(through, 20, "the client's burst");
        assert_eq!((0..1000).filter(|_| enter(&meter, &bob, &here).is_ok()).count(), 20);
        let error = enter(&meter, &cat, &here).unwrap_err();
        assert_eq!(error.reason(), Reason::Quota);
        assert!(
            matches!(error, GatewayError::Quota { retry_after, .. } if retry_after == Duration::from_millis(50))
        );
        enter(&meter, &cat, &there).unwrap();
        clock.advance_ms(100);
        enter(&meter, &ann, &there).unwrap();
    }

    #[test]
    fn the_devices_of_a_person_share_its_quotas() {
        let meter = Meter::new(quotas(), Arc::new(ManualClock::at_ms(0)));
        let device = |n: usize| client("ann").with_device(&n.to_string()).unwrap();
        assert_eq!((0..1000).filter(|n| meter.submission(&device(*n)).is_ok()).count(), 20);
        let held: Vec<_> = (0..1000).filter_map(|n| meter.client_streams.hold(&device(n)).ok()).collect();
        assert_eq!(held.len(), 2);
        drop(held);
        meter.client_streams.hold(&client("ann")).unwrap();
    }

    #[test]
    fn a_welcome_refunds_one_claim_for_each_invitee() {
        let meter = Meter::new(quotas(), Arc::new(ManualClock::at_ms(0)));
        let claim = |by: &ClientId, owner: &ClientId, id: u8| {
            meter.claim(by, 1).map(|()| drop(meter.one_time_claims.begin(by, owner, &[id], 0))).is_ok()
        };
        let welcome = |by: &ClientId, owner: &ClientId| {
            let to = WelcomeRecipient { client_id: owner.to_bytes(), ..Default::default() };
            meter.refund_claims(&Invitation::of(by, &[to.clone(), to]).unwrap());
        };
        let (ann, mal, bob) = (client("ann"), client("mal"), client("bob"));
        for number in 0..100 {
            let guest = ClientId::new(format!("guest-{number}")).unwrap();
            assert!(claim(&ann, &guest, 0));
            welcome(&ann, &guest);
        }
        // The burst of 2 and one refund, however often bob is welcomed.
        let taken = (0..100).take_while(|id| claim(&mal, &bob, *id)).inspect(|_| welcome(&mal, &bob));
        assert_eq!(taken.count(), 3);
        assert!(claim(&ann, &client("cy"), 0));
        welcome(&mal, &client("cy"));
        assert!(!claim(&mal, &bob, 200), "the claim of another person is not refunded");
    }

    #[test]
    fn bytes_count_too_and_reads_and_claims_have_quotas_of_their_own() {
        let clock = ManualClock::at_ms(0);
        let meter = Meter::new(quotas(), Arc::new(clock.clone()));
        let ann = client("ann");
        meter.bytes(&ann, Traffic::Writes, 2000).unwrap();
        meter.bytes(&ann, Traffic::Reads, 2000).unwrap();
        let error = meter.bytes(&ann, Traffic::Writes, 500).unwrap_err();
        assert!(error.to_string().contains("bytes"), "{error}");
        clock.advance_ms(500);
        meter.bytes(&ann, Traffic::Writes, 500).unwrap();
        for _ in 0..2 {
            meter.claim(&ann, 1).unwrap();
        }
        assert_eq!(meter.claim(&ann, 1).unwrap_err().reason(), Reason::Quota);
        meter.claim(&client("bob"), 1).unwrap();
        for _ in 0..4 {
            meter.read(&ann).unwrap();
        }
        assert_eq!(meter.read(&ann).unwrap_err().reason(), Reason::Quota);
    }

    #[test]
    fn what_is_open_or_under_way_is_counted_until_it_ends() {
        let meter = Meter::new(quotas(), Arc::new(ManualClock::at_ms(0)));
        let ann = client("ann");
        let held = [meter.client_streams.hold(&ann).unwrap(), meter.client_streams.hold(&ann).unwrap()];
        assert_eq!(meter.client_streams.hold(&ann).unwrap_err().reason(), Reason::Quota);
        meter.client_streams.hold(&client("bob")).unwrap();
        drop(held);
        meter.client_streams.hold(&ann).unwrap();
        let under_way = [meter.group(&group("g"), 1).unwrap(), meter.group(&group("g"), 1).unwrap()];
        assert_eq!(meter.group(&group("g"), 1).unwrap_err().reason(), Reason::Quota);
        meter.group(&group("h"), 1).unwrap();
        drop(under_way);
        meter.group(&group("g"), 1).unwrap();
    }

    #[test]
    fn bytes_under_way_are_bounded_and_a_large_submission_is_let_in_alone() {
        let meter = Meter::new(quotas(), Arc::new(ManualClock::at_ms(0)));
        let (here, there) = (group("here"), group("there"));
        let large = meter.group(&here, 4000).unwrap();
        let error = meter.group(&here, 1).unwrap_err();
        assert!(error.to_string().contains("3000 bytes at a time"), "{error}");
        meter.group(&there, 3000).unwrap();
        drop(large);
        let _first = meter.group(&here, 2999).unwrap();
        assert_eq!(meter.group(&here, 2).unwrap_err().reason(), Reason::Quota);
        meter.group(&here, 1).unwrap();
    }

    #[test]
    fn holders_beyond_the_bound_are_forgotten_the_least_recently_seen_first() {
        let meter = Meter::new(quotas(), Arc::new(ManualClock::at_ms(0)));
        for n in 0..QUOTAS_REMEMBERED + 10 {
            meter.claim(&ClientId::new(n.to_be_bytes().to_vec()).unwrap(), 1).unwrap();
        }
        assert_eq!(meter.claims.buckets.lock().len(), QUOTAS_REMEMBERED);
    }

    const RATE: Rate = Rate { per_second: 10, burst: 20 };

    #[test]
    fn a_burst_at_once_then_the_rate() {
        let mut bucket = Bucket::full(RATE, 0);
        for _ in 0..20 {
            assert_eq!(bucket.wait(RATE, 1, 0), None);
            bucket.take(1);
        }
        assert_eq!(bucket.wait(RATE, 1, 0), Some(Duration::from_millis(100)));
        assert_eq!(bucket.wait(RATE, 1, 99), Some(Duration::from_millis(1)));
        assert_eq!(bucket.wait(RATE, 1, 100), None);
    }

    #[test]
    fn over_a_minute_no_more_than_the_rate_and_one_burst_gets_through() {
        let mut bucket = Bucket::full(RATE, 0);
        let mut taken = 0;
        for now in 0..60_000 {
            while bucket.wait(RATE, 1, now).is_none() {
                bucket.take(1);
                taken += 1;
            }
        }
        assert!((600 + 19..=600 + 20).contains(&taken), "{taken}");
    }

    #[test]
    fn what_costs_more_than_a_burst_gets_through_when_the_bucket_is_full_and_is_paid_in_full() {
        let mut bucket = Bucket::full(RATE, 0);
        assert_eq!(bucket.wait(RATE, 1000, 0), None);
        bucket.take(1000);
        assert_eq!(bucket.wait(RATE, 1000, 0), Some(Duration::from_secs(100)));
        assert_eq!(bucket.wait(RATE, 1, 98_000), Some(Duration::from_millis(100)));
        assert_eq!(bucket.wait(RATE, 1000, 100_000), None);
    }

    #[test]
    fn a_clock_that_jumps_back_gives_nothing_and_one_that_jumps_ahead_no_more_than_a_burst() {
        let mut bucket = Bucket::full(RATE, 5000);
        bucket.take(20);
        assert!(bucket.wait(RATE, 1, 0).is_some());
        assert_eq!(bucket.wait(RATE, 20, u64::MAX), None);
        bucket.take(20);
        assert!(bucket.wait(RATE, 1, u64::MAX).is_some());
    }
}
