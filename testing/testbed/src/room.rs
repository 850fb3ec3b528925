//! A group of real clients, with a record of what they have sent.

use anyhow::Context;
use mls_client::{Client, Error, GroupId, GroupKind, NewGroup, Sent, Status};
use parking_lot::Mutex;

use crate::{
    check::conversation::{Conversation, Order, Verdict},
    limits::READY_DEADLINE,
    wait::until,
};

/// Every member has to read every message that is sent after it was invited. Members have to be running for that.
pub struct Room {
    pub id: GroupId,
    members: Mutex<Vec<Client>>,
    conversation: Mutex<Conversation>,
}

impl Room {
    /// A group that `founder` has created, and is still alone in.
    pub fn of(founder: &Client, id: GroupId) -> Self {
        Self { id, members: Mutex::new(vec![founder.clone()]), conversation: Mutex::default() }
    }

    /// `founder` creates a group through its gateway and invites `others`. Returns when they have joined.
    pub async fn found(kind: GroupKind, founder: &Client, others: &[&Client]) -> anyhow::Result<Self> {
        let id = founder.create_group(NewGroup { kind, ..NewGroup::default() }).await;
        let room = Self::of(founder, id.context("creating a group")?);
        room.invite(founder, others).await?;
        room.wait_joined(others).await?;
        Ok(room)
    }

    /// Invites by one commit, and does not wait until they have joined.
    pub async fn invite(&self, by: &Client, others: &[&Client]) -> anyhow::Result<()> {
        let ids: Vec<_> = others.iter().map(|other| other.id().clone()).collect();
        by.invite(&self.id, &ids).await.context("inviting")?;
        self.members.lock().extend(others.iter().copied().cloned());
        Ok(())
    }

    pub async fn wait_joined(&self, clients: &[&Client]) -> anyhow::Result<()> {
        for client in clients {
            let has_joined = || client.group(&self.id).ok().filter(|view| view.status == Status::Active);
            let name = String::from_utf8_lossy(client.id().as_bytes());
            until(format!("{name} to join"), READY_DEADLINE, has_joined).await?;
        }
        Ok(())
    }

    /// Expects nothing more of a member that was removed, and no longer checks it.
    pub fn dismiss(&self, client: &Client) {
        self.members.lock().retain(|member| member.id() != client.id());
        for said in &mut self.conversation.lock().said {
            said.entitled.remove(client.id().as_bytes());
        }
    }

    pub fn members(&self) -> Vec<Client> {
        self.members.lock().clone()
    }

    /// Messages so far.
    pub fn said(&self) -> usize {
        self.conversation.lock().said.len()
    }

    /// Sends a message. It has to arrive even if the caller stops waiting, because it stays in the sender's outbox.
    pub async fn say(&self, by: &Client) -> Result<Sent, Error> {
        let entitled = self.members.lock().iter().map(|member| member.id().as_bytes().to_vec()).collect();
        let body = {
            let mut conversation = self.conversation.lock();
            let body = format!("message {}", conversation.said.len());
            conversation.say(by.id().as_bytes(), body.clone(), entitled);
            body
        };
        by.send(&self.id, body).await
    }

    /// Every member sends a message.
    pub async fn talk(&self) -> Result<(), Error> {
        for member in self.members() {
            self.say(&member).await?;
        }
        Ok(())
    }

    /// Waits until all members are in one state and have read every message once, in one order. Returns the last verdict.
    pub async fn settle(&self) -> Verdict {
        let check = || self.conversation.lock().check_clients(&self.members(), &self.id, Order::Same);
        let settled = until("the group to settle", READY_DEADLINE, || Some(check()).filter(Verdict::holds));
        settled.await.unwrap_or_else(|_| check())
    }
}
