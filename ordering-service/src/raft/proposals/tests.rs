use std::time::Duration;

use bytes::Bytes;
use concordat_proto::ordering::v1::WelcomesAcked;
use futures::{FutureExt, channel::mpsc};
use openraft::{
    impls::leader_id_adv::LeaderId,
    raft::{ClientWriteResponse, WriteResponse, responder::Responder as _},
};

use super::*;
use crate::storage::types::LogId;

/// A log that decides nothing by itself: the test does.
#[derive(Default)]
struct Paper {
    singles: Mutex<Vec<WriteResponder>>,
    rounds: Mutex<Vec<(Vec<Proposed>, mpsc::UnboundedSender<Written>)>>,
    stopped: bool,
}

type Written = Result<WriteResult<TypeConfig>, Fatal<TypeConfig>>;

impl Log for Arc<Paper> {
    async fn write(&self, _: Proposed, responder: WriteResponder) {
        if !self.stopped {
            self.singles.lock().push(responder);
        }
    }

    async fn write_many(&self, proposed: Vec<Proposed>) -> Result<Results, Fatal<TypeConfig>> {
        if self.stopped {
            return Err(Fatal::Stopped);
        }
        let (decide, results) = mpsc::unbounded();
        self.rounds.lock().push((proposed, decide));
        Ok(results.boxed())
    }
}

impl Paper {
    /// The bytes of the commands in each round.
    fn commands(&self) -> Vec<Vec<u8>> {
        let of = |(round, _): &(Vec<Proposed>, _)| round.iter().map(|one| one.command[0]).collect();
        self.rounds.lock().iter().map(of).collect()
    }

    fn decide(&self, round: usize) {
        let (proposed, decide) = &self.rounds.lock()[round];
        for proposed in proposed {
            let response = applied(proposed.command[0].into());
            decide.unbounded_send(Ok(Ok(WriteResponse { log_id: log_id(), response }))).unwrap();
        }
    }

    /// Decides one that was proposed by itself.
    fn decide_single(&self) {
        let responder = self.singles.lock().pop().unwrap();
        let (log_id, data) = (log_id(), applied(0));
        responder.on_complete(Ok(ClientWriteResponse { log_id, data, membership: None }));
    }
}

fn log_id() -> LogId {
    LogId::new(LeaderId { term: 1, node_id: 1 }, 1)
}

/// An outcome that can be told from others by a number.
fn applied(left: u32) -> Applied {
    Applied(Answer::WelcomesAcked(WelcomesAcked { left }).into())
}

/// The tokens that were answered, each with the number of its outcome, or without one if nobody can tell.
#[derive(Default)]
struct Answers(Mutex<Vec<(u64, Option<u32>)>>);

impl ResultSink<Outcome> for Answers {
    fn complete(&self, token: u64, outcome: Option<Outcome>) {
        let number = outcome.map(|outcome| match outcome.outcome {
            Some(Answer::WelcomesAcked(acked)) => acked.left,
            other => panic!("another outcome: {other:?}"),
        });
        self.0.lock().push((token, number));
    }
}

struct Test {
    log: Arc<Paper>,
    proposals: Arc<Proposals<Arc<Paper>>>,
    answers: Arc<Answers>,
}

impl Test {
    fn new(log: Paper) -> Self {
        let log = Arc::new(log);
        Test { proposals: Proposals::new(log.clone()), log, answers: Arc::default() }
    }

    /// Proposes commands with these bytes. Their tokens are the same numbers.
    async fn propose(&self, commands: impl IntoIterator<Item = u8>) {
        for command in commands {
            self.propose_together([command]).await;
        }
    }

    async fn propose_together(&self, commands: impl IntoIterator<Item = u8>) {
        let proposal = |command: u8| {
            let proposed = Proposed::new(0, Bytes::from(vec![command]));
            Proposal { proposed, sink: self.answers.clone(), token: command.into() }
        };
        self.proposals.propose(commands.into_iter().map(proposal).collect()).await;
    }

    /// Lets all tasks run that can.
    async fn settle(&self) {
        for _ in 0..20 {
            tokio::task::yield_now().await;
        }
    }
}

const SINGLY: u8 = limits::PROPOSED_SINGLY as u8;

#[tokio::test(start_paused = true)]
async fn a_few_go_to_raft_one_by_one() {
    let test = Test::new(Paper::default());
    for _ in 0..5 {
        test.propose(0..SINGLY).await;
        assert_eq!(test.log.singles.lock().len(), limits::PROPOSED_SINGLY);
        (0..SINGLY).for_each(|_| test.log.decide_single());
    }
    test.settle().await;
    assert!(test.log.rounds.lock().is_empty());
    assert_eq!(test.answers.0.lock().len(), 5 * limits::PROPOSED_SINGLY);
}

