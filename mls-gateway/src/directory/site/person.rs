//! What a site knows about one person: the directory's entry, and the changes that it has accepted since. Pure.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use concordat_proto::{
    log::v1::KeyPackage,
    ordering::v1::{
        DeviceKeyPackages, DirectoryEntry, OfflineBlock, OfflineChange, OfflineRegister, OfflineRevoke,
        OfflineUpload, UploadKeyPackages, offline_change::Change,
    },
    relay::v1::{PendingChange, ReportedChanges, SitePerson},
};
use group_log::{
    ClientId,
    account::{self, Account, Conflict, Offline, Presented, block_hash},
    limits::MAX_SITE_LAST_RESORT_BYTES,
};
use prost::Message;

use super::retired::Retirements;
use crate::limits::{PENDING_CHANGES_MAX, RELAY_PEERS_MAX};

/// For each gateway, the time of the last of its changes.
pub(super) type Marks = BTreeMap<Bytes, u64>;

/// What a device, or the site's operator, asks for.
#[derive(Clone, Debug)]
pub(crate) enum Request {
    Register,
    Revoke(ClientId),
    Block { person: ClientId, is_blocked: bool },
    Upload(UploadKeyPackages),
}

/// Why a site does not accept a request.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// Only the cluster can do it.
    NeedsCluster,
    /// Too many changes wait.
    Full,
    Conflict(Conflict),
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Person {
    pub id: ClientId,
    pub entry: Option<DirectoryEntry>,
    /// The index of the directory's log that `entry` includes.
    pub index: u64,
    /// 0 if it is no resident.
    pub resident_until_ms: u64,
    /// By their time and their gateway.
    changes: BTreeMap<(u64, Bytes), (OfflineChange, Offline)>,
    /// What `entry` includes.
    reported: Marks,
    pub retired: Retirements,
    /// The people who were blocked at this site. It has accepted their invitations only before that, and may report those much later.
    pub blocked_here: BTreeSet<ClientId>,
}

/// An account with the pending changes applied.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct View {
    pub account: Account,
    /// By client id.
    pub key_packages: BTreeMap<Bytes, DeviceKeyPackages>,
    /// The blocks that `account` omits.
    hashed_blocks: BTreeSet<u64>,
}

impl Person {
    pub(super) fn new(id: ClientId) -> Self {
        Self {
            id,
            entry: None,
            index: 0,
            resident_until_ms: 0,
            changes: BTreeMap::new(),
            reported: Marks::new(),
            blocked_here: BTreeSet::new(),
            retired: Retirements::default(),
        }
    }

    /// `None` if it is malformed, or beyond the bounds.
    pub(super) fn from_wire(wire: SitePerson) -> Option<Self> {
        // A copy, so that it does not keep the whole message that it came in.
        let wire = SitePerson::decode(&wire.encode_to_vec()[..]).ok()?;
        let read = |pending: PendingChange| {
            let change = pending.change?;
            let offline = Offline::try_from(&change).ok()?;
            Some(((change.at_ms, pending.gateway_id), (change, offline)))
        };
        let mut person = Self {
            id: ClientId::new(wire.person).ok().filter(|id| id.device().is_none())?,
            entry: wire.entry,
            index: wire.index,
            resident_until_ms: wire.resident_until_ms,
            changes: wire.changes.into_iter().map(read).collect::<Option<_>>()?,
            reported: wire.reported.into_iter().map(|mark| (mark.gateway_id, mark.at_ms)).collect(),
            blocked_here: wire
                .blocked_here
                .into_iter()
                .map(|id| ClientId::new(id).ok())
                .collect::<Option<_>>()?,
            retired: Retirements::default(),
        };
        let is_own = |entry: &DirectoryEntry| {
            entry.person == person.id.as_bytes() && Account::decode(&entry.account).is_ok()
        };
        if !person.entry.as_ref().is_none_or(is_own) || !person.is_within_bounds() {
            return None;
        }
        person.retired.extend(wire.retired);
        // An older gateway keeps no such records.
        if !person.changed_devices().is_empty() {
            let mut retired = std::mem::take(&mut person.retired);
            person.replay(|account, offline| retired.note(account, offline));
            person.retired = retired;
        }
        Some(person)
    }

