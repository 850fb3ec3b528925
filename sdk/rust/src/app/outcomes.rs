//! Variants of a group's calls that return the entry and the epoch.

use futures::{FutureExt, future::join_all};

use super::{App, Error, ErrorReason, Group, client_ids, group::FIXED_MEMBERS, safe};
use crate::{
    AnyGroupId, Committed,
    dimls::{self, DgroupId, groups::Heard},
    text::name,
};

/// The place of a message or a commit in its group.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Outcome {
    /// The number of its entry in the log, or `None` while it is provisional. In a DiMLS group, its number in
    /// this client's stream.
    pub entry: Option<u64>,
    /// The epoch of the message, or the one that the commit begins.
    pub epoch: u64,
    /// How many times a commit was built, because other members committed first. 1 for a message.
    pub attempts: u32,
    /// The members of a DiMLS group who have not joined yet, and therefore cannot read it.
    pub absent: Vec<String>,
}

/// The result of an invitation that may have succeeded in part.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct InviteOutcome {
    /// The last commit, or `None` if nobody had to be added.
    pub commit: Option<Outcome>,
    /// The people or devices that could not be added, each with the cause.
    pub missing: Vec<(String, Error)>,
}

impl Outcome {
    /// The outcome of the item `number` in this client's stream.
    pub(super) fn in_stream(app: &App, id: &DgroupId, number: u64) -> Result<Outcome, Error> {
        let view = app.dgroups().session(id)?.with(|session| session.view());
        let absent =
            view.peers.iter().filter(|peer| !peer.in_own_group && view.members.contains(&peer.client));
        let absent = absent.map(|peer| name(peer.client.as_bytes())).collect();
        Ok(Outcome { entry: Some(safe(number)), epoch: safe(view.epoch), attempts: 1, absent })
    }

    pub(super) fn of(committed: Committed) -> Option<Outcome> {
        let (entry, epoch, attempts) = match committed {
            Committed::Accepted { seq, epoch, attempts } => (Some(safe(seq)), epoch, attempts),
            Committed::Provisional { epoch, attempts } => (None, epoch, attempts),
            Committed::NothingToDo => return None,
        };
        Some(Outcome { entry, epoch: safe(epoch), attempts, absent: Vec::new() })
    }
}

impl Group {
    /// Like [`send`](Group::send) or [`send_quietly`](Group::send_quietly), but returns only when a gateway has
    /// the message, in a DiMLS group too.
    pub async fn send_with_outcome(&self, data: Vec<u8>, is_quiet: bool) -> Result<Outcome, Error> {
        let (group, mut events) = (self.recipient()?, self.app.dgroups().events());
        let number = if is_quiet { group.send_quietly(data).await } else { group.send(data).await }?;
        let AnyGroupId::Dimls(id) = &group.id else {
            let record = group.record(number)?.ok_or_else(super::timeline::unknown_message)?;
            let (entry, epoch) = (record.entry.map(safe), safe(record.epoch));
            return Ok(Outcome { entry, epoch, attempts: 1, absent: Vec::new() });
        };
        group.deliver().await?;
        // A state that was restored from a copy drops what it has encrypted with keys that were used before.
        let is_dropped = std::iter::from_fn(|| events.try_recv().ok()).any(|(of, heard)| {
            matches!(heard, Heard::Event(dimls::Event::Rejected { seq, reason, .. })
                if of == *id && seq == number && reason.is_not_sent())
        });
        if is_dropped {
            return Err(Error::new(ErrorReason::MessageRefused, "the message is not sent; send it again"));
        }
        Outcome::in_stream(&self.app, id, number)
    }

    /// Like [`flush`](Group::flush), but fails with `NOT_FOLLOWED` as soon as a gateway refuses a DiMLS group.
    pub async fn deliver(&self) -> Result<(), Error> {
        let AnyGroupId::Dimls(id) = &self.id else { return self.flush().await };
        let mut problems = self.app.dgroups().problem(id)?;
        let refused = problems.wait_for(Option::is_some).map(|problem| problem.ok()?.clone());
        tokio::select! {
            biased;
            Some(problem) = refused => Err(Error::new(ErrorReason::NotFollowed, problem)),
            flushed = self.flush() => flushed,
        }
    }

    /// Like [`invite_available`](Group::invite_available), but reports everybody who cannot be added. After each
    /// commit, `progress` gets the number of people processed so far.
    pub async fn invite_with_outcome(
        &self,
        people: &[impl AsRef<str>],
        progress: impl FnMut(usize),
    ) -> Result<InviteOutcome, Error> {
        let (people, id) = (self.invitees(people)?, self.logged(FIXED_MEMBERS)?);
        let invited = self.changed_by(self.app.client().invite_with_progress(id, &people, progress)).await?;
        let missing = invited.missing.into_iter().map(|one| (name(one.client.as_bytes()), one.reason.into()));
        Ok(InviteOutcome { commit: Outcome::of(invited.committed), missing: missing.collect() })
    }

    /// Like [`remove`](Group::remove). Returns the commit, or `None` if none of the people was a member.
    pub async fn remove_with_outcome(&self, people: &[impl AsRef<str>]) -> Result<Option<Outcome>, Error> {
        let (people, parts) = (client_ids(people)?, self.open_parts()?);
        // In a direct conversation the calls run together, so that all are stored even if the gateway is unreachable.
        let calls: Vec<_> =
            parts.iter().map(|part| part.changed_by(part.backend().remove(&self.app, &people))).collect();
        let commits: Vec<_> = join_all(calls).await.into_iter().collect::<Result<_, _>>()?;
        Ok(commits.into_iter().flatten().next_back())
    }

    /// Like [`update`](Group::update). Returns the commit, or `None` if another commit has made it needless.
    pub async fn update_with_outcome(&self) -> Result<Option<Outcome>, Error> {
        self.changed_by(self.backend().update(&self.app)).await
    }
}
