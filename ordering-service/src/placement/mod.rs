//! Where leaders are: each moves to the site that the submissions to its shard come from, when that pays for long enough, or to the site
//! that the operator prefers.
//!
//! A [`Tally`] counts submissions by site, a [`View`] says what commits would take under each leader, and [`rule`] decides. All of it is pure;
//! `cluster::leaders` asks and carries out.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;

use crate::{
    limits::{DATA_SHARDS, SITES_COUNTED, UNMEASURED_ROUND_TRIP},
    raft::reach::RoundTrips,
    types::{NodeId, ShardId},
};

pub(crate) mod rule;

/// What a node knows about where leaders belong.
#[derive(Default)]
pub struct Placement {
    /// Where submissions come from.
    pub tally: Tally,
    outlooks: Mutex<BTreeMap<ShardId, Outlook>>,
}

impl Placement {
    /// What the network makes a commit take in a shard that this node leads, if enough was counted.
    pub(crate) fn outlook(&self, shard: ShardId) -> Option<Outlook> {
        self.outlooks.lock().get(&shard).cloned()
    }

    pub(crate) fn note(&self, shard: ShardId, outlook: Option<&Outlook>) {
        let mut outlooks = self.outlooks.lock();
        match outlook {
            Some(outlook) => drop(outlooks.insert(shard, outlook.clone())),
            None => drop(outlooks.remove(&shard)),
        }
    }
}

/// All shards, the directory among them.
const SHARDS: usize = DATA_SHARDS as usize + 1;

/// The submissions of all streams since they were last taken, by site. At most [`SITES_COUNTED`] sites, and those without a name.
#[derive(Default)]
pub struct Tally(Mutex<HashMap<String, Arc<Counts>>>);

struct Counts([AtomicU64; SHARDS]);

/// Counts the submissions of one stream. Takes no lock.
#[derive(Clone)]
pub(crate) struct SiteTally(Arc<Counts>);

impl SiteTally {
    /// One submission for a shard. One for a shard that no cluster can have is not counted.
    pub(crate) fn count(&self, shard: ShardId) {
        let count = usize::try_from(shard).ok().and_then(|shard| self.0.0.get(shard));
        if let Some(count) = count {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Tally {
    /// For a stream that comes from `site`; empty if it does not say. Where too many sites are known, a further one counts as unknown.
    pub(crate) fn of_site(&self, site: &str) -> SiteTally {
        let mut sites = self.0.lock();
        let name = if sites.contains_key(site) || sites.len() < SITES_COUNTED { site } else { "" };
        let counts = sites
            .entry(name.to_owned())
            .or_insert_with(|| Arc::new(Counts(std::array::from_fn(|_| AtomicU64::new(0)))));
        SiteTally(counts.clone())
    }

    /// What was counted for a shard since this was last called.
    pub fn take(&self, shard: ShardId) -> Counted {
        let Ok(shard) = usize::try_from(shard) else { return Counted::new() };
        let sites = self.0.lock();
        let counts = sites.iter().filter_map(|(site, counts)| {
            let count = counts.0.get(shard)?.swap(0, Ordering::Relaxed);
            (count > 0).then(|| (site.clone(), count))
        });
        counts.collect()
    }

    /// Forgets sites from which no stream comes any more. What was not taken of them is lost.
    pub(crate) fn forget_gone(&self) {
        self.0.lock().retain(|_, counts| Arc::strong_count(counts) > 1);
    }
}

/// Submissions by the site that they came from; those of nobody who named one are under the empty name.
pub(crate) type Counted = BTreeMap<String, u64>;

/// One node of the shard.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Member {
    pub id: NodeId,
    /// Where it stands; empty if that is not known.
    pub site: String,
    /// It is a voter, not a learner.
    pub votes: bool,
    /// Log entries that it lacks. None if the leader does not know.
    pub lag: Option<u64>,
    /// How long ago it was last known to be there. None if it never was.
    pub last_contact: Option<Duration>,
    /// It wants no leadership now.
    pub should_not_lead: bool,
}

/// A shard as its leader knows it.
#[derive(Debug, Clone, Default)]
pub(crate) struct View {
    pub shard: ShardId,
    pub me: NodeId,
    /// All members, the leader among them.
    pub members: Vec<Member>,
    /// Between them.
    pub round_trips: RoundTrips,
    /// A member that was heard within this time is there.
    pub contact_within: Duration,
    /// Where the operator wants the leader.
    pub preferred: Option<String>,
}

/// What the network alone makes a commit take, as the mean over the submissions that were counted: from where they came to the leader,
/// and from there to the slowest voter of the fastest majority, each way and back. Submissions from where nothing is known count as if
/// they came from beside the leader, whoever that is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Outlook {
    /// With the present leader.
    pub here: Duration,
    /// With each other voter that is there and may lead, as far as that is known.
    pub there: BTreeMap<NodeId, Duration>,
}

impl Outlook {
    /// The best of all, if not the present leader (None), and what commits take there.
    pub(crate) fn best(&self) -> (Option<NodeId>, Duration) {
        let other = self.there.iter().min_by_key(|(id, latency)| (**latency, **id));
        match other {
            Some((id, latency)) if *latency < self.here => (Some(*id), *latency),
            _ => (None, self.here),
        }
    }
}

impl View {
    pub(crate) fn leader(&self) -> Option<&Member> {
        self.members.iter().find(|member| member.id == self.me)
    }

