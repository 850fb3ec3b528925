//! The rosters of `mls` groups, cached so that a member's call costs no round trip.
//!
//! The cluster keeps them (`group_log::roster`). A group that has none yet gets one that is derived from its log, until its next commit.
//! The cache is only ever a shortcut to yes: a no is confirmed by a linearizable read.

use std::{collections::BTreeSet, num::NonZeroUsize, sync::Arc};

use bytes::Bytes;
use concordat_proto::{
    convert,
    log::v1::{Accepted, GroupKind, Head},
    ordering::v1 as pb,
};
use group_log::{
    ClientId, GroupId,
    membership::{Delta, Doors, Stamps, State, Tree},
    roster::Handshakes,
};
use lru::LruCache;
use parking_lot::Mutex;
use service_kit::cache::growing_cache;

use super::{Standing, Tenure};
use crate::{
    cluster::{Cluster, Prefetched},
    error::GatewayError,
    fanout::Fanout,
    limits::{MEMBER_BYTES, REMOVALS_REMEMBERED, ROSTERS_BYTES_MAX, ROSTERS_MAX},
    metrics,
    validation::{Cache, Seen, Validator},
};

/// A place in a group's history that only grows, although a void takes the epoch back.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version {
    pub void_seq: u64,
    pub epoch: u64,
}

impl From<&Head> for Version {
    fn from(head: &Head) -> Self {
        Self { void_seq: head.void_seq, epoch: head.epoch }
    }
}

/// How new a roster has to be.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Freshness {
    /// Of this version or a later one.
    Version(Version),
    /// It knows every commit and void up to the entry with this number.
    Entry(u64),
    /// As the group is now, as far as it is followed here; or else by a linearizable read.
    Current,
    /// Of this epoch or a later one, and not older than the group's feed if there is one. This does not start a feed.
    Epoch(u64),
}

impl Freshness {
    /// Whatever is cached will do.
    pub(crate) const ANY: Self = Self::Version(Version { void_seq: 0, epoch: 0 });
}

/// The members of a group in one epoch.
#[derive(Debug, Clone)]
pub(crate) struct Roster {
    pub kind: GroupKind,
    pub version: Version,
    /// It holds at least until after the entry with this number.
    pub seq: u64,
    pub members: Arc<BTreeSet<ClientId>>,
    pub handshakes: Handshakes,
    pub doors: Doors,
    /// The entry that last changed the cluster's roster. Nothing if this one is derived from the log.
    pub changed_seq: Option<u64>,
    /// The cluster keeps the next two.
    pub keeps_stamps: bool,
    pub stamps: Arc<Stamps>,
    pub held_bans: Arc<BTreeSet<ClientId>>,
}

impl Roster {
    /// Its epoch as the membership rules see it.
    pub(crate) fn state(&self, tree: Seen) -> State {
        let mut state = State::with_members(self.version.epoch, Arc::clone(&self.members));
        (state.handshakes, state.doors, state.held_bans) =
            (self.handshakes, self.doors, (*self.held_bans).clone());
        match tree {
            Seen::Tree(mut view) => {
                for (index, leaf) in &mut view.leaves {
                    leaf.stamp = self.stamps.of(*index, leaf.client.as_ref());
                }
                (state.tree, state.roles) = (Tree::Known(view.leaves), view.roles);
            }
            // Any other group may publish trees that cannot be verified.
            Seen::Lost if self.handshakes == Handshakes::Verified => state.tree = Tree::Lost,
            Seen::Lost | Seen::Hidden => {}
        }
        state
    }

    fn bytes(&self) -> usize {
        MEMBER_BYTES * (self.members.len() + self.stamps.0.len() + self.held_bans.len())
    }
}

pub(crate) struct Rosters {
    cluster: Arc<Cluster>,
    validator: Arc<Validator>,
    fanout: Arc<Fanout>,
    cached: Mutex<Cached>,
    /// Lets one read serve all subscribers that a commit has reached.
    reading: Cache<()>,
    /// What former members may read.
    removals: Mutex<LruCache<(GroupId, ClientId), Tenure>>,
}

struct Cached {
    rosters: LruCache<GroupId, Roster>,
    /// Of all of them together.
    bytes: usize,
}

impl Rosters {
    pub(crate) fn new(cluster: Arc<Cluster>, validator: Arc<Validator>, fanout: Arc<Fanout>) -> Self {
        let rosters = const { NonZeroUsize::new(ROSTERS_MAX).expect("the bound is not zero") };
        let removals = const { NonZeroUsize::new(REMOVALS_REMEMBERED).expect("the bound is not zero") };
        Self {
            cluster,
            validator,
            fanout,
            cached: Mutex::new(Cached { rosters: growing_cache(rosters), bytes: 0 }),
            reading: Cache::new(ROSTERS_MAX, usize::MAX),
            removals: Mutex::new(growing_cache(removals)),
        }
    }

