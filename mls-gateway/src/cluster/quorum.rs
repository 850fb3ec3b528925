//! What every node says about every shard: who leads it, and whether a quorum answers.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use concordat_proto::ordering::v1::{NotLeader, QuorumState, ShardQuorum};
use parking_lot::Mutex;
use tokio::{sync::watch, time::Instant};

use super::cells::{Cells, Usable};
use crate::{
    limits::{DEAFNESS_EXCUSED_MAX, DIRECTORY_SHARD, SHARDS_MAX},
    metrics,
};

/// The newest reports of all nodes, and who is believed to lead.
pub struct QuorumBoard {
    /// Which cells there are.
    pub cells: Cells,
    state: Mutex<State>,
    changed: watch::Sender<()>,
    /// A report counts for so long.
    ttl: Duration,
}

#[derive(Default)]
struct State {
    /// By the address that the gateway reaches the node at.
    reports: BTreeMap<String, Report>,
    /// Those of nodes that are [`Usable::ForRestrictions`]. No node is in both.
    restricted_reports: BTreeMap<String, Report>,
    leaders: BTreeMap<u32, Leader>,
    /// When each node was heard last, also those that have been forgotten.
    heard: BTreeMap<String, Instant>,
    /// Leaders that are not heard, although they should be.
    silent: BTreeSet<String>,
    proofs: BTreeMap<u32, Proof>,
}

/// A quorum of a shard answered its leader.
struct Proof {
    /// When, at the latest.
    at: Instant,
    /// So much of the time since then does not count as silence.
    excused: Duration,
}

struct Report {
    fresh_until: Instant,
    shards: BTreeMap<u32, ShardQuorum>,
}

#[derive(Default)]
struct Leader {
    /// The newest term, and the leader's number: there may be two leaders in a term, of which the one with the greater number is newer.
    election: (u64, u64),
    address: Option<String>,
    /// Since when it is believed to lead: it has to be connected to first.
    since: Option<Instant>,
    /// Where it stands; empty if nobody says.
    site: String,
}

impl QuorumBoard {
    pub fn with_ttl(ttl: Duration) -> Arc<Self> {
        Arc::new(Self {
            cells: Cells::default(),
            state: Mutex::default(),
            changed: watch::Sender::new(()),
            ttl,
        })
    }

    /// Takes in a node's report. Returns the addresses of the leaders it names.
    pub fn report(&self, from: &str, mut state: QuorumState, now: Instant) -> Vec<String> {
        let usable = self.cells.report(&mut state);
        let shards: BTreeMap<u32, ShardQuorum> =
            state.shards.into_iter().filter(|s| s.shard < SHARDS_MAX).map(|s| (s.shard, s)).collect();
        let mut board = self.state.lock();
        board.restricted_reports.remove(from);
        if usable != Usable::Yes {
            board.reports.remove(from);
            if usable == Usable::ForRestrictions {
                board
                    .restricted_reports
                    .insert(from.to_owned(), Report { fresh_until: now + self.ttl, shards });
            }
            return Vec::new();
        }
        for shard in shards.values() {
            let Some(at) = now.checked_sub(Duration::from_millis(shard.quorum_age_ms)) else { continue };
            if board.proofs.get(&shard.shard).is_none_or(|proof| proof.at < at) {
                board.proofs.insert(shard.shard, Proof { at, excused: Duration::ZERO });
            }
        }
        let mut changed = false;
        let mut named = Vec::new();
        for shard in shards.values().filter(|s| s.leader_node_id != 0 && !s.leader_address.is_empty()) {
            let leader = board.leaders.entry(shard.shard).or_default();
            let election = (shard.term, shard.leader_node_id);
            // A report of the same election also corrects a hint.
            if election >= leader.election {
                leader.election = election;
                leader.site.clone_from(&shard.leader_site);
                if leader.address.as_ref() != Some(&shard.leader_address) {
                    leader.address = Some(shard.leader_address.clone());
                    leader.since = Some(now);
                    changed = true;
                    metrics::leader_change(shard.shard);
                }
            }
            named.push(shard.leader_address.clone());
        }
        let is_same = |before: &Report| full_shards(&before.shards).eq(full_shards(&shards));
        let known = board.reports.get(from).is_some_and(is_same);
        board.heard.insert(from.to_owned(), now);
        board.reports.insert(from.to_owned(), Report { fresh_until: now + self.ttl, shards });
        drop(board);
        if changed || !known {
            self.changed.send_replace(());
        }
        named
    }