    pub(super) fn to_wire(&self) -> SitePerson {
        let changes = self.changes.iter().map(|((_, gateway), (change, _))| PendingChange {
            gateway_id: gateway.clone(),
            change: Some(change.clone()),
        });
        let reported =
            self.reported.iter().map(|(id, at_ms)| ReportedChanges { gateway_id: id.clone(), at_ms: *at_ms });
        SitePerson {
            person: self.id.to_bytes(),
            entry: self.entry.clone(),
            index: self.index,
            resident_until_ms: self.resident_until_ms,
            changes: changes.collect(),
            reported: reported.collect(),
            retired: self.retired.records(),
            blocked_here: self.blocked_here.iter().map(ClientId::to_bytes).collect(),
        }
    }

    /// Gateways that could not reach each other have each filled their own room.
    fn is_within_bounds(&self) -> bool {
        self.changes.len() <= 4 * PENDING_CHANGES_MAX
            && self.reported.len() <= RELAY_PEERS_MAX + 1
            && self.blocked_here.len() <= account::MAX_BLOCKED
    }

    /// Whether anything is known about its account.
    pub(super) fn is_known(&self) -> bool {
        self.entry.is_some() || !self.changes.is_empty()
    }

    /// The pending changes, oldest first.
    pub(super) fn changes(&self) -> impl ExactSizeIterator<Item = &(OfflineChange, Offline)> {
        self.changes.values()
    }

    /// The marks that cover all pending changes.
    pub(super) fn marks(&self) -> Marks {
        self.changes.keys().map(|(at_ms, gateway)| (gateway.clone(), *at_ms)).collect()
    }

    pub(super) fn has_changes_beyond(&self, marks: &Marks) -> bool {
        self.changes.keys().any(|change| !covers(marks, change))
    }

    /// The devices that pending changes register or revoke.
    pub(super) fn changed_devices(&self) -> BTreeSet<&ClientId> {
        let devices = self.changes().filter_map(|(_, offline)| match &offline.change {
            account::OfflineChange::Register { .. } => offline.by.as_ref().map(|by| &by.client),
            account::OfflineChange::Revoke { client, .. } => Some(client),
            _ => None,
        });
        devices.collect()
    }

    pub(super) fn view(&self) -> View {
        self.replay(|_, _| {})
    }

    /// Calls `before` with each pending change, and the account that it applies to.
    fn replay(&self, mut before: impl FnMut(&Account, &Offline)) -> View {
        let mut view = View::default();
        if let Some(entry) = &self.entry {
            view.account = Account::decode(&entry.account).unwrap_or_default();
            view.key_packages = entry.devices.iter().map(|of| (of.client_id.clone(), of.clone())).collect();
            view.hashed_blocks = entry.hashed_blocks.iter().copied().collect();
        }
        view.account.start_generations();
        for (wire, offline) in self.changes() {
            before(&view.account, offline);
            // The directory is going to skip it, too.
            _ = view.apply(&self.id, wire, offline);
        }
        view
    }

    /// Adds what a request takes to the pending changes. On a refusal the caller keeps the person as it was.
    pub(super) fn accept(
        &mut self,
        (gateway, now_ms): (&Bytes, u64),
        by: Option<&Presented>,
        request: Request,
    ) -> Result<(), Refusal> {
        let view = self.view();
        let key = |key: Option<account::Digest>| key.map(|key| Bytes::copy_from_slice(&key));
        // As at the directory, an unnamed device uploads without registering.
        let registers =
            |by: &&Presented| by.client.device().is_some() || !matches!(request, Request::Upload(_));
        let mut changes = Vec::new();
        if let Some(by) = by.filter(|by| !view.account.is_current(by)).filter(registers) {
            let replaces_key = key(view.account.key_of(&by.client)).unwrap_or_default();
            changes.push(Change::Register(OfflineRegister { replaces_key }));
        }
        match request {
            Request::Register => {}
            Request::Revoke(client) => {
                let own = by.filter(|by| by.client == client).map(|by| by.key);
                match key(own.or(view.account.key_of(&client))) {
                    Some(device_key) => changes
                        .push(Change::Revoke(OfflineRevoke { client_id: client.to_bytes(), device_key })),
                    // The same request again.
                    None if self.changed_devices().contains(&client) => {}
                    // The directory may list it by now, and the caller must not take it for revoked.
                    None => return Err(Refusal::NeedsCluster),
                }
            }
            // The directory lifts only a block whose time the site knows. A hash comes without one, and so does a missing entry.
            Request::Block { person, is_blocked: false }
                if view.hashed_blocks.contains(&block_hash(&self.id, &person))
                    || (self.entry.is_none() && !view.account.blocks(person.as_bytes())) =>
            {
                return Err(Refusal::NeedsCluster);
            }
            Request::Block { person, is_blocked } => {
                let known_block_ms = view.account.block_time(&person);
                changes.push(Change::Block(OfflineBlock {
                    known_block_ms,
                    person: person.to_bytes(),
                    is_blocked,
                }));
                self.blocked_here.extend((is_blocked && !view.blocks(&self.id, &person)).then_some(person));
            }
            Request::Upload(upload) => changes.push(Change::Upload(self.merged_upload(&view, upload)?)),
        }
        changes.into_iter().try_for_each(|change| self.push((gateway, now_ms), by, change))?;
        self.forget_lifted_blocks();
        Ok(())
    }

