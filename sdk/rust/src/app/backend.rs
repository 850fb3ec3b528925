//! The operations that differ between groups with a log (`mls`, `demls`) and DiMLS groups. [`Group::backend`]
//! chooses the kind.

use futures::{FutureExt, future::BoxFuture};
use group_log::{ClientId, GroupId, dimls::DgroupId, roles::Roles};

use super::{
    App, Error, ErrorReason, Group, GroupKind, GroupState, GroupStatus, Outcome, group::key_change, safe,
};
use crate::{
    AnyGroupId, Status, client::Retries, error::unless_damaged, limits::CALL_TIMEOUT, store::outbox::Special,
    text::name,
};

type Call<'a, T = ()> = BoxFuture<'a, Result<T, Error>>;

/// One kind of group, implemented on the type of its id.
pub(super) trait Backend: Sync {
    /// Whether this client has more of the group than an archive.
    fn is_held(&self, app: &App) -> bool;

    /// Whether this client is in the group, or on its way in.
    fn is_open(&self, app: &App) -> bool;

    /// Sets the fields that do not come from the timeline. `is_unaccepted` is set already. For a damaged group it fails halfway.
    fn fill_state(&self, app: &App, state: &mut GroupState) -> Result<(), Error>;

    /// The reason why the group cannot be followed now.
    fn problem(&self, app: &App) -> Result<Option<Error>, Error>;

    /// Stores a message in the outbox, and returns its id there.
    fn queue(&self, app: &App, body: Vec<u8>, special: Option<Special>) -> Result<u64, Error>;

    /// Takes a message out of the outbox, unless it is encrypted. Returns whether it did.
    fn cancel(&self, app: &App, item: u64) -> Result<bool, Error>;

    fn send<'a>(&'a self, app: &'a App, data: Vec<u8>) -> Call<'a, u64>;

    fn flush<'a>(&'a self, app: &'a App) -> Call<'a>;

    fn sync<'a>(&'a self, app: &'a App) -> Call<'a>;

    fn update<'a>(&'a self, app: &'a App) -> Call<'a, Option<Outcome>>;

    fn remove<'a>(&'a self, app: &'a App, people: &'a [ClientId]) -> Call<'a, Option<Outcome>>;

    fn leave<'a>(&'a self, app: &'a App) -> Call<'a>;

    /// Fails unless the group can be forgotten as it is.
    fn check_forgettable(&self, app: &App) -> Result<(), Error>;

    fn forget<'a>(&'a self, app: &'a App) -> Call<'a>;
}

impl Group {
    pub(super) fn backend(&self) -> &dyn Backend {
        match &self.id {
            AnyGroupId::Logged(id) => id,
            AnyGroupId::Dimls(id) => id,
        }
    }
}

impl Backend for GroupId {
    fn is_held(&self, app: &App) -> bool {
        app.client().record(self).map_or_else(|error| error.is_damage(), |record| !record.is_forgotten)
    }

    fn is_open(&self, app: &App) -> bool {
        app.client()
            .record(self)
            .map_or_else(|error| error.is_damage(), |record| !record.is_forgotten && !record.has_ended())
    }

    fn fill_state(&self, app: &App, state: &mut GroupState) -> Result<(), Error> {
        let (client, id) = (app.client(), self);
        state.kind = GroupKind::Mls;
        let record = &client.record(id)?;
        if record.is_forgotten {
            return Err(crate::Error::UnknownGroup.into());
        }
        (state.kind, state.status) = (record.kind().into(), GroupStatus::of(record));
        state.inviter = record.inviter.as_ref().map(|inviter| name(&inviter.0));
        state.is_invitation =
            state.is_unaccepted && unless_damaged(client.driver(id).awaits_answer())?.unwrap_or(true);
        let base = client.driver(id).base()?;
        let (epoch, members, authenticator) = match client.driver(id).outline(record) {
            Ok(outline) => {
                state.roles = outline.roles.map(|roles| Roles::read(&roles).into());
                (outline.epoch, outline.members, outline.authenticator)
            }
            // A client that cannot act in the group may still hold a state.
            Err(_) => client.group(id).map(|view| (view.epoch, view.members, view.epoch_authenticator))?,
        };
        let is_on_branch = record.stands_in().is_some_and(|at| at != record.state_id());
        state.is_provisional =
            (record.status != Status::Joining && is_on_branch) || record.exclusion().is_some();
        (state.epoch, state.seq, state.outbox) = (safe(epoch), safe(record.seq), base.outbox.len() as u64);
        state.next = GroupId::new(record.successor.clone()).ok().map(hex::encode);
        state.members = members.iter().map(|member| name(member)).collect();
        state.name = base.shown_name().map(|name| name.text);
        state.authenticator = authenticator.into();
        state.key_changes = client.notices_with_seq(id)?.into_iter().filter_map(key_change).collect();
        Ok(())
    }

    fn problem(&self, app: &App) -> Result<Option<Error>, Error> {
        if let Some(damage) = app.client().driver(self).damage()? {
            return Ok(Some(Error::new(ErrorReason::StateDamaged, damage)));
        }
        Ok(match app.client().record(self)?.status {
            Status::Stuck { seq, reason } => Some(crate::Error::Stuck { seq, reason }.into()),
            _ => None,
        })
    }

    fn queue(&self, app: &App, body: Vec<u8>, special: Option<Special>) -> Result<u64, Error> {
        Ok(app.client().driver(self).enqueue(body, special)?)
    }