    /// A node can no longer be heard.
    pub fn forget(&self, from: &str) {
        let mut board = self.state.lock();
        board.reports.remove(from);
        board.restricted_reports.remove(from);
    }

    /// Nothing gets to a node: it counts as silent, however lately it was heard.
    pub(crate) fn out_of_reach(&self, address: &str) {
        self.state.lock().heard.remove(address);
    }

    /// Looks which leaders have fallen silent, or are heard again: to be called often. That is news as a new leader is.
    pub fn listen(&self, now: Instant) {
        let mut board = self.state.lock();
        let is_silent = |leader: &Leader| {
            let heard = leader.address.as_ref().and_then(|address| board.heard.get(address)).copied();
            let last = heard.max(leader.since);
            last.is_some_and(|last| now.saturating_duration_since(last) > self.ttl)
        };
        let silent: BTreeSet<String> = board
            .leaders
            .values()
            .filter(|leader| is_silent(leader))
            .filter_map(|l| l.address.clone())
            .collect();
        let is_new = board.silent != silent;
        board.silent = silent;
        drop(board);
        if is_new {
            self.changed.send_replace(());
        }
    }

    /// Whether the node at `address` leads a shard and is not heard: it hangs, or the way to it is cut.
    pub fn is_silent(&self, address: &str) -> bool {
        self.state.lock().silent.contains(address)
    }

    /// Whether the node at `address` has lately reported a quorum for the shard.
    pub(crate) fn reports_quorum(&self, address: &str, shard: u32, now: Instant) -> bool {
        let board = self.state.lock();
        board.reports.get(address).is_some_and(|report| report.is_fresh(now) && report.quorum_of(shard))
    }

    /// How new a node's copy of a shard is. All current copies rank the same, and above all others.
    pub(super) fn freshness(&self, address: &str, shard: u32, now: Instant) -> u64 {
        let board = self.state.lock();
        let report = board.reports.get(address).or_else(|| board.restricted_reports.get(address));
        let copy = report.filter(|report| report.is_fresh(now)).and_then(|report| report.shards.get(&shard));
        copy.map_or(0, |copy| if copy.has_quorum { u64::MAX } else { copy.applied_index })
    }

    /// Whether the shard has a quorum that refuses submissions, because its disks are full.
    pub(crate) fn is_full(&self, shard: u32) -> bool {
        let (board, now) = (self.state.lock(), Instant::now());
        board.reports.values().any(|r| r.is_fresh(now) && r.shards.get(&shard).is_some_and(|s| s.is_full))
    }

    /// Completes when the shard [is full](Self::is_full).
    pub(crate) async fn until_full(&self, shard: u32) {
        // `self` holds the sender.
        let mut changes = self.changes();
        while !self.is_full(shard) && changes.changed().await.is_ok() {}
    }

    /// The address of the node that is believed to lead a shard.
    pub fn leader(&self, shard: u32) -> Option<String> {
        self.state.lock().leaders.get(&shard).and_then(|l| l.address.clone())
    }

    /// The site of the node that is believed to lead a shard; empty if nobody says.
    pub fn leader_site(&self, shard: u32) -> String {
        self.state.lock().leaders.get(&shard).map(|l| l.site.clone()).unwrap_or_default()
    }

    /// Takes in that the node at `asked` does not lead a shard.
    pub fn not_leader(&self, shard: u32, asked: &str, hint: &NotLeader) {
        let mut board = self.state.lock();
        let leader = board.leaders.entry(shard).or_default();
        let named = Some(hint.leader_address.clone()).filter(|a| !a.is_empty());
        // Somebody else may have corrected the belief meanwhile.
        if leader.address.as_deref() == Some(asked) || leader.address.is_none() {
            let new = named.filter(|a| a != asked);
            if new.is_some() {
                metrics::leader_change(shard);
            }
            leader.address = new;
            leader.since = Some(Instant::now());
            leader.site.clear();
        }
    }