    fn forget_lifted_blocks(&mut self) {
        if !self.blocked_here.is_empty() {
            let view = self.view();
            self.blocked_here.retain(|other| view.blocks(&self.id, other));
        }
    }

    fn push(
        &mut self,
        (gateway, now_ms): (&Bytes, u64),
        by: Option<&Presented>,
        change: Change,
    ) -> Result<(), Refusal> {
        let room = PENDING_CHANGES_MAX
            + if matches!(change, Change::Revoke(_)) { account::MAX_DEVICES + 1 } else { 0 };
        let last_ms = self.changes.keys().map(|(at_ms, _)| at_ms).chain(self.reported.values()).max();
        let mut view = self.view();
        let wire = OfflineChange {
            at_ms: now_ms.max(last_ms.map_or(0, |last| last.saturating_add(1))),
            incarnation: view.account.incarnation(),
            client_id: by.map(|by| by.client.to_bytes()).unwrap_or_default(),
            device_key: by.map(|by| Bytes::copy_from_slice(&by.key)).unwrap_or_default(),
            signed_in_at: by.map_or(0, |by| by.signed_in_at),
            change: Some(change),
        };
        let offline = Offline::try_from(&wire).map_err(|_| Refusal::NeedsCluster)?;
        self.retired.note(&view.account, &offline);
        view.apply(&self.id, &wire, &offline).map_err(Refusal::Conflict)?;
        self.changes.insert((wire.at_ms, gateway.clone()), (wire, offline));
        self.compact();
        if self.changes.len() > room { Err(Refusal::Full) } else { Ok(()) }
    }

    /// What a device has after an upload. That takes the place of its earlier uploads.
    fn merged_upload(&self, view: &View, upload: UploadKeyPackages) -> Result<OfflineUpload, Refusal> {
        let before =
            view.key_packages.get(&upload.client_id).filter(|_| !upload.replace).cloned().unwrap_or_default();
        let (new, one_time): (Vec<_>, Vec<_>) =
            upload.key_packages.into_iter().partition(|of| of.last_resort);
        let suite = |of: &KeyPackage| {
            group_log::key_package::KeyPackage::read(&of.key_package)
                .ok()
                .map(|read| (read.version, read.cipher_suite))
        };
        let mut last_resorts = before.last_resorts;
        for package in new {
            last_resorts.retain(|old| suite(old) != suite(&package));
            last_resorts
                .push(KeyPackage { key_package: Bytes::copy_from_slice(&package.key_package), ..package });
        }
        if last_resorts.iter().map(Message::encoded_len).sum::<usize>() > MAX_SITE_LAST_RESORT_BYTES {
            return Err(Refusal::NeedsCluster);
        }
        let has_replaced = |(wire, _): &(OfflineChange, Offline)| {
            wire.client_id == upload.client_id
                && matches!(&wire.change, Some(Change::Upload(earlier)) if earlier.replace)
        };
        Ok(OfflineUpload {
            last_resorts,
            replace: upload.replace || self.changes().any(has_replaced),
            one_time_left: before.one_time_left.saturating_add(one_time.len() as u32),
        })
    }

    /// `entry` includes the changes up to these marks.
    pub(super) fn mark_reported(&mut self, marks: &Marks) {
        for (gateway, at_ms) in marks {
            let known = self.reported.entry(gateway.clone()).or_default();
            *known = (*known).max(*at_ms);
        }
        while self.reported.len() > RELAY_PEERS_MAX + 1
            && let Some((oldest, _)) = self.reported.iter().min_by_key(|(_, at_ms)| **at_ms)
        {
            self.reported.remove(&oldest.clone());
        }
        self.changes.retain(|change, _| !covers(&self.reported, change));
    }