    /// What a client is to a group, and the roster that says so. That is less fresh than was asked for only if the group is, too.
    pub(crate) async fn standing(
        &self,
        group_id: &GroupId,
        client: &ClientId,
        freshness: Freshness,
    ) -> Result<(Standing, Roster), GatewayError> {
        match self.fresh(group_id, freshness).filter(|roster| roster.members.contains(client)) {
            Some(roster) => Ok((Standing::Member, roster)),
            // On the heap: it is rare, and every submission would take as much room.
            None => Box::pin(self.look_up(group_id, client, freshness)).await,
        }
    }

    /// Reads the roster of a group that is not cached, and in the same call what the validation of a commit will need.
    pub(crate) async fn prefetch<'a>(
        &'a self,
        group_id: &'a GroupId,
    ) -> Result<Option<Prefetched<'a>>, GatewayError> {
        let reading = self.reading.slot(group_id);
        self.reading.account(group_id, 0);
        // Of several commits that race for an epoch, only the first reads.
        let _alone = reading.lock().await;
        if self.is_cached(group_id) {
            return Ok(None);
        }
        metrics::roster_read("shown");
        let Some((head, roster, prefetched)) = self.cluster.reader.prefetch(group_id).await? else {
            return Ok(None);
        };
        self.keep(group_id, replicated(&head, roster, None)?);
        Ok(Some(prefetched))
    }

    pub(crate) fn is_cached(&self, group_id: &GroupId) -> bool {
        self.cached.lock().rosters.contains(group_id)
    }

    /// Whether a client is known as a former member that may read the entry after `seq`.
    pub(crate) fn formerly_read(&self, group_id: &GroupId, client: &ClientId, seq: u64) -> bool {
        let is_member = self.cached(group_id).is_some_and(|roster| roster.members.contains(client));
        let key = (group_id.clone(), client.clone());
        !is_member && self.removals.lock().get(&key).is_some_and(|tenure| tenure.covers_next(seq))
    }

    /// The cached roster if it is fresh enough, or else the newest.
    pub(crate) async fn roster(
        &self,
        group_id: &GroupId,
        freshness: Freshness,
    ) -> Result<Roster, GatewayError> {
        match self.fresh(group_id, freshness) {
            Some(roster) => Ok(roster),
            None => self.newest(group_id).await,
        }
    }

    /// The roster as one node knows it now.
    pub(crate) async fn newest(&self, group_id: &GroupId) -> Result<Roster, GatewayError> {
        Ok(self.read(group_id, None, false).await?.0)
    }

    /// The roster with everything that was accepted before the call.
    pub(crate) async fn confirmed(&self, group_id: &GroupId) -> Result<Roster, GatewayError> {
        Ok(self.read(group_id, None, true).await?.0)
    }

    /// The cluster has accepted a commit that was made on `before`, and with it this change.
    pub(crate) fn committed(
        &self,
        group_id: &GroupId,
        before: Roster,
        Delta { roster: change, change: leaves, .. }: Delta,
        accepted: &Accepted,
    ) {
        // Whether the cluster has begun to keep the roster is learnt by reading it.
        let has_stamps = leaves.has_stamps && !leaves.is_empty();
        let Some(changed_seq) = before.changed_seq.filter(|_| before.keeps_stamps || !has_stamps) else {
            return self.forget(group_id);
        };
        let mut roster = Roster {
            version: Version { epoch: accepted.epoch, ..before.version },
            seq: accepted.seq,
            doors: Doors { group_info_is_secret: change.removed.is_empty(), ..before.doors },
            changed_seq: Some(changed_seq),
            ..before
        };
        if roster.handshakes == Handshakes::Undecided {
            roster.handshakes = change.handshakes;
        }
        if roster.handshakes == Handshakes::Opaque {
            roster.stamps = Arc::default();
        }
        if has_stamps {
            Arc::make_mut(&mut roster.stamps).apply(&leaves);
            roster.changed_seq = Some(accepted.seq);
        }
        if leaves.sets_roles {
            roster.held_bans = Arc::default();
        }
        if !change.added.is_empty() || !change.removed.is_empty() {
            let stay = roster.members.difference(&change.removed).cloned();
            roster.members = Arc::new(stay.chain(change.added).collect());
            roster.changed_seq = Some(accepted.seq);
        }
        self.keep(group_id, roster);
    }

    /// The cached roster is known to be old.
    pub(crate) fn forget(&self, group_id: &GroupId) {
        let mut cached = self.cached.lock();
        if let Some(old) = cached.rosters.pop(group_id) {
            cached.bytes -= old.bytes();
        }
    }

    fn cached(&self, group_id: &GroupId) -> Option<Roster> {
        self.cached.lock().rosters.get(group_id).cloned()
    }

    /// The roster that has come with a later commit, if it has the same members. It is what a read would return.
    fn advanced(&self, group_id: &GroupId, cached: &Roster) -> Option<Roster> {
        let changed_seq = cached.changed_seq.filter(|seq| *seq > 0)?;
        let sent = self.fanout.roster(group_id)?;
        let version = Version { void_seq: sent.void_seq, epoch: sent.epoch };
        if sent.changed_seq != changed_seq || version <= cached.version {
            return None;
        }
        let head = Head { kind: cached.kind.into(), ..Head::default() };
        let roster = replicated(&head, sent, Some((changed_seq, cached))).ok()?;
        self.keep(group_id, roster.clone());
        Some(roster)
    }

    fn fresh(&self, group_id: &GroupId, freshness: Freshness) -> Option<Roster> {
        let roster = self.cached(group_id)?;
        let roster = self.advanced(group_id, &roster).unwrap_or(roster);
        let followed = || {
            let (epoch, void_seq, last) = self.fanout.live_position(group_id)?;
            (roster.version >= Version { void_seq, epoch }).then_some(last)
        };
        match freshness {
            // Not by the order of versions: a client need not name a void that lies far back.
            Freshness::Version(Version { void_seq, epoch }) => {
                (roster.version.void_seq >= void_seq && roster.version.epoch >= epoch).then_some(roster)
            }
            Freshness::Entry(seq) if roster.seq >= seq => Some(roster),
            Freshness::Entry(seq) => followed().filter(|last| *last >= seq).map(|_| Roster { seq, ..roster }),
            Freshness::Current => followed().map(|_| roster),
            Freshness::Epoch(epoch) => {
                let feed = self.fanout.peek_position(group_id);
                let is_behind =
                    feed.is_some_and(|(epoch, void_seq, _)| roster.version < Version { void_seq, epoch });
                (roster.version.epoch >= epoch && !is_behind).then_some(roster)
            }
        }
    }

    async fn look_up(
        &self,
        group_id: &GroupId,
        client: &ClientId,
        freshness: Freshness,
    ) -> Result<(Standing, Roster), GatewayError> {
        if let Freshness::Current = freshness {
            // From now on it is told when the group goes on. One that cannot be followed is read every time.
            let _ = self.fanout.feed(group_id).await;
        }
        if self.fanout.live_position(group_id).is_some() || !matches!(freshness, Freshness::Current) {
            if self.fresh(group_id, freshness).is_some() {
                // The client may have been added since. Without the lock, behind which members would wait for strangers.
                self.refresh(group_id).await?;
            } else {
                let reading = self.reading.slot(group_id);
                self.reading.account(group_id, 0);
                let _alone = reading.lock().await;
                if self.fresh(group_id, freshness).is_none() {
                    tokio::join!(self.refresh(group_id), self.read_ahead(group_id, freshness)).0?;
                }
            }
            if let Some(roster) =
                self.fresh(group_id, freshness).filter(|roster| roster.members.contains(client))
            {
                return Ok((Standing::Member, roster));
            }
        }
        metrics::roster_read("confirmed");
        let (roster, standing) = self.read(group_id, Some(client), true).await?;
        let standing = match standing {
            _ if roster.members.contains(client) => Standing::Member,
            pb::Standing { until: 0, has_joined: false, person_has_joined: false, .. } => Standing::Stranger,
            pb::Standing { since, until, .. } => {
                self.removals.lock().put((group_id.clone(), client.clone()), Tenure { since, until });
                Standing::Former(Tenure { since, until })
            }
        };
        Ok((standing, roster))
    }

    /// A roster is stale after a commit through another gateway, and so is the validator's state. For a group in another region, both are
    /// read at once: otherwise the next commit here would wait for two more round trips.
    async fn read_ahead(&self, group_id: &GroupId, freshness: Freshness) {
        if !self.cluster.is_remote(group_id).await {
            return;
        }
        let is_behind = |seq, epoch| match freshness {
            Freshness::Version(version) => epoch < version.epoch,
            Freshness::Entry(last) => seq < last,
            Freshness::Epoch(wanted) => epoch < wanted,
            Freshness::Current => false,
        };
        self.validator.read_ahead(group_id, is_behind).await;
    }

    /// Reads what one node knows, which is also answered without a quorum.
    async fn refresh(&self, group_id: &GroupId) -> Result<(), GatewayError> {
        metrics::roster_read("shown");
        self.read(group_id, None, false).await.map(drop)
    }

    async fn read(
        &self,
        group_id: &GroupId,
        client: Option<&ClientId>,
        linearizable: bool,
    ) -> Result<(Roster, pb::Standing), GatewayError> {
        let cached = self.cached(group_id);
        let known = cached.as_ref().and_then(|roster| Some((roster.changed_seq?, roster)));
        let query = pb::RosterQuery {
            with_members: true,
            known_changed_seq: known.map_or(0, |(seq, _)| seq),
            client_id: client.map(ClientId::to_bytes).unwrap_or_default(),
        };
        let answer = self.cluster.reader.roster(group_id, query, linearizable).await?;
        let head = answer.head.ok_or(GatewayError::Protocol("a head is missing"))?;
        let roster = match answer.roster {
            Some(roster) => replicated(&head, roster, known)?,
            None => self.derive(group_id, &head, cached, linearizable).await?,
        };
        self.keep(group_id, roster.clone());
        Ok((roster, answer.standing.unwrap_or_default()))
    }

    async fn derive(
        &self,
        group_id: &GroupId,
        head: &Head,
        cached: Option<Roster>,
        linearizable: bool,
    ) -> Result<Roster, GatewayError> {
        let cached = cached.filter(|roster| roster.changed_seq.is_none());
        if let Some(roster) = cached.as_ref().filter(|roster| roster.version == head.into()) {
            return Ok(Roster { seq: roster.seq.max(head.seq), ..roster.clone() });
        }
        let before = cached.as_ref().map(|roster| (roster.seq, &*roster.members));
        let shown = self.validator.members(group_id, linearizable, before).await?;
        let commits = self.validator.last_commits(group_id, shown.seq, linearizable).await?;
        let handshakes = match commits.is_public {
            None => Handshakes::Undecided,
            Some(true) if shown.is_from_tree => Handshakes::Verified,
            Some(_) => Handshakes::Opaque,
        };
        Ok(Roster {
            kind: head.kind(),
            version: Version { void_seq: head.void_seq, epoch: shown.epoch },
            seq: shown.seq,
            members: Arc::new(shown.members),
            handshakes,
            doors: Doors { group_info_is_secret: !commits.may_have_removed, ..Doors::default() },
            changed_seq: None,
            keeps_stamps: false,
            stamps: Arc::default(),
            held_bans: Arc::default(),
        })
    }

    fn keep(&self, group_id: &GroupId, roster: Roster) {
        let mut cached = self.cached.lock();
        // Of two that were read side by side the newer stays.
        if cached
            .rosters
            .peek(group_id)
            .is_some_and(|old| (old.version, old.seq) > (roster.version, roster.seq))
        {
            return;
        }
        cached.bytes += roster.bytes();
        if let Some((_, old)) = cached.rosters.push(group_id.clone(), roster) {
            cached.bytes -= old.bytes();
        }
        while cached.bytes > ROSTERS_BYTES_MAX {
            let Some((_, oldest)) = cached.rosters.pop_lru() else { break };
            cached.bytes -= oldest.bytes();
        }
        metrics::rosters(cached.rosters.len());
    }
}

