//! The roster against a model that keeps the members after every entry.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
};

use group_log::{
    ClientId,
    limits::{MAX_ROSTER_MEMBERS, MAX_VOIDED_ENTRIES},
    roster::{
        Denied, EpochStart, Handshakes, Removal, Roster, RosterChange, RosterView, Sender, Tenure, Update,
    },
};

/// Bit n stands for client n.
fn clients(bits: u8) -> BTreeSet<ClientId> {
    (0..8).filter(|n| bits >> n & 1 == 1).map(|n| ClientId::new(vec![n]).unwrap()).collect()
}

#[derive(Clone, Default)]
struct Group {
    roster: Roster,
    tenures: BTreeMap<ClientId, Tenure>,
    seq: u64,
    void_seq: u64,
    /// The model: for each epoch in force, the entry that began it and its members.
    epochs: Vec<(u64, u8)>,
}

impl RosterView for Group {
    type Error = Infallible;

    fn tenure(&self, client: &ClientId) -> Result<Tenure, Infallible> {
        Ok(self.tenures.get(client).cloned().unwrap_or_default())
    }

    fn members(&self) -> Result<BTreeSet<ClientId>, Infallible> {
        Ok(self
            .tenures
            .iter()
            .filter(|(_, tenure)| tenure.is_member())
            .map(|(client, _)| client.clone())
            .collect())
    }
}

impl Group {
    fn epoch(&self) -> u64 {
        self.epochs.len() as u64 - 1
    }

    fn store(&mut self, update: Option<Update>) {
        let Some(Update { roster, tenures }) = update else { return };
        self.roster = Roster::decode(&roster.encode()).unwrap();
        assert_eq!(self.roster, roster);
        self.tenures.extend(
            tenures.into_iter().map(|(client, tenure)| (client, Tenure::decode(&tenure.encode()).unwrap())),
        );
    }

    /// A commit that leads to these members. A gateway that is older than rosters does not say so.
    fn commit(&mut self, after: u8, is_told: bool) {
        let before = self.epochs.last().map_or(0, |(_, members)| *members);
        let is_current = !self.epochs.is_empty() && self.roster.describes(self.epoch());
        self.seq += 1;
        self.epochs.push((self.seq, after));
        let change = RosterChange {
            start: (!is_current).then(|| clients(before)),
            added: clients(after & !before),
            removed: clients(before & !after),
            handshakes: Handshakes::Verified,
        };
        if is_told {
            let at = EpochStart { seq: self.seq, epoch: self.epoch(), void_seq: self.void_seq };
            let Ok(update) = self.roster.commit(self, &change, at);
            self.store(Some(update.unwrap().unwrap()));
        }
    }

    /// Voids the commit that began `epoch`.
    fn void(&mut self, epoch: usize) {
        let commit = self.epochs[epoch].0;
        self.epochs.truncate(epoch);
        self.seq += 1;
        self.void_seq = self.seq;
        let at = EpochStart { seq: self.seq, epoch: self.epoch(), void_seq: self.seq };
        let Ok(update) = self.roster.void(self, commit, &clients(0b11), at);
        self.store(update);
    }

    fn explore(&self, depth: usize, all_told: bool) {
        let Ok(members) = self.members();
        assert_eq!(self.roster.members as usize, members.len());
        let (now, epoch) = (self.epochs.last().unwrap().1, self.epoch());
        if self.roster.describes(epoch) {
            assert_eq!(members, clients(now), "{:?}", self.epochs);
        }
        if all_told {
            assert!(self.roster.describes(epoch));
            for (bit, client) in [1, 2].into_iter().zip(clients(0b11)) {
                let changes = self.epochs.windows(2).filter(|pair| (pair[0].1 ^ pair[1].1) & bit != 0);
                let last = changes.map(|pair| pair[1].0).next_back().or((now & bit != 0).then_some(1));
                let Ok(tenure) = self.tenure(&client);
                assert_eq!(tenure.until().or(tenure.since()), last, "{:?}", self.epochs);
            }
            if let [.., (_, before), _] = self.epochs[..]
                && before & !now != 0
            {
                assert_eq!(
                    self.roster.removal.map(|removal| removal.epoch),
                    Some(epoch),
                    "{:?}",
                    self.epochs
                );
            }
        }
        let Some(depth) = depth.checked_sub(1) else { return };
        for (after, is_told) in (0..4).flat_map(|after| [(after, true), (after, false)]) {
            let mut next = self.clone();
            next.commit(after, is_told);
            next.explore(depth, all_told && is_told);
        }
        for epoch in 1..self.epochs.len() {
            let mut next = self.clone();
            next.void(epoch);
            next.explore(depth, all_told);
        }
    }
}

fn created() -> Group {
    let mut group = Group::default();
    group.commit(0b01, true);
    group
}

#[test]
fn after_every_sequence_of_five_commits_and_voids_the_roster_is_true_or_decides_nothing() {
    created().explore(5, true);
}

#[test]
fn a_tenure_keeps_no_more_than_a_void_can_bring_back() {
    let mut group = created();
    for n in 0..4 * MAX_VOIDED_ENTRIES {
        group.commit(if n % 2 == 0 { 0b11 } else { 0b01 }, true);
    }
    assert!(group.tenures.values().all(|tenure| tenure.encode().len() < 3 * MAX_VOIDED_ENTRIES as usize));
    group.void(group.epochs.len() - 1 - MAX_VOIDED_ENTRIES as usize);
    group.explore(0, true);
}

#[test]
fn who_is_no_member_writes_only_what_is_counted_and_each_epoch_counts_anew() {
    let mut group = created();
    let stranger = Tenure::default();
    assert_eq!(group.roster.admit(Sender::Member, &stranger), Err(Denied::NotAMember));
    assert_eq!(
        group.roster.admit(Sender::NewMemberProposal, &stranger),
        Err(Denied::JoinRequests { limit: 0 })
    );
    group.roster = group.roster.allowing_join_requests(u32::MAX);
    for _ in 0..2 {
        for (sender, most) in [(Sender::NewMemberProposal, 32), (Sender::External, 1024)] {
            let admitted =
                std::iter::successors(Some(group.roster), |roster| roster.admit(sender, &stranger).ok());
            let (count, full) = admitted.enumerate().last().unwrap();
            assert_eq!(count, most);
            group.roster = full;
        }
        group.commit(0b01, true);
    }
}

#[test]
fn a_roster_is_bounded() {
    let group = created();
    let added = (0..MAX_ROSTER_MEMBERS).map(|n| ClientId::new(n.to_be_bytes().to_vec()).unwrap()).collect();
    let at = EpochStart { seq: 2, epoch: 1, void_seq: 0 };
    assert_eq!(
        group.roster.commit(&group, &RosterChange { added, ..RosterChange::default() }, at),
        Ok(Err(Denied::Full))
    );
}

#[test]
fn what_feature_level_5_stored_is_read() {
    let roster = Roster {
        epoch: Some(3),
        void_seq: 5,
        seq: 9,
        started_seq: 1,
        changed_seq: 7,
        members: 2,
        handshakes: Handshakes::Verified,
        handshakes_seq: 2,
        removal: Some(Removal { seq: 7, epoch: 2 }),
        join_requests_allowed: 8,
        join_requests: 6,
        external_proposals: 0,
    };
    assert_eq!(Roster::decode(&[1, 4, 5, 9, 1, 7, 2, 1, 2, 7, 2, 8, 6, 0]), Ok(roster));
    assert_eq!(Tenure::decode(&[1, 2, 2, 7]).unwrap().until(), Some(7));
}
