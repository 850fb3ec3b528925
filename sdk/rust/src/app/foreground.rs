//! Calls for programs that run one command and exit. After [`App::start`], the background work does most of this.

use std::time::Duration;

use futures::future::join_all;
use group_log::Policy;
use tonic::Code;

use super::{App, ConnectionState, Error, Group, GroupKind, group::FIXED_MEMBERS, lock};
use crate::{AnyGroupId, runtime::timeout, store::outbox, text::name};

/// How long a pause waits for unsent messages. iOS gives an app five seconds.
const SEND_WAIT: Duration = Duration::from_secs(2);

/// A gateway without a cluster serves only `dimls` groups, and takes no KeyPackages.
pub(super) fn unless_without_cluster<T>(
    published: Result<T, crate::Error>,
) -> Result<Option<T>, crate::Error> {
    match published {
        Err(crate::Error::Call(error)) if error.code == Code::Unimplemented => Ok(None),
        published => published.map(Some),
    }
}

impl App {
    /// Tops up this client's KeyPackages, so that others can invite it. Returns how many are published, or `None`
    /// at a gateway without a cluster, where nobody is invited.
    pub async fn publish_key_packages(&self) -> Result<Option<u32>, Error> {
        let published = unless_without_cluster(self.client().replenish_key_packages().await)?;
        Ok(published.map(|count| count.one_time))
    }

    /// Processes invitations until none has arrived for `quiet`. Returns the new groups, not yet accepted.
    pub async fn receive_invitations(&self, quiet: Duration) -> Result<Vec<Group>, Error> {
        let ids = self.client().join_waiting(quiet).await?;
        Ok(ids.into_iter().map(|id| self.handle(AnyGroupId::Logged(id))).collect())
    }

    /// Creates an MLS or DeMLS group with a policy and no other members. Unlike after
    /// [`create_in`](App::create_in), a group whose creation has failed is never created later.
    pub async fn create_now(
        &self,
        region: Option<&str>,
        kind: GroupKind,
        policy: Policy,
    ) -> Result<Group, Error> {
        let id = self.client().new_group_id(region).await?;
        let (group, new) =
            (self.handle((&id).into()), crate::NewGroup { id: Some(id), kind: kind.into(), policy });
        if let Err(error) = self.client().create_group(new).await {
            // Nobody else knows the id. This fails if nothing was stored.
            _ = group.abandon().await;
            return Err(error.into());
        }
        Ok(group.touch())
    }

    /// The first step of a pause. Whatever fails here is sent after it.
    #[doc(hidden)]
    pub async fn send_what_is_left(&self) {
        if matches!(self.connection(), ConnectionState::Offline | ConnectionState::SignedOut)
            || lock(&self.0.running).is_none()
        {
            return;
        }
        let waiting =
            self.client().with_store(|store| outbox::waiting_groups(store.db())).unwrap_or_default();
        let (groups, account) =
            (Vec::from_iter(waiting.into_iter().map(|id| self.handle(id))), self.client().account());
        let sent = futures::future::join3(
            join_all(groups.iter().map(Group::flush)),
            account.share_now(),
            self.flush_changes(),
        );
        _ = timeout(SEND_WAIT, Box::pin(sent)).await;
    }

    /// Makes the stored changes of the account, such as blocks and accepted invitations.
    pub async fn flush_changes(&self) -> Result<(), Error> {
        Ok(self.client().resume_account().await?)
    }
}

impl Group {
    /// Makes the stored changes of this group, such as invitations and removals.
    pub async fn flush_changes(&self) -> Result<(), Error> {
        self.changed_by(self.app.client().resume(self.logged("queues no changes")?)).await
    }

    /// Replaces this client's keys if they are due. In a DiMLS group that happens whenever the group is in use.
    pub async fn renew_old_keys(&self) -> Result<(), Error> {
        let AnyGroupId::Logged(id) = &self.id else { return Ok(()) };
        self.changed_by(self.app.client().renew_old_keys(id)).await
    }

    /// Records people who cannot be invited yet, for [`invite_awaited`](Group::invite_awaited). Removing a person
    /// takes them off the list.
    pub fn await_people(&self, people: &[impl AsRef<str>]) -> Result<(), Error> {
        Ok(self.app.client().await_clients(self.logged(FIXED_MEMBERS)?, &self.invitees(people)?)?)
    }

    /// Invites the awaited people who can now be added, and returns them.
    pub async fn invite_awaited(&self) -> Result<Vec<String>, Error> {
        let (client, AnyGroupId::Logged(id)) = (self.app.client(), &self.id) else { return Ok(Vec::new()) };
        let awaited = client.awaited(id)?;
        if awaited.is_empty() || self.changed_by(client.invite_awaited(id)).await?.is_none() {
            return Ok(Vec::new());
        }
        let still = client.awaited(id)?;
        Ok(awaited.iter().filter(|one| !still.contains(one)).map(|one| name(one.as_bytes())).collect())
    }
}
