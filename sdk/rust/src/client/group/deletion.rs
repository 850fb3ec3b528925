//! Deleting a group at the service, and learning that another member has deleted it.

use concordat_proto::{convert::NOT_CREATED, gateway::v1::DeleteGroupRequest};
use group_log::GroupId;

use super::GroupDriver;
use crate::{
    client::Client,
    error::Error,
    event::EventKind,
    model::CallError,
    store::{Notice, Status},
};

impl Client {
    /// Deletes a group from the service, for all members. They lose any messages that they have not read, and
    /// the id cannot be reused.
    ///
    /// The creator can delete the group while still a member. Other members can delete it 30 days after it
    /// was closed. In a group with roles, both also need [`Right::Close`](crate::Right::Close).
    ///
    /// Afterwards the group's local status is [closed](Status::Closed). Its messages are kept until
    /// [`forget_group`](Client::forget_group).
    pub async fn delete_group(&self, group: &GroupId) -> Result<(), Error> {
        self.driver(group).delete_group().await
    }
}

impl GroupDriver<'_> {
    async fn delete_group(&self) -> Result<(), Error> {
        // This is the last chance to read the messages. A member that cannot read them may still delete the
        // group.
        if let Err(error) = self.catch_up(0).await {
            tracing::debug!(%error, "a group is deleted without having been read to its end");
        }
        let request = DeleteGroupRequest { group_id: self.group.to_bytes() };
        self.retry(|| self.transport().delete_group(request.clone())).await?;
        match self.end_deleted(None) {
            // A creator that has lost its state can still free its quota.
            Err(Error::UnknownGroup) => Ok(()),
            ended => ended,
        }
    }

    /// The gateway reports that the group was deleted. No member signs that, so the user gets a notice, as
    /// for a close entry.
    pub(super) fn find_deleted(&self, refusal: &CallError) -> Result<(), Error> {
        let not_created =
            refusal.facts.get(NOT_CREATED).map(|why| Notice::NotCreated { reason: why.clone() });
        self.end_deleted(Some(not_created.unwrap_or(Notice::Closed { by: Vec::new() })))
    }

    fn end_deleted(&self, notice: Option<Notice>) -> Result<(), Error> {
        self.with(|work| {
            if !matches!(work.record.status, Status::Left(_) | Status::Closed) {
                work.forget_state(Status::Closed)?;
                notice.into_iter().for_each(|notice| work.notify(notice));
                work.events.push(EventKind::Closed);
            }
            Ok(())
        })
    }
}
