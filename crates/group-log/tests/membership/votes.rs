//! Every sequence of reports about a commit: a person has one vote, with however many devices.

use std::{collections::BTreeSet, convert::Infallible};

use bytes::Bytes;
use group_log::{
    ClientId, Commit, CommitRef, Content, Create, EntryId, GroupId, GroupKind, Head, MemoryLog, Policy,
    Record, Submission, View,
    void::{self, Answer, Effect, Reopened, Report, Reports, VoidView},
};

use crate::world::{device, id};

const COMMIT_SEQ: u64 = 2;

struct Log {
    log: MemoryLog,
    reports: Option<Reports>,
    counts_people: bool,
}

impl View for Log {
    type Error = Infallible;

    fn head(&self) -> Result<Option<Head>, Infallible> {
        self.log.head()
    }

    fn commit_ending(&self, epoch: u64) -> Result<Option<CommitRef>, Infallible> {
        self.log.commit_ending(epoch)
    }

    fn recent(&self, id: &EntryId) -> Result<Option<u64>, Infallible> {
        self.log.recent(id)
    }

    fn turn_holder(&self, index: u32) -> Result<Option<ClientId>, Infallible> {
        self.log.turn_holder(index)
    }

    fn record(&self, seq: u64) -> Result<Option<Record>, Infallible> {
        self.log.record(seq)
    }
}

impl VoidView for Log {
    fn reports(&self, _: u64) -> Result<Option<Reports>, Infallible> {
        Ok(self.reports.clone())
    }

    fn reopened(&self) -> Result<Option<Reopened>, Infallible> {
        Ok(None)
    }

    fn has_group_info(&self, _: u64) -> Result<bool, Infallible> {
        Ok(true)
    }

    fn welcomed(&self, _: u64) -> Result<Vec<ClientId>, Infallible> {
        Ok(Vec::new())
    }

    fn counts_people(&self) -> Result<bool, Infallible> {
        Ok(self.counts_people)
    }
}

fn submission(author: ClientId, epoch: u64, content: Content) -> Submission {
    Submission { group_id: GroupId::new("g").unwrap(), author, epoch, parent_state_id: None, content }
}

/// `ann` has made a commit, after which `later` has sent a message.
fn log(counts_people: bool, later: Option<ClientId>) -> Log {
    let (mut log, ann, bytes) = (MemoryLog::default(), device("ann", "phone"), Bytes::from_static(b"bytes"));
    let create = Create { kind: GroupKind::Mls, policy: Policy::default(), group_info: bytes.clone() };
    let commit = Commit {
        message: bytes.clone(),
        welcome: Bytes::new(),
        group_info: bytes.clone(),
        recipients: Vec::new(),
    };
    log.apply(&submission(ann.clone(), 0, Content::Create(create)));
    log.apply(&submission(ann, 0, Content::Commit(commit)));
    if let Some(author) = later {
        log.apply(&submission(author, 1, Content::Application { message: bytes }));
    }
    Log { log, reports: None, counts_people }
}

/// Whether these reports, in a group with three other people, void the commit.
fn is_voided(mut log: Log, reporters: &[&ClientId]) -> bool {
    reporters.iter().any(|member| {
        let report = Report { commit: COMMIT_SEQ, member: (*member).clone(), members: 3 };
        let (answer, effect) = void::report(&log, &report).unwrap();
        if let Some(Effect::Reported(reports)) = effect {
            log.reports = Some(reports);
        }
        matches!(answer, Answer::Voided { .. })
    })
}

#[test]
fn a_void_takes_a_majority_of_people_whichever_devices_report() {
    let devices: Vec<ClientId> = ["bob", "cat", "zed"]
        .iter()
        .flat_map(|person| [id(person), device(person, "phone"), device(person, "laptop")])
        .collect();
    let mut is_outvoted_by_devices = false;
    for number in 0..devices.len().pow(3) {
        let reporters = [0, 1, 2].map(|place| &devices[number / devices.len().pow(place) % devices.len()]);
        let people: BTreeSet<ClientId> = reporters.iter().map(|client| client.person()).collect();
        assert_eq!(is_voided(log(true, None), &reporters), people.len() >= 2, "{reporters:?}");
        is_outvoted_by_devices |= people.len() == 1 && is_voided(log(false, None), &reporters);
    }
    assert!(is_outvoted_by_devices, "feature level 7 lets one person void a commit");
}

#[test]
fn another_device_of_the_author_does_not_prove_that_a_commit_can_be_used() {
    let reporters = [&id("bob"), &id("cat")];
    assert!(is_voided(log(true, Some(device("ann", "laptop"))), &reporters));
    assert!(!is_voided(log(true, Some(id("zed"))), &reporters));
}