    fn cancel(&self, app: &App, item: u64) -> Result<bool, Error> {
        Ok(app.client().cancel(self, item)?)
    }

    fn send<'a>(&'a self, app: &'a App, data: Vec<u8>) -> Call<'a, u64> {
        async move { Ok(app.client().send(self, data).await?.seq) }.boxed()
    }

    fn flush<'a>(&'a self, app: &'a App) -> Call<'a> {
        async move { Ok(app.client().flush(self).await?) }.boxed()
    }

    fn sync<'a>(&'a self, app: &'a App) -> Call<'a> {
        async move { Ok(app.client().sync(self).await.map(drop)?) }.boxed()
    }

    fn update<'a>(&'a self, app: &'a App) -> Call<'a, Option<Outcome>> {
        async move { Ok(Outcome::of(app.client().update(self).await?)) }.boxed()
    }

    fn remove<'a>(&'a self, app: &'a App, people: &'a [ClientId]) -> Call<'a, Option<Outcome>> {
        async move {
            app.client().await_no_more(self, people)?;
            Ok(Outcome::of(app.client().remove(self, people).await?))
        }
        .boxed()
    }

    fn leave<'a>(&'a self, app: &'a App) -> Call<'a> {
        async move { Ok(app.client().leave(self).await?) }.boxed()
    }

    fn check_forgettable(&self, app: &App) -> Result<(), Error> {
        // To the user, a dormant invitation is one like any other.
        let is_dormant = app.client().record(self).is_ok_and(|record| record.is_dormant());
        if self.is_open(app) && (is_dormant || !app.client().driver(self).may_forget()?) {
            return Err(Error::new(
                ErrorReason::Member,
                "this client is a member of the group; leave it first",
            ));
        }
        Ok(())
    }

    fn forget<'a>(&'a self, app: &'a App) -> Call<'a> {
        async move { Ok(app.client().begin_forgetting(self)?) }.boxed()
    }
}

impl Backend for DgroupId {
    fn is_held(&self, app: &App) -> bool {
        app.dgroups().has(self)
    }

    fn is_open(&self, app: &App) -> bool {
        self.is_held(app)
    }

    fn fill_state(&self, app: &App, state: &mut GroupState) -> Result<(), Error> {
        let (view, next, unsent) = app
            .dgroups()
            .session(self)?
            .with(|session| (session.view(), session.successor(), session.count_unsent()));
        (state.kind, state.next) = (GroupKind::Dimls, next.map(|next| hex::encode(next.0)));
        state.status = if view.removed_by.is_some() { GroupStatus::Removed } else { GroupStatus::Member };
        (state.epoch, state.outbox) = (safe(view.epoch), unsent? as u64);
        let readers =
            view.peers.iter().filter(|peer| peer.in_own_group && view.members.contains(&peer.client));
        let readers = readers.map(|peer| &peer.client).chain([app.client().id()]);
        state.members = readers.map(|client| name(client.as_bytes())).collect();
        Ok(())
    }

    fn problem(&self, app: &App) -> Result<Option<Error>, Error> {
        let problem = match app.dgroups().problem(self).map_err(Error::from) {
            Err(error) if error.is_damage() => {
                return Ok(Some(Error::new(ErrorReason::StateDamaged, error.message)));
            }
            problem => problem?.borrow().clone(),
        };
        Ok(problem.map(|problem| Error::new(ErrorReason::NotFollowed, problem)))
    }

    fn queue(&self, app: &App, body: Vec<u8>, special: Option<Special>) -> Result<u64, Error> {
        // Without push notifications, the flag would only show the gateways which messages are posts.
        let special = match special {
            Some(Special::Quiet) => return Err(Error::needs_log("has no quiet messages")),
            special => special.map(|_| Special::Content),
        };
        Ok(app.dgroups().queue(self, body, special)?)
    }

    fn cancel(&self, app: &App, item: u64) -> Result<bool, Error> {
        Ok(app.client().cancel_in_dgroup(self, item)?)
    }

    fn send<'a>(&'a self, app: &'a App, data: Vec<u8>) -> Call<'a, u64> {
        async move { Ok(app.dgroups().send(self, &data).await?) }.boxed()
    }

    fn flush<'a>(&'a self, app: &'a App) -> Call<'a> {
        async move { Ok(app.dgroups().flush(self, app.client().context(Retries::Patient).patience()).await?) }
            .boxed()
    }

    fn sync<'a>(&'a self, app: &'a App) -> Call<'a> {
        async move {
            app.dgroups().session(self)?.caught_up(CALL_TIMEOUT).await;
            Ok(())
        }
        .boxed()
    }

    fn update<'a>(&'a self, app: &'a App) -> Call<'a, Option<Outcome>> {
        async move { Outcome::in_stream(app, self, app.dgroups().update_numbered(self)?).map(Some) }.boxed()
    }

    fn remove<'a>(&'a self, app: &'a App, people: &'a [ClientId]) -> Call<'a, Option<Outcome>> {
        async move {
            app.dgroups().remove(self, people)?.map(|seq| Outcome::in_stream(app, self, seq)).transpose()
        }
        .boxed()
    }

    fn leave<'a>(&'a self, app: &'a App) -> Call<'a> {
        async move { Ok(app.dgroups().leave(self).await?) }.boxed()
    }

    fn check_forgettable(&self, _: &App) -> Result<(), Error> {
        Ok(())
    }

    fn forget<'a>(&'a self, app: &'a App) -> Call<'a> {
        async move { Ok(app.dgroups().forget(self).await?) }.boxed()
    }
}
