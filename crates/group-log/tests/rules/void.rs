//! Every sequence of submissions and reports up to a depth: a log that went back decides like one in which it never happened.

use group_log::{
    ChainVerifier, ClientId, Content, Decision, GroupKind, Head, MemoryLog, Offer, Policy, Refusal,
    Submission, apply,
    limits::{MAX_REPORTERS, MAX_VOIDED_ENTRIES},
    void::{Answer, Objection, Reopened, Report, Reports, Voided, needed},
};

use crate::support::{application, client, commit, commit_adding, create, create_as, submission};

const MEMBERS: [&str; 3] = ["ann", "bob", "cyn"];

/// An entry, and the head after it.
#[derive(Clone)]
struct Item {
    /// Nothing for one that voids a commit.
    submission: Option<Submission>,
    head: Head,
}

impl Item {
    fn commit(&self) -> Option<&Submission> {
        self.submission.as_ref().filter(|submission| is_commit(submission))
    }
}

fn is_commit(submission: &Submission) -> bool {
    matches!(submission.content, Content::Commit(_))
}

#[derive(Clone, Default)]
struct World {
    log: MemoryLog,
    chain: ChainVerifier,
    /// All entries, the first one first.
    items: Vec<Item>,
    /// Those that hold, with their numbers.
    line: Vec<(u64, Submission)>,
    /// Numbers of commits and of the entries that voided them.
    voids: Vec<(u64, u64)>,
    /// Who has reported what.
    reports: Vec<(u64, &'static str)>,
}

impl World {
    fn begun(first: Submission) -> Self {
        let mut world = World::default();
        world.log.apply(&first);
        world.grown(first);
        world
    }

    fn head(&self) -> Head {
        *self.log.current().unwrap()
    }

    fn item(&self, seq: u64) -> &Item {
        &self.items[seq as usize - 1]
    }

    fn after_void(&self) -> u64 {
        self.voids.last().map_or(0, |(_, seq)| *seq)
    }

    fn is_void(&self, seq: u64) -> bool {
        self.voids.iter().any(|(commit, void)| (*commit..*void).contains(&seq))
    }

    /// The same commit was voided before.
    fn was_voided(&self, submission: &Submission) -> bool {
        let same = |item: &Item| item.commit().is_some_and(|old| old.content == submission.content);
        self.items.iter().zip(1..).any(|(item, seq)| same(item) && self.is_void(seq))
    }

    /// Submits, and compares with a log of everything that holds. Says whether the log has grown.
    fn submit(&mut self, submission: &Submission) -> bool {
        let (before, after_void) = (self.log.clone(), self.after_void());
        if after_void > 0 && self.log.apply_after(submission, 0).is_err() {
            assert_eq!(self.log, before, "whoever has not read of the void changes nothing");
            if self.was_voided(submission) {
                // Its author, who has read of it, knows better than to submit it again.
                return false;
            }
        }
        self.log = before;
        let mut plain = MemoryLog::new();
        self.line.iter().for_each(|(_, old)| assert!(matches!(plain.apply(old), Decision::Accepted(_))));
        let expected = plain.apply(submission);
        let before = self.head().seq;
        match (self.log.apply_after(submission, after_void).unwrap(), expected) {
            (Decision::Accepted(got), Decision::Accepted(expected)) => {
                let is_new = self.head().seq > before;
                assert_eq!(is_new, plain.current().unwrap().seq > self.line.len() as u64);
                // One that was accepted meanwhile gets the answer again that it got then.
                assert!(!is_new || (got.epoch, got.state_id) == (expected.epoch, expected.state_id));
            }
            (Decision::Superseded { winner_seq }, Decision::Superseded { .. }) => {
                assert!(!self.is_void(winner_seq));
            }
            (Decision::Refused(got), Decision::Refused(expected)) => assert_eq!(got, expected),
            (got, expected) => panic!("got {got:?}, expected {expected:?} for {submission:?}"),
        }
        let of = |head: &Head| (head.epoch, head.state_id, head.group_info_epoch);
        assert_eq!(of(&self.head()), of(plain.current().unwrap()));
        if self.head().seq > before {
            self.grown(submission.clone());
        }
        self.head().seq > before
    }

