//! A ship with one group: a writer at each gateway aboard, and a reader ashore.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use mls_client::{Client, GroupId, Running, Store};
use tempfile::TempDir;
use testbed::{
    check::conversation::{Conversation, Histories, Order, history},
    ship::{Ship, ShipOptions, found_group},
};

use super::Plan;

/// Digits at the start of a message: its number, counted from 1.
const NUMBER_DIGITS: usize = 8;

pub(super) struct Crew {
    pub(super) group: GroupId,
    pub(super) writers: Vec<Client>,
    pub(super) reader: Client,
    conversation: Conversation,
    running: Vec<Running>,
    pub(super) ship: Ship,
    /// Declared after the ship: its processes end first.
    _scratch: TempDir,
}

impl Crew {
    /// The clients keep their state in memory, so that only the servers wait for the disk. One node is enough: a site talks to
    /// one at a time, and the rows that run side by side share the processors.
    pub(super) async fn start(plan: &Plan, options: ShipOptions) -> anyhow::Result<Self> {
        let (scratch, gateways) = (plan.scratch()?, options.gateways_aboard);
        let ship =
            Ship::start(ShipOptions { dir: Some(scratch.path().to_owned()), nodes: 1, ..options }).await?;
        let mut writers = Vec::new();
        for number in 0..gateways {
            writers.push(
                ship.client(&format!("writer-{number}"), &ship.aboard(number), Store::in_memory()?).await?,
            );
        }
        let reader = ship.client("reader", &ship.ashore(), Store::in_memory()?).await?;
        let members: Vec<_> = writers.iter().chain([&reader]).collect();
        let running = members.iter().map(|member| member.start()).collect();
        let group = found_group(&members).await?;
        Ok(Self {
            group,
            writers,
            reader,
            conversation: Conversation::default(),
            running,
            ship,
            _scratch: scratch,
        })
    }

    /// Messages sent so far.
    pub(super) fn sent(&self) -> u64 {
        self.conversation.said.len() as u64
    }

    /// The next writer sends a message of `bytes`, and waits until it is accepted.
    pub(super) async fn send(&mut self, bytes: usize) -> anyhow::Result<()> {
        let number = self.conversation.said.len() + 1;
        let writer = &self.writers[number % self.writers.len()];
        let mut body = format!("{number:0NUMBER_DIGITS$}").into_bytes();
        body.resize(bytes, b'.');
        let entitled = BTreeSet::from([self.reader.id().as_bytes().to_vec()]);
        self.conversation.say(writer.id().as_bytes(), body.clone(), entitled);
        writer.send(&self.group, body).await.with_context(|| format!("sending message {number}"))?;
        Ok(())
    }

    /// The number of the newest message that the reader has decrypted.
    pub(super) fn read(&self) -> anyhow::Result<u64> {
        let newest = self.reader.page(&self.group, None, 1)?;
        let Some(digits) = newest.first().and_then(|message| message.body.get(..NUMBER_DIGITS)) else {
            return Ok(0);
        };
        Ok(std::str::from_utf8(digits)?.parse()?)
    }

    /// Stops the clients, and fails unless the reader has every message once and in order.
    pub(super) async fn verify(mut self) -> anyhow::Result<()> {
        self.stop().await;
        let histories =
            Histories::from([(self.reader.id().as_bytes().to_vec(), history(&self.reader, &self.group)?)]);
        let verdict = self.conversation.check(&histories, Order::Causal);
        ensure!(verdict.holds(), "{verdict}");
        Ok(())
    }

    pub(super) async fn stop(&mut self) {
        for running in self.running.drain(..) {
            running.stop().await;
        }
    }
}