    /// Completes when a leader changes, a shard fills up or gets room, or a node reports for the first time.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Every shard in the catalogue that is not lost, or without one every shard that a node has reported.
    pub fn shards(&self) -> BTreeSet<u32> {
        match self.cells.catalogue() {
            Some(catalogue) => catalogue.live_shards().map(|of| of.shard).chain([DIRECTORY_SHARD]).collect(),
            None => self.state.lock().reports.values().flat_map(|r| r.shards.keys().copied()).collect(),
        }
    }

    /// Whether the node at `address` has lately reported that it stores the shard.
    pub(super) fn stores(&self, address: &str, shard: u32, now: Instant) -> bool {
        self.state.lock().reports.get(address).is_some_and(|report| report.stores(shard, now))
    }

    /// Whether the node at `address` may be asked for revocations and for nothing else.
    pub(super) fn serves_only_restrictions(&self, address: &str, now: Instant) -> bool {
        self.state.lock().restricted_reports.get(address).is_some_and(|report| report.is_fresh(now))
    }

    /// Whether any node has lately reported that it stores the shard.
    pub(super) fn is_stored(&self, shard: u32, now: Instant) -> bool {
        self.state.lock().reports.values().any(|report| report.stores(shard, now))
    }

    /// Some node has lately reported a quorum for the shard.
    pub fn has_quorum(&self, shard: u32, now: Instant) -> bool {
        self.state.lock().reports.values().any(|r| r.is_fresh(now) && r.quorum_of(shard))
    }

    /// Shards whose quorum has answered within `ttl`, as far as any node has told. What a node thinks of that age is not asked: it is the
    /// same age for everybody, and nobody's limit but the reader's ends it.
    pub(crate) fn quorum_of_shards(&self, now: Instant, ttl: Duration) -> BTreeSet<u32> {
        let board = self.state.lock();
        let silence = |proof: &Proof| now.saturating_duration_since(proof.at).saturating_sub(proof.excused);
        board.proofs.iter().filter(|(_, proof)| silence(proof) <= ttl).map(|(shard, _)| *shard).collect()
    }

    /// For so long this process did not get to listen: that is no silence of the nodes. At most [`DEAFNESS_EXCUSED_MAX`] is excused until
    /// the next proof, so that a loss is noticed in time on a busy machine, too.
    pub(crate) fn excuse(&self, deaf: Duration) {
        for proof in self.state.lock().proofs.values_mut() {
            proof.excused = (proof.excused + deaf).min(DEAFNESS_EXCUSED_MAX);
        }
    }

    /// The node at `address` is in touch with a quorum of every shard that anybody is in touch with. With a catalogue, only its own data
    /// shards count.
    pub fn is_current(&self, address: &str, now: Instant) -> bool {
        let (has_cells, board) = (self.cells.exist(), self.state.lock());
        let fresh = || board.reports.values().filter(|r| r.is_fresh(now));
        match board.reports.get(address).filter(|r| r.is_fresh(now)) {
            Some(own) => {
                let served: BTreeSet<u32> = match has_cells {
                    true => own.shards.keys().copied().filter(|shard| *shard != DIRECTORY_SHARD).collect(),
                    false => fresh().flat_map(|r| r.shards.keys().copied()).collect(),
                };
                served.into_iter().all(|shard| own.quorum_of(shard) || !fresh().any(|r| r.quorum_of(shard)))
            }
            None => fresh().next().is_none(),
        }
    }
}

fn full_shards(shards: &BTreeMap<u32, ShardQuorum>) -> impl Iterator<Item = u32> + '_ {
    shards.values().filter(|shard| shard.is_full).map(|shard| shard.shard)
}

impl Report {
    fn is_fresh(&self, now: Instant) -> bool {
        now <= self.fresh_until
    }

    fn stores(&self, shard: u32, now: Instant) -> bool {
        self.is_fresh(now) && self.shards.contains_key(&shard)
    }