    /// Keeps only the last upload of each device.
    fn compact(&mut self) {
        let is_upload = |wire: &OfflineChange| matches!(wire.change, Some(Change::Upload(_)));
        let uploads = self.changes.iter().filter(|(_, (wire, _))| is_upload(wire));
        let last: BTreeMap<_, _> =
            uploads.map(|(id, (wire, _))| (wire.client_id.clone(), id.clone())).collect();
        self.changes.retain(|id, (wire, _)| !is_upload(wire) || last.get(&wire.client_id) == Some(id));
    }

    /// Both together, in whichever order and however often. `None` if that is beyond the bounds.
    pub(super) fn merged(mut self, mut other: Self) -> Option<Self> {
        if other.index > self.index || (other.index == self.index && self.entry.is_none()) {
            (self.entry, self.index) = (other.entry, other.index);
        }
        self.resident_until_ms = self.resident_until_ms.max(other.resident_until_ms);
        self.changes.append(&mut other.changes);
        self.retired.extend(other.retired.records());
        // The newer entry includes whatever the older one does.
        self.mark_reported(&other.reported);
        self.compact();
        self.blocked_here.append(&mut other.blocked_here);
        self.forget_lifted_blocks();
        self.is_within_bounds().then_some(self)
    }
}

fn covers(marks: &Marks, (at_ms, gateway): &(u64, Bytes)) -> bool {
    marks.get(gateway).is_some_and(|mark| at_ms <= mark)
}

impl View {
    fn apply(&mut self, person: &ClientId, wire: &OfflineChange, offline: &Offline) -> Result<(), Conflict> {
        for retired in self.account.apply_offline(person, offline, offline.at_ms / 1000)? {
            self.key_packages.remove(retired.as_bytes());
        }
        if let Some(Change::Upload(OfflineUpload { last_resorts, one_time_left, .. })) = wire.change.clone() {
            let client_id = wire.client_id.clone();
            self.key_packages
                .insert(client_id.clone(), DeviceKeyPackages { client_id, last_resorts, one_time_left });
        }
        Ok(())
    }

    /// Whether `owner`, whose account this is, has blocked the owner of the client `other`.
    pub(crate) fn blocks(&self, owner: &ClientId, other: &ClientId) -> bool {
        self.account.blocks(other.as_bytes())
            || (!self.hashed_blocks.is_empty() && self.hashed_blocks.contains(&block_hash(owner, other)))
    }