#[tokio::test(start_paused = true)]
async fn what_comes_while_a_round_is_decided_makes_the_next_and_each_gets_its_own_answer() {
    let test = Test::new(Paper::default());
    test.propose(0..SINGLY).await;
    test.propose([100]).await;
    test.settle().await;
    assert_eq!(test.log.commands(), [[100]]);
    test.propose([101, 102, 103]).await;
    test.settle().await;
    assert_eq!(test.log.commands().len(), 1, "the first is not decided");
    test.log.decide(0);
    test.settle().await;
    assert_eq!(test.log.commands(), [&[100][..], &[101, 102, 103]]);
    test.log.decide(1);
    test.settle().await;
    let expected: Vec<_> = (100..104).map(|number| (number.into(), Some(number))).collect();
    assert_eq!(*test.answers.0.lock(), expected);

    // With nothing under way they go one by one again.
    (0..SINGLY).for_each(|_| test.log.decide_single());
    test.propose([7]).await;
    assert_eq!(test.log.singles.lock().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn rounds_overlap_where_the_network_is_slow() {
    let test = Test::new(Paper::default());
    test.propose(0..SINGLY).await;
    for number in 100..105 {
        test.propose([number]).await;
        // The clock goes on by itself when nothing else can run.
        tokio::time::sleep(limits::ROUND_WAIT_MAX + Duration::from_millis(1)).await;
    }
    assert_eq!(test.log.commands(), [[100], [101], [102], [103], [104]]);
    (0..5).for_each(|round| test.log.decide(round));
    test.settle().await;
    assert_eq!(test.answers.0.lock().len(), 5);
}

#[tokio::test(start_paused = true)]
async fn what_raft_leaves_without_a_result_is_told_that_nobody_knows() {
    let test = Test::new(Paper::default());
    test.propose(0..SINGLY).await;
    test.propose([100, 101]).await;
    test.settle().await;
    // Raft stops with a round under way.
    test.log.rounds.lock().clear();
    test.settle().await;
    assert!(test.answers.0.lock().iter().all(|(_, position)| position.is_none()));

    let test = Test::new(Paper { stopped: true, ..Paper::default() });
    test.propose([1, 2, 3]).await;
    assert_eq!(*test.answers.0.lock(), [(1, None), (2, None), (3, None)]);
}

#[test]
fn a_proposal_counts_until_it_is_answered() {
    let test = Test::new(Paper::default());
    test.propose([1, 2]).now_or_never().unwrap();
    assert_eq!(test.proposals.under_way.load(Ordering::Relaxed), 2);
    test.log.decide_single();
    assert_eq!(test.proposals.under_way.load(Ordering::Relaxed), 1);
    test.log.singles.lock().clear();
    assert_eq!(test.proposals.under_way.load(Ordering::Relaxed), 0);
    assert_eq!(*test.answers.0.lock(), [(2, Some(0)), (1, None)]);
}

#[tokio::test(start_paused = true)]
async fn a_few_that_come_together_stay_together_and_wait_for_nothing() {
    let test = Test::new(Paper::default());
    test.propose_together([1, 2]).await;
    test.propose_together([3, 4]).await;
    assert_eq!(test.log.commands(), [[1, 2], [3, 4]]);
}

#[tokio::test(start_paused = true)]
async fn a_round_waits_longer_behind_a_large_one_but_not_for_ever() {
    let test = Test::new(Paper::default());
    test.propose_together(0..200).await;
    test.settle().await;
    test.propose([200]).await;
    tokio::time::sleep(2 * limits::ROUND_WAIT_MIN).await;
    assert_eq!(test.log.commands().len(), 1);
    tokio::time::sleep(limits::ROUND_WAIT_MAX).await;
    assert_eq!(test.log.commands()[1], [200]);
}

/// A round of 40 that was decided after this time.
async fn after_a_large_round(took: Duration) -> Test {
    let test = Test::new(Paper::default());
    test.propose_together(0..40).await;
    test.settle().await;
    tokio::time::sleep(took).await;
    test.log.decide(0);
    test.settle().await;
    assert_eq!(test.answers.0.lock().len(), 40, "answers wait for nothing");
    test
}

#[tokio::test(start_paused = true)]
async fn those_of_a_large_round_who_come_back_one_after_another_share_the_next_however_long_it_took() {
    for took in [limits::ROUND_WAIT_MIN, 2 * limits::ROUND_WAIT_MAX] {
        let test = after_a_large_round(took).await;
        for command in 0..40 {
            assert_eq!(test.log.commands().len(), 1);
            test.propose([command]).await;
            test.settle().await;
        }
        assert_eq!(test.log.commands()[1], Vec::from_iter(0..40));
        assert!(test.log.singles.lock().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn who_comes_alone_after_a_large_round_waits_no_longer_than_that_took_and_only_once() {
    let (tick, quick) = (Duration::from_millis(1), Duration::from_millis(3));
    for (took, waits) in [(quick, quick), (Duration::from_secs(1), limits::ROUND_GATHER_MAX)] {
        let test = after_a_large_round(took).await;
        test.propose([100]).await;
        tokio::time::sleep(waits - tick).await;
        assert_eq!(test.log.commands().len(), 1);
        tokio::time::sleep(tick).await;
        test.settle().await;
        assert_eq!(test.log.commands()[1], [100]);
        test.log.decide(1);
        test.settle().await;
        test.propose([101]).await;
        assert_eq!(test.log.singles.lock().len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_round_that_is_never_decided_holds_nobody_up_who_comes_later() {
    let test = Test::new(Paper::default());
    test.propose_together(0..40).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    test.propose([100]).await;
    test.settle().await;
    assert_eq!(test.log.commands()[1], [100]);
}

#[tokio::test]
async fn every_proposal_is_answered_if_raft_stops_during_a_round() {
    let answers = Arc::new(Answers::default());
    // Like that of openraft, this stream must not be polled after its end.
    let results = futures::stream::unfold((), |()| async { None::<(Written, ())> }).boxed();
    answer(results, (0..3).map(|token| (answers.clone() as Sink, token)).collect()).await;
    assert_eq!(*answers.0.lock(), [(0, None), (1, None), (2, None)]);
}