    fn grown(&mut self, submission: Submission) {
        let head = self.head();
        self.chain.push(&self.log.entry(head.seq).unwrap()).unwrap();
        assert_eq!(self.chain.position(), Some((head.epoch, head.state_id)));
        self.line.push((head.seq, submission.clone()));
        self.items.push(Item { submission: Some(submission), head });
    }

    /// Whether somebody has written after the commit who had to process it.
    fn in_use(&self, seq: u64) -> bool {
        let epoch = self.item(seq).commit().unwrap().epoch;
        let mut party = vec![self.item(seq).commit().unwrap().author.clone()];
        for item in &self.items[seq as usize - 1..] {
            let Some(later) = item.submission.as_ref() else { continue };
            if later.epoch > epoch && !party.contains(&later.author) {
                return true;
            }
            if let Content::Commit(commit) = &later.content {
                party.extend(commit.recipients.iter().map(|to| to.client_id.clone()));
            }
        }
        false
    }

    /// Reports, and compares with what is promised. Says whether anything has changed.
    fn report(&mut self, member: &'static str, seq: u64) -> bool {
        let before = self.log.clone();
        let answer = self.log.report(&Report { commit: seq, member: client(member), members: 2 });
        let is_commit =
            self.items.get(seq.wrapping_sub(1) as usize).is_some_and(|item| item.commit().is_some());
        if !is_commit {
            assert_eq!(answer, Answer::Refused(Objection::NotACommit { got: seq }));
        } else if self.is_void(seq) {
            assert_eq!(answer, Answer::Voided { seq: self.after_void() });
        } else if self.in_use(seq) {
            assert!(matches!(answer, Answer::Refused(Objection::InUse { .. })), "{answer:?}");
        } else if self.item(seq - 1).head.group_info_epoch < self.item(seq - 1).head.epoch {
            assert_eq!(answer, Answer::Refused(Objection::NoGroupInfo));
        } else {
            let is_new = !self.reports.contains(&(seq, member));
            if is_new {
                self.reports.push((seq, member));
            }
            if self.reports.iter().filter(|(about, _)| *about == seq).count() == 2 {
                assert_eq!(answer, Answer::Voided { seq: before.current().unwrap().seq + 1 });
                self.went_back(seq);
                return true;
            }
            assert_eq!(answer, Answer::Counted { reported: 1, needed: 2 });
            return is_new;
        }
        assert_eq!(self.log, before, "{answer:?} changes nothing");
        false
    }