    fn quorum_of(&self, shard: u32) -> bool {
        self.shards.get(&shard).is_some_and(|s| s.has_quorum)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::QUORUM_REPORT_TTL;

    fn state(term: u64, leader: &str, has_quorum: bool) -> QuorumState {
        let shard = ShardQuorum {
            shard: 1,
            term,
            leader_node_id: u64::from(!leader.is_empty()),
            leader_address: leader.into(),
            has_quorum,
            quorum_age_ms: 0,
            ..ShardQuorum::default()
        };
        QuorumState { node_id: 1, cluster_id: "c".into(), shards: vec![shard], ..QuorumState::default() }
    }

    #[tokio::test]
    async fn the_leader_of_the_highest_term_is_believed() {
        let (board, now) = (QuorumBoard::with_ttl(QUORUM_REPORT_TTL), Instant::now());
        board.report("a", state(2, "b", true), now);
        board.report("c", state(1, "a", true), now);
        assert_eq!(board.leader(1).as_deref(), Some("b"));
        board.report("c", state(3, "c", true), now);
        assert_eq!(board.leader(1).as_deref(), Some("c"));
        board.report("a", state(3, "", true), now);
        assert_eq!(board.leader(1).as_deref(), Some("c"));
    }

    #[tokio::test]
    async fn of_two_leaders_in_a_term_the_one_that_others_elected_later_is_believed() {
        let (board, now) = (QuorumBoard::with_ttl(QUORUM_REPORT_TTL), Instant::now());
        let elected = |node_id, address: &str| {
            let mut state = state(3, address, true);
            state.shards[0].leader_node_id = node_id;
            state
        };
        board.report("a", elected(2, "b"), now);
        board.report("c", elected(3, "c"), now);
        board.report("a", elected(2, "b"), now);
        assert_eq!(board.leader(1).as_deref(), Some("c"), "a node that lags still names the first");
    }

    #[tokio::test]
    async fn a_node_that_does_not_lead_corrects_the_belief_only_about_itself() {
        let (board, now) = (QuorumBoard::with_ttl(QUORUM_REPORT_TTL), Instant::now());
        board.report("a", state(2, "b", true), now);
        board.not_leader(1, "a", &NotLeader { leader_node_id: 3, leader_address: "c".into() });
        assert_eq!(board.leader(1).as_deref(), Some("b"));
        board.not_leader(1, "b", &NotLeader { leader_node_id: 0, leader_address: String::new() });
        assert_eq!(board.leader(1), None);
        board.report("a", state(2, "b", true), now);
        assert_eq!(board.leader(1).as_deref(), Some("b"));
    }

    #[tokio::test]
    async fn the_site_of_a_leader_is_known_as_long_as_the_leader_is() {
        let (board, now) = (QuorumBoard::with_ttl(QUORUM_REPORT_TTL), Instant::now());
        let at = |term, leader: &str, site: &str| {
            let mut state = state(term, leader, true);
            state.shards[0].leader_site = site.into();
            state
        };
        assert_eq!(board.leader_site(1), "");
        board.report("a", at(1, "a", "north"), now);
        board.report("a", at(2, "b", "south"), now);
        assert_eq!(board.leader_site(1), "south");
        board.not_leader(1, "b", &NotLeader { leader_node_id: 1, leader_address: "a".into() });
        assert_eq!(board.leader_site(1), "", "a hint names no site");
        board.report("a", at(3, "a", "north"), now);
        assert_eq!(board.leader_site(1), "north");
        board.report("a", at(3, "c", ""), now);
        assert_eq!(board.leader_site(1), "");
    }

    #[tokio::test]
    async fn a_quorum_counts_from_when_it_answered_whoever_tells() {
        let (board, now, ms) = (
            QuorumBoard::with_ttl(QUORUM_REPORT_TTL),
            Instant::now() + QUORUM_REPORT_TTL,
            Duration::from_millis,
        );
        let aged = |age, has_quorum| {
            let mut state = state(1, "a", has_quorum);
            state.shards[0].quorum_age_ms = age;
            state
        };
        let ttl = ms(500);
        assert!(board.quorum_of_shards(now, ttl).is_empty());
        board.report("a", aged(u64::MAX, false), now);
        assert!(board.quorum_of_shards(now, ttl).is_empty(), "no quorum was ever seen there");
        // It is the reader who says how old is too old.
        board.report("a", aged(300, false), now);
        board.report("b", aged(400, false), now);
        assert_eq!(board.quorum_of_shards(now + ms(200), ttl), [1].into());
        assert!(board.quorum_of_shards(now + ms(201), ttl).is_empty());
        board.report("b", aged(u64::MAX, false), now);
        board.forget("a");
        assert_eq!(board.quorum_of_shards(now + ms(200), ttl), [1].into(), "an election does not undo it");
    }

    #[tokio::test]
    async fn time_in_which_nobody_listened_is_no_silence_but_not_for_ever() {
        let (board, now, ms) =
            (QuorumBoard::with_ttl(QUORUM_REPORT_TTL), Instant::now(), Duration::from_millis);
        board.report("a", state(1, "a", true), now);
        let ttl = ms(500);
        board.excuse(ms(100));
        assert_eq!(board.quorum_of_shards(now + ms(600), ttl), [1].into());
        assert!(board.quorum_of_shards(now + ms(601), ttl).is_empty());
        board.excuse(ms(60_000));
        let most = ttl + DEAFNESS_EXCUSED_MAX;
        assert_eq!(board.quorum_of_shards(now + most, ttl), [1].into());
        assert!(board.quorum_of_shards(now + most + ms(1), ttl).is_empty());
        board.report("a", state(1, "a", true), now);
        assert_eq!(
            board.quorum_of_shards(now + most, ttl),
            [1].into(),
            "the same proof again changes nothing"
        );
        board.report("a", state(1, "a", true), now + ms(1));
        assert!(board.quorum_of_shards(now + ms(502), ttl).is_empty(), "a new one begins anew");
    }

    #[tokio::test]
    async fn a_leader_is_silent_when_others_are_heard_and_it_is_not_any_more() {
        let (board, now) = (QuorumBoard::with_ttl(QUORUM_REPORT_TTL), Instant::now());
        let mut news = board.changes();
        let later = |times| now + QUORUM_REPORT_TTL * times + Duration::from_millis(1);
        board.report("b", state(1, "a", true), now);
        board.listen(now);
        assert!(!board.is_silent("a"), "it has to be connected to first");
        board.report("a", state(1, "a", true), later(1));
        board.forget("a");
        board.listen(later(1));
        assert!(!board.is_silent("a"), "a connection that is made again is no silence");
        news.borrow_and_update();
        board.listen(later(2) + Duration::from_millis(1));
        assert!(board.is_silent("a") && !board.is_silent("b") && news.has_changed().unwrap());
        board.report("a", state(1, "a", true), later(3));
        board.listen(later(3));
        assert!(!board.is_silent("a"));
    }

    #[tokio::test]
    async fn a_quorum_counts_while_its_report_is_fresh() {
        let (board, now) = (QuorumBoard::with_ttl(QUORUM_REPORT_TTL), Instant::now());
        board.report("a", state(1, "a", true), now);
        board.report("b", state(1, "a", false), now);
        assert!(board.has_quorum(1, now) && !board.has_quorum(2, now));
        assert!(board.is_current("a", now) && !board.is_current("b", now) && !board.is_current("c", now));
        assert!(!board.has_quorum(1, now + QUORUM_REPORT_TTL * 2));
        board.forget("a");
        assert!(!board.has_quorum(1, now) && board.is_current("b", now));
    }

    #[tokio::test]
    async fn a_current_copy_ranks_first_and_then_the_one_that_has_applied_most() {
        let (board, now) = (QuorumBoard::with_ttl(QUORUM_REPORT_TTL), Instant::now());
        for (node, has_quorum, applied_index) in
            [("old", false, 5), ("current", true, 0), ("newer", false, 9)]
        {
            let mut state = state(1, "a", has_quorum);
            state.shards[0].applied_index = applied_index;
            board.report(node, state, now);
        }
        let ranks = ["silent", "old", "newer", "current"].map(|node| board.freshness(node, 1, now));
        assert!(ranks.is_sorted_by(|a, b| a < b), "{ranks:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiting_call_learns_that_a_shard_has_filled_up() {
        let (board, now) = (QuorumBoard::with_ttl(QUORUM_REPORT_TTL), Instant::now());
        let mut full = state(1, "a", true);
        board.report("a", full.clone(), now);
        let mut waiting = std::pin::pin!(board.until_full(1));
        assert!(futures::poll!(&mut waiting).is_pending());
        full.shards[0].is_full = true;
        board.report("a", full, now);
        assert!(futures::poll!(&mut waiting).is_ready() && !board.is_full(0));
        board.report("a", state(1, "a", true), now);
        assert!(!board.is_full(1));
    }
}
