//! The members of the voyage's group, and what they say.

use std::{
    collections::BTreeSet,
    sync::{Mutex, MutexGuard, PoisonError},
};

use anyhow::Context;
use mls_client::{Client, Committed, GroupId, Running, Store};
use testbed::{
    check::conversation::Conversation,
    limits::STANDSTILL,
    ship::{Ship, found_group},
    wait::until,
};

/// Questions that are asked before the answers to them.
const QUESTIONS_AT_ONCE: usize = 10;

/// Length of each message's text.
pub(super) const TEXT_BYTES: usize = 400;

/// One side of the cut: a member who asks and commits, and one who answers.
pub(super) struct Side {
    pub(super) asker: Client,
    answerer: Client,
}

/// Five members of one DeMLS group.
pub(super) struct Crew {
    pub(super) group: GroupId,
    pub(super) aboard: Side,
    pub(super) ashore: Side,
    /// A member aboard whose client is closed until the backlog has crossed.
    sleeper: Client,
    running: Vec<Running>,
    conversation: Mutex<Conversation>,
}

impl Crew {
    /// Opens the clients and makes the group, which needs the line.
    pub(super) async fn muster(ship: &Ship) -> anyhow::Result<Self> {
        let open = async |name: &str, gateway| {
            let store = Store::open(&ship.cluster.dir().join("clients").join(format!("{name}.state")))?;
            ship.client(name, gateway, store).await
        };
        let (on_board, on_land) = (ship.aboard(0), ship.ashore());
        let aboard = Side { asker: open("ann", &on_board).await?, answerer: open("bob", &on_board).await? };
        let ashore = Side { asker: open("cid", &on_land).await?, answerer: open("dee", &on_land).await? };
        let sleeper = open("eve", &on_board).await?;
        let members = [&aboard.asker, &aboard.answerer, &ashore.asker, &ashore.answerer, &sleeper];
        let mut running: Vec<_> = members.iter().map(|member| member.start()).collect();
        let group = found_group(&members).await?;
        if let Some(of_sleeper) = running.pop() {
            of_sleeper.stop().await;
        }
        Ok(Self { group, aboard, ashore, sleeper, running, conversation: Mutex::default() })
    }

    pub(super) fn everybody(&self) -> [&Client; 5] {
        let (aboard, ashore) = (&self.aboard, &self.ashore);
        [&aboard.asker, &aboard.answerer, &ashore.asker, &ashore.answerer, &self.sleeper]
    }

    pub(super) fn conversation(&self) -> MutexGuard<'_, Conversation> {
        self.conversation.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn wake_sleeper(&mut self) {
        self.running.push(self.sleeper.start());
    }

    pub(super) async fn stop(&mut self) {
        for running in self.running.drain(..) {
            running.stop().await;
        }
    }

    /// One side sends at least `count` messages: questions, and an answer to each after it was read.
    pub(super) async fn talk(&self, side: &Side, count: usize) -> anyhow::Result<()> {
        for _ in 0..count.div_ceil(2 * QUESTIONS_AT_ONCE) {
            let mut questions = Vec::new();
            for _ in 0..QUESTIONS_AT_ONCE {
                questions.push(self.say(&side.asker, None).await?);
            }
            until("the questions to be read", STANDSTILL, || {
                let newest = side.answerer.page(&self.group, None, QUESTIONS_AT_ONCE).ok()?;
                questions.iter().all(|(_, body)| newest.iter().any(|read| read.body == *body)).then_some(())
            })
            .await?;
            for (question, _) in questions {
                self.say(&side.answerer, Some(question)).await?;
            }
        }
        Ok(())
    }

    /// A member of this side renews its keys.
    pub(super) async fn commit(&self, side: &Side) -> anyhow::Result<Committed> {
        side.asker.update(&self.group).await.context("committing")
    }

    /// Returns the message's index in the conversation, and its text.
    async fn say(&self, by: &Client, question: Option<usize>) -> anyhow::Result<(usize, Vec<u8>)> {
        let entitled: BTreeSet<_> = self.everybody().map(|member| member.id().as_bytes().to_vec()).into();
        let (index, body) = {
            let (mut conversation, sender) = (self.conversation(), by.id().as_bytes());
            let body =
                format!("{:.<TEXT_BYTES$}", format!("message {} ", conversation.said.len())).into_bytes();
            let index = match question {
                Some(question) => conversation.answer(question, sender, body.clone(), entitled),
                None => conversation.say(sender, body.clone(), entitled),
            };
            (index, body)
        };
        by.send(&self.group, body.clone()).await.with_context(|| format!("sending message {index}"))?;
        Ok((index, body))
    }
}