    fn went_back(&mut self, commit: u64) {
        let (head, back) = (self.head(), self.item(commit - 1).head);
        let of = |head: &Head| (head.epoch, head.state_id, head.group_info_seq, head.group_info_epoch);
        assert_eq!(of(&head), of(&back));
        let voided = self.log.voided(head.seq).unwrap();
        assert_eq!((voided.commit, voided.by.len()), (commit, 2));
        self.chain.push_voided(head.seq, head.chain, head.epoch, head.state_id, voided).unwrap();
        // Messages of the epochs before it hold, whenever they came.
        self.line.retain(|(seq, old)| *seq < commit || (old.epoch <= back.epoch && !is_commit(old)));
        self.items.push(Item { submission: None, head });
        self.voids.push((commit, head.seq));
    }
}

struct Search {
    submissions: Vec<Submission>,
    logs: u64,
    voids: u64,
}

impl Search {
    fn explore(&mut self, world: &World, depth: u32) {
        self.logs += 1;
        self.voids += world.voids.len() as u64;
        for index in 0..self.submissions.len() {
            let mut next = world.clone();
            if next.submit(&self.submissions[index]) && depth > 0 {
                self.explore(&next, depth - 1);
            }
        }
        for (member, seq) in
            MEMBERS.into_iter().flat_map(|member| (0..world.head().seq + 2).map(move |seq| (member, seq)))
        {
            let mut next = world.clone();
            if next.report(member, seq) && depth > 0 {
                self.explore(&next, depth - 1);
            }
        }
    }
}

#[test]
fn every_log_that_went_back_decides_as_if_it_had_never_happened() {
    let policy = Policy { past_epochs: 1, ..Policy::default() };
    let first = submission("g", "ann", 0, create_as(GroupKind::Mls, policy, "info"));
    let submissions = vec![
        submission("g", "ann", 0, commit_adding("a0", &["dan"])),
        submission("g", "bob", 0, commit("b0")),
        submission("g", "ann", 1, commit_adding("a1", &[])),
        submission("g", "bob", 1, commit_adding("b1", &[])),
        submission("g", "ann", 1, application("ann in 1")),
        submission("g", "dan", 1, application("dan in 1")),
        submission("g", "cyn", 1, application("cyn in 1")),
        submission("g", "cyn", 0, application("cyn in 0")),
    ];
    let mut search = Search { submissions, logs: 0, voids: 0 };
    search.explore(&World::begun(first), 5);
    println!("{} logs, {} voids", search.logs, search.voids);
    assert!(search.logs > 3_000 && search.voids > 900);
}

fn log(commits: &[(&str, Content)]) -> MemoryLog {
    let mut log = MemoryLog::new();
    log.apply(&submission("g", "ann", 0, create("info")));
    for ((author, content), epoch) in commits.iter().zip(0..) {
        assert!(matches!(log.apply(&submission("g", author, epoch, content.clone())), Decision::Accepted(_)));
    }
    log
}

fn report(log: &mut MemoryLog, member: &str, commit: u64, members: u32) -> Answer {
    log.report(&Report { commit, member: client(member), members })
}

#[test]
fn one_of_two_is_enough_and_one_of_three_is_a_lone_liar() {
    let mut log_of_two = log(&[("ann", commit_adding("c", &[]))]);
    assert_eq!(report(&mut log_of_two, "bob", 2, 1), Answer::Voided { seq: 3 });
    let mut log = log(&[("ann", commit_adding("c", &[]))]);
    for _ in 0..3 {
        assert_eq!(report(&mut log, "bob", 2, 2), Answer::Counted { reported: 1, needed: 2 });
    }
    assert_eq!(log.current().unwrap().epoch, 1);
    // The largest group that anybody sees counts.
    assert_eq!(report(&mut log, "cyn", 2, 4), Answer::Counted { reported: 2, needed: 3 });
    assert_eq!(report(&mut log, "dan", 2, 1), Answer::Voided { seq: 3 });
    assert_eq!(report(&mut log, "eve", 2, 4), Answer::Voided { seq: 3 });
}

#[test]
fn several_commits_of_one_author_are_voided_together() {
    let commits = ["c0", "c1", "c2"].map(|name| ("ann", commit_adding(name, &[])));
    let mut log = log(&commits);
    assert_eq!(report(&mut log, "bob", 2, 1), Answer::Voided { seq: 5 });
    assert_eq!(log.current().unwrap().epoch, 0);
    // Epochs that were reached before are reached again: their commits name the void, too.
    for epoch in 0..3 {
        let next = submission("g", "bob", epoch, commit_adding("another", &[]));
        assert_eq!(log.apply_after(&next, 0).unwrap_err().seq, 5);
        assert!(matches!(log.apply_after(&next, 5), Ok(Decision::Accepted(_))));
    }
    let later = submission("g", "bob", 3, commit_adding("another", &[]));
    assert!(matches!(log.apply_after(&later, 0), Ok(Decision::Accepted(_))));
    let lost = submission("g", "ann", 0, commit_adding("c0", &[]));
    assert_eq!(log.apply_after(&lost, 0), Ok(Decision::Superseded { winner_seq: 6 }));
}

#[test]
fn what_cannot_be_undone_is_refused() {
    let refused = |log: &mut MemoryLog, commit| match report(log, "bob", commit, 1) {
        Answer::Refused(objection) => objection,
        other => panic!("not refused: {other:?}"),
    };
    assert_eq!(refused(&mut MemoryLog::new(), 2), Objection::GroupNotFound);
    let mut demls = MemoryLog::new();
    demls.apply(&submission("g", "ann", 0, create_as(GroupKind::Demls, Policy::default(), "info")));
    assert_eq!(refused(&mut demls, 2), Objection::WrongKind { got: GroupKind::Demls });
    let mut closed = log(&[("ann", commit_adding("c", &[]))]);
    closed.apply(&submission("g", "ann", 1, Content::Close));
    assert_eq!(refused(&mut closed, 2), Objection::GroupClosed { closed_seq: 3 });
    let mut pruned = log(&[("ann", commit_adding("c0", &[])), ("ann", commit_adding("c1", &[]))]);
    pruned.prune(2);
    assert_eq!(refused(&mut pruned, 3), Objection::NoGroupInfo);
    assert_eq!(refused(&mut pruned, 2), Objection::NoGroupInfo);
    let mut busy = log(&[("ann", commit_adding("c", &[]))]);
    for number in 0..=MAX_VOIDED_ENTRIES {
        busy.apply(&submission("g", "ann", 1, application(&number.to_string())));
    }
    let (limit, got) = (MAX_VOIDED_ENTRIES, MAX_VOIDED_ENTRIES + 1);
    assert_eq!(refused(&mut busy, 2), Objection::TooLate { limit, got });
}

#[test]
fn a_commit_that_ended_the_group_can_be_voided_like_any_other() {
    let mut log = log(&[("ann", commit_adding("c0", &[]))]);
    let last = submission("g", "ann", 1, commit_adding("the last one", &[]));
    let (_, change) = apply(&log, &last, Offer::default()).unwrap();
    log.store(change.unwrap().ending_group(), last.content.clone());
    assert_eq!(log.current().unwrap().closed, Some(3));
    assert!(matches!(log.apply(&last), Decision::Accepted(_)), "the same answer again");
    let late = submission("g", "bob", 1, commit("another"));
    assert_eq!(log.apply(&late), Decision::Superseded { winner_seq: 3 });
    for content in [application("hello"), commit("one more"), Content::Close] {
        let refused = log.apply(&submission("g", "bob", 2, content));
        assert_eq!(refused, Decision::Refused(Refusal::GroupClosed { closed_seq: 3 }));
    }
    // Also if the commit before it is the one that nobody can process.
    for commit in [3, 2] {
        let mut log = log.clone();
        assert_eq!(report(&mut log, "bob", commit, 1), Answer::Voided { seq: 4 });
        let head = log.current().unwrap();
        assert_eq!((head.epoch, head.closed), (commit - 2, None));
    }
}

#[test]
fn more_than_half_are_needed_and_never_more_than_the_bound() {
    assert_eq!([1, 2, 3, 4, 5].map(needed), [1, 2, 2, 3, 3]);
    assert_eq!([510, 511, 512, u32::MAX].map(needed), [256, 256, 256, 256]);
    assert_eq!(needed(u32::MAX), MAX_REPORTERS);
}

#[test]
fn what_is_stored_comes_back_as_it_was_and_the_hash_covers_all_of_it() {
    let by: Vec<ClientId> = MEMBERS.map(client).into();
    let reports = Reports { members: 7, by: by.clone() };
    assert_eq!(Reports::decode(&reports.encode()), Ok(reports.clone()));
    let reopened = Reopened { seq: 9, until_epoch: 4 };
    assert_eq!(Reopened::decode(&reopened.encode()), Ok(reopened));
    for cut in 0..reports.encode().len() {
        assert!(Reports::decode(&reports.encode()[..cut]).is_err());
    }
    let voided = Voided { commit: 3, by };
    let fewer = Voided { commit: 3, by: voided.by[1..].to_vec() };
    let ids = [voided.id(4), voided.id(5), fewer.id(4), Voided { commit: 2, ..voided }.id(4)];
    assert!(ids.iter().all(|id| ids.iter().filter(|other| *other == id).count() == 1));
}