    /// The member is there: the leader itself, and whoever was heard lately.
    pub(crate) fn is_there(&self, member: &Member) -> bool {
        member.id == self.me || member.last_contact.is_some_and(|ago| ago <= self.contact_within)
    }

    /// The member could lead, once it has caught up.
    pub(crate) fn may_lead(&self, member: &Member) -> bool {
        member.votes && !member.should_not_lead && self.is_there(member)
    }

    /// What commits take under each leader that is possible. None if nothing was counted, or if the way to a majority is not known.
    pub(crate) fn outlook(&self, counted: &Counted) -> Option<Outlook> {
        let leader = self.leader()?;
        let total: u64 = counted.values().sum();
        // Where the way to the present leader is not known, nothing can be said for or against another.
        let known: Vec<(&str, u64)> = counted
            .iter()
            .filter(|(site, _)| self.way_from(site, leader).is_some())
            .map(|(site, count)| (site.as_str(), *count))
            .collect();
        let here = self.expected(leader, &known, total)?;
        let others = self.members.iter().filter(|member| member.id != self.me && self.may_lead(member));
        let there = others.filter_map(|other| Some((other.id, self.expected(other, &known, total)?)));
        Some(Outlook { here, there: there.collect() })
    }

    fn expected(&self, leader: &Member, from: &[(&str, u64)], total: u64) -> Option<Duration> {
        let mut ways = 0_u128;
        for (site, count) in from {
            ways += self.way_from(site, leader)?.as_nanos() * u128::from(*count);
        }
        let mean = ways.checked_div(u128::from(total))?;
        Some(Duration::from_nanos(u64::try_from(mean).ok()?) + self.to_majority(leader)?)
    }

    /// To a node from whichever node is nearest of those that stand where the submissions come from.
    fn way_from(&self, site: &str, to: &Member) -> Option<Duration> {
        let beside = self.members.iter().filter(|member| !site.is_empty() && member.site == site);
        beside.filter(|member| self.is_there(member)).filter_map(|member| self.round_trip(member, to)).min()
    }

    /// Until a majority has an entry, if this voter led: the leader is one of them.
    fn to_majority(&self, leader: &Member) -> Option<Duration> {
        let needed = self.members.iter().filter(|member| member.votes).count() / 2;
        let followers = self.members.iter().filter(|member| member.votes && member.id != leader.id);
        let mut trips: Vec<Duration> = followers
            .filter(|follower| self.is_there(follower))
            .filter_map(|follower| self.round_trip(leader, follower))
            .collect();
        trips.sort_unstable();
        match needed.checked_sub(1) {
            None => Some(Duration::ZERO),
            Some(last) => trips.get(last).copied(),
        }
    }