    /// The KeyPackages of last resort of a device, the newest last.
    pub(crate) fn last_resorts(&self, client: &ClientId) -> &[KeyPackage] {
        self.key_packages.get(client.as_bytes()).map_or(&[], |of| &of.last_resorts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Bytes = Bytes::from_static(b"a");
    const B: Bytes = Bytes::from_static(b"b");

    fn id(name: &str) -> ClientId {
        ClientId::new(name.as_bytes().to_vec()).unwrap()
    }

    fn device(name: &str) -> Presented {
        Presented::new(id(&format!("ann;device={name}")), b"secret", u64::MAX)
    }

    fn upload(device: &Presented, byte: u8, last_resort: bool) -> Request {
        let package =
            KeyPackage { key_package_ref: vec![byte].into(), key_package: vec![byte].into(), last_resort };
        Request::Upload(UploadKeyPackages {
            client_id: device.client.to_bytes(),
            key_packages: vec![package],
            replace: false,
        })
    }

    fn block(name: &str, is_blocked: bool) -> Request {
        Request::Block { person: id(name), is_blocked }
    }

    #[test]
    fn no_one_time_key_package_is_kept_and_renewals_take_no_room() {
        let (mut ann, phone) = (Person::new(id("ann")), device("phone"));
        ann.accept((&A, 1), Some(&phone), upload(&phone, 0, false)).unwrap();
        for round in 0..2 * PENDING_CHANGES_MAX {
            ann.accept((&A, 1), Some(&phone), upload(&phone, round as u8 | 1, true)).unwrap();
        }
        assert_eq!(ann.changes().len(), 2, "the registration and the last upload");
        let kept = &ann.view().key_packages[phone.client.as_bytes()];
        assert_eq!(
            (kept.one_time_left, kept.last_resorts.len(), kept.last_resorts[0].last_resort),
            (1, 1, true)
        );
        assert_eq!(Person::from_wire(ann.to_wire()), Some(ann));
    }

    #[test]
    fn a_full_list_of_changes_still_takes_a_revocation() {
        let (mut ann, phone, laptop) = (Person::new(id("ann")), device("phone"), device("laptop"));
        ann.accept((&A, 1), Some(&laptop), Request::Register).unwrap();
        while ann.changes().len() < PENDING_CHANGES_MAX {
            ann.accept((&A, 1), Some(&phone), block("zed", true)).unwrap();
        }
        assert_eq!(ann.clone().accept((&A, 1), Some(&phone), block("zed", false)), Err(Refusal::Full));
        ann.accept((&A, 1), Some(&laptop), Request::Revoke(phone.client.clone())).unwrap();
        assert!(!ann.view().account.lists(&phone.client));
        assert_eq!(
            ann.accept((&A, 1), None, Request::Revoke(device("unknown").client)),
            Err(Refusal::NeedsCluster)
        );
    }

    #[test]
    fn a_retirement_is_kept_after_its_report_and_covers_one_generation() {
        let (mut ann, phone, pad) = (Person::new(id("ann")), device("phone"), device("pad"));
        let next_pad = Presented::new(pad.client.clone(), b"another secret", u64::MAX);
        ann.accept((&A, 1), Some(&pad), Request::Register).unwrap();
        ann.accept((&A, 1), Some(&next_pad), Request::Revoke(pad.client.clone())).unwrap();
        let verdicts = |ann: &Person| [0, 1, 2].map(|of| ann.retired.is_voluntary(&pad.client, Some(of)));
        let of_older_gateway = SitePerson { retired: Vec::new(), ..ann.to_wire() };
        assert_eq!(Person::from_wire(of_older_gateway).as_ref(), Some(&ann));

        let mut revoked = ann.clone();
        revoked.accept((&A, 1), Some(&phone), Request::Register).unwrap();
        revoked.accept((&A, 1), None, Request::Revoke(phone.client.clone())).unwrap();
        assert_eq!(revoked.retired.is_voluntary(&phone.client, Some(2)), Some(false));

        ann.mark_reported(&ann.marks());
        let mut restarted = Person::from_wire(ann.to_wire()).unwrap();
        assert_eq!(verdicts(&restarted), [Some(true), Some(true), None]);
        restarted.retired.mark_preceded(&[Bytes::copy_from_slice(&pad.key)]);
        assert_eq!(verdicts(&ann.merged(restarted).unwrap()), [None, Some(true), None]);
    }

    #[test]
    fn only_the_cluster_lifts_a_block_that_is_unknown_or_known_as_a_hash() {
        let (mut ann, phone) = (Person::new(id("ann")), device("phone"));
        let without_entry = ann.accept((&A, 1), Some(&phone), block("zed", false));
        assert_eq!(without_entry, Err(Refusal::NeedsCluster));
        let hashed_blocks = vec![block_hash(&ann.id, &id("zed"))];
        ann.entry = Some(DirectoryEntry { person: "ann".into(), hashed_blocks, ..Default::default() });
        let mut ask = |request| ann.accept((&A, 1), Some(&phone), request);
        assert_eq!(ask(block("zed", false)), Err(Refusal::NeedsCluster));
        // Repeating the block does not tell the site when the first one was made.
        assert_eq!(ask(block("zed", true)), Ok(()));
        assert_eq!(ask(block("zed", false)), Err(Refusal::NeedsCluster));
        assert_eq!([ask(block("eve", true)), ask(block("eve", false))], [Ok(()), Ok(())]);
    }

    #[test]
    fn two_gateways_end_with_the_same_changes_and_a_reported_one_does_not_come_back() {
        let (mut a, mut b, phone) = (Person::new(id("ann")), Person::new(id("ann")), device("phone"));
        a.accept((&A, 10), Some(&phone), block("zed", true)).unwrap();
        b.accept((&B, 5), Some(&device("laptop")), Request::Register).unwrap();
        let both = a.clone().merged(b.clone()).unwrap();
        assert_eq!(b.merged(a).as_ref(), Some(&both));
        assert_eq!((both.view().account.devices().len(), both.view().account.blocks(b"zed")), (2, true));

        let mut reported = both.clone();
        let account = both.view().account.encode().into();
        (reported.entry, reported.index) =
            (Some(DirectoryEntry { person: "ann".into(), account, ..Default::default() }), 7);
        reported.mark_reported(&both.marks());
        // With a clock that has gone back.
        reported.accept((&A, 1), Some(&phone), block("zed", false)).unwrap();
        for merged in [reported.clone().merged(both.clone()), both.merged(reported)].map(Option::unwrap) {
            assert_eq!((merged.changes().len(), merged.view().account.blocks(b"zed")), (1, false));
        }
    }
}