/// The cluster's roster. Its members are left out if they are the `known` ones.
fn replicated(
    head: &Head,
    roster: pb::Roster,
    known: Option<(u64, &Roster)>,
) -> Result<Roster, GatewayError> {
    let (members, stamps, held_bans) = match known {
        Some((changed_seq, known)) if changed_seq == roster.changed_seq && changed_seq > 0 => {
            (Arc::clone(&known.members), Arc::clone(&known.stamps), Arc::clone(&known.held_bans))
        }
        _ => {
            // Copies, so that the answer is not kept.
            let id = |id: &Bytes| {
                convert::client_id("members", Bytes::copy_from_slice(id)).map_err(GatewayError::bad_wire)
            };
            // Nobody keeps them up to date behind private handshakes.
            let stamps = if roster.handshakes() == pb::Handshakes::Opaque { &[][..] } else { &roster.stamps };
            (
                Arc::new(
                    roster.members.iter().map(|member| id(&member.client_id)).collect::<Result<_, _>>()?,
                ),
                Arc::new(convert::stamps_in(stamps).map_err(GatewayError::bad_wire)?),
                Arc::new(roster.held_bans.iter().map(id).collect::<Result<_, _>>()?),
            )
        }
    };
    Ok(Roster {
        kind: head.kind(),
        version: Version { void_seq: roster.void_seq, epoch: roster.epoch },
        seq: roster.seq.max(head.seq),
        members,
        handshakes: roster.handshakes().into(),
        doors: Doors {
            group_info_is_secret: !roster.follows_removal,
            takes_join_requests: roster.join_requests > 0,
            was_member: false,
        },
        changed_seq: Some(roster.changed_seq),
        keeps_stamps: roster.keeps_stamps,
        stamps,
        held_bans,
    })
}