    /// As measured; as long as nothing at all was measured, equal names of sites stand for a short way and others for a long one.
    fn round_trip(&self, a: &Member, b: &Member) -> Option<Duration> {
        match self.round_trips.is_empty() {
            true if a.id == b.id || (a.site == b.site && !a.site.is_empty()) => Some(Duration::ZERO),
            true => Some(UNMEASURED_ROUND_TRIP),
            false => self.round_trips.between(a.id, b.id),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn submissions_are_counted_by_site_and_shard_and_taken_once() {
        let tally = Tally::default();
        let (here, again, unknown) = (tally.of_site("a"), tally.of_site("a"), tally.of_site(""));
        here.count(1);
        again.count(1);
        unknown.count(1);
        here.count(DATA_SHARDS);
        here.count(DATA_SHARDS + 1);
        here.count(u32::MAX);
        assert_eq!(tally.take(1), Counted::from([("a".into(), 2), (String::new(), 1)]));
        assert_eq!(tally.take(1), Counted::new());
        assert_eq!(tally.take(DATA_SHARDS), Counted::from([("a".into(), 1)]));
        assert_eq!(tally.take(DATA_SHARDS + 1), Counted::new());
    }

    #[test]
    fn the_number_of_sites_is_bounded_and_those_that_are_gone_make_room() {
        let tally = Tally::default();
        let sites: Vec<_> = (0..SITES_COUNTED).map(|n| tally.of_site(&n.to_string())).collect();
        let more = tally.of_site("one more");
        more.count(1);
        assert_eq!(tally.take(1), Counted::from([(String::new(), 1)]));
        drop((sites, more));
        tally.forget_gone();
        let more = tally.of_site("one more");
        more.count(1);
        tally.forget_gone();
        assert_eq!(tally.take(1), Counted::from([("one more".into(), 1)]));
    }

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// Voters 1, 2, ... at these sites, led by node 1.
    fn view(sites: &[&str], round_trips: &[(NodeId, NodeId, u64)]) -> View {
        let members = sites.iter().zip(1..).map(|(site, id)| Member {
            id,
            site: (*site).into(),
            votes: true,
            lag: Some(0),
            last_contact: Some(ms(10)),
            should_not_lead: false,
        });
        let mut trips = RoundTrips::default();
        round_trips.iter().for_each(|(a, b, trip)| trips.note(*a, *b, ms(*trip)));
        View {
            shard: 1,
            me: 1,
            members: members.collect(),
            round_trips: trips,
            contact_within: ms(1000),
            preferred: None,
        }
    }

    fn counted(counts: &[(&str, u64)]) -> Counted {
        counts.iter().map(|(site, count)| ((*site).into(), *count)).collect()
    }

    #[test]
    fn a_commit_takes_the_way_to_the_leader_and_that_to_the_nearest_majority() {
        let view = view(&["a", "b", "c"], &[(1, 2, 20), (1, 3, 80), (2, 3, 70)]);
        let outlook = view.outlook(&counted(&[("a", 1), ("c", 4)])).unwrap();
        assert_eq!(outlook.here, ms(4 * 80 / 5 + 20));
        assert_eq!(outlook.there, BTreeMap::from([(2, ms((20 + 4 * 70) / 5 + 20)), (3, ms(80 / 5 + 70))]));
        assert_eq!(view.outlook(&Counted::new()), None);
    }

    #[test]
    fn the_majority_of_five_needs_the_second_fastest_follower_and_one_voter_needs_none() {
        let five = view(&["a"; 5], &[(1, 2, 9), (1, 3, 3), (1, 4, 5), (1, 5, 7)]);
        assert_eq!(five.outlook(&counted(&[("a", 1)])).map(|o| o.here), Some(ms(5)));
        let alone = view(&["a"], &[(1, 9, 1)]);
        assert_eq!(alone.outlook(&counted(&[("a", 1)])).map(|o| o.here), Some(ms(0)));
    }

    #[test]
    fn where_nobody_knows_the_way_from_nothing_is_said_for_anybody() {
        let view = view(&["a", "b", "c"], &[(1, 2, 20), (1, 3, 80), (2, 3, 70)]);
        let outlook = view.outlook(&counted(&[("", 7), ("d", 2), ("b", 1)])).unwrap();
        assert_eq!(outlook.here, ms(20 / 10 + 20), "nine of ten count without their way");
        assert_eq!(outlook.there[&2], ms(20));
    }

    #[test]
    fn who_is_not_there_is_nobodys_majority_and_nobodys_leader() {
        let mut view = view(&["a", "b", "c"], &[(1, 2, 20), (1, 3, 80), (2, 3, 70)]);
        view.members[1].last_contact = Some(ms(1001));
        let outlook = view.outlook(&counted(&[("c", 1), ("b", 1)])).unwrap();
        assert_eq!(outlook.here, ms(80 / 2 + 80));
        assert_eq!(outlook.there, BTreeMap::from([(3, ms(80))]));
        view.members[2].should_not_lead = true;
        assert_eq!(view.outlook(&counted(&[("c", 1)])).map(|o| o.there), Some(BTreeMap::new()));
        view.members[2].last_contact = None;
        assert_eq!(view.outlook(&counted(&[("c", 1)])), None, "without a majority nothing can be said");
    }

    #[test]
    fn a_learner_leads_nothing_but_tells_how_far_its_site_is() {
        let mut view =
            view(&["a", "b", "c", "d"], &[(1, 2, 20), (1, 3, 30), (1, 4, 40), (2, 4, 4), (2, 3, 9)]);
        view.members[3].votes = false;
        let outlook = view.outlook(&counted(&[("d", 1)])).unwrap();
        assert_eq!(outlook.here, ms(40 + 20));
        // From d to node 3 nothing was measured.
        assert_eq!(outlook.there, BTreeMap::from([(2, ms(4 + 9))]));
    }

    #[test]
    fn before_anything_was_measured_equal_sites_are_near() {
        let view = view(&["a", "b", "b"], &[]);
        let outlook = view.outlook(&counted(&[("b", 1)])).unwrap();
        assert_eq!(outlook.here, UNMEASURED_ROUND_TRIP * 2);
        assert_eq!(outlook.there, BTreeMap::from([(2, ms(0)), (3, ms(0))]));
    }
}
