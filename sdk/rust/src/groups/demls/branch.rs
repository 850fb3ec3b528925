//! Entries of branches: taken in as they come. A branch's word is provisional.

use concordat_proto::log::v1 as pb;
use group_log::{
    ClientId, Content, StateId,
    fork::{BranchEntry, CommitFacts},
};
use prost::Message;

use super::{
    follow::{NOWHERE, conclude},
    history::Recorded,
    process::{Made, Taken},
    work::BranchWork,
};
use crate::{
    error::Error,
    event::EventKind,
    groups::common::work::authenticator,
    model::Place,
    store::{
        Resolution, Status, Verdict,
        branch_entries::{self, KnownEntry},
    },
};

/// What was new about a branch entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Learned {
    /// It was taken in.
    New,
    /// It was known.
    Known,
    /// It is not for this client, at least not yet.
    NotEntitled,
}

/// Takes in an entry of a branch. `encoded` is what is kept of it, for gateways that lack it.
pub(crate) fn learn(
    work: &mut BranchWork<'_>,
    entry: &BranchEntry,
    encoded: &[u8],
    me: &ClientId,
) -> Result<Learned, Error> {
    if !matches!(work.record.status, Status::Active | Status::Waiting) {
        return Ok(Learned::NotEntitled);
    }
    work.start_roster()?;
    let id = entry.id();
    let known = work.node(&id)?;
    // An own commit that is pending is known, and its acceptance is new.
    if let Some(node) = known.as_ref().filter(|node| node.processed) {
        let is_welcome =
            work.fork.welcome.is_some_and(|welcome| welcome.state == id.0) && node.verdict.is_none();
        if node.is_commit && (node.parent == NOWHERE || is_welcome) {
            // Known from a Welcome, which has neither the commit nor its parent.
            work.put_node(KnownEntry { parent: entry.parent, ..node.clone() })?;
            work.keep_body(&id, encoded)?;
            work.note_accepted_commit(id, entry)?;
        }
        return Ok(Learned::Known);
    }
    // The log may have recorded a message before this client had the state to read it in.
    let verdict = known.as_ref().and_then(|node| node.verdict).filter(|_| !entry.is_commit());
    let made = Made {
        id,
        parent: entry.parent,
        author: Some(&entry.author),
        content: &entry.content,
        epoch: work.epoch_of(&entry.parent),
        place: match verdict {
            None => Place::Branch { entry: id },
            Some(Verdict { seq, dead: false }) => Place::Canonical { seq },
            Some(Verdict { seq, dead: true }) => Place::Side { entry: id, seq },
        },
        index: None,
        has_signed_out: false,
        standing: Default::default(),
    };
    let name = work.shown_name();
    let taken = match &entry.content {
        Content::Commit(commit) => match work.take_commit(&made, &commit.message)? {
            Taken::Unprocessable(reason) => {
                tracing::debug!(%reason, "a commit on a branch cannot be processed");
                return Ok(Learned::NotEntitled);
            }
            taken => taken,
        },
        Content::Proposal { message } | Content::Application { message } => {
            match work.take_message(&made, message, me)? {
                true => Taken::Held,
                false => Taken::NotEntitled,
            }
        }
        _ => return Ok(Learned::NotEntitled),
    };
    work.note_accepted_commit(id, entry)?;
    let known = known.unwrap_or_else(|| made.node(me));
    if taken == Taken::NotEntitled {
        let lacks_state = known.verdict.is_none() && !work.states.contains(&entry.parent);
        if lacks_state {
            work.note_unverified_removal(id, entry, me)?;
        }
        work.put_node(known)?;
        // Messages that this client can read may follow it, and must not reach another gateway without it.
        if lacks_state && matches!(entry.content, Content::Application { .. }) {
            work.keep_body(&id, encoded)?;
        }
        return Ok(Learned::NotEntitled);
    }
    work.put_node(KnownEntry { processed: true, ..known })?;
    match verdict {
        Some(_) => {
            work.take_handshake(&id);
            conclude(work, &made, Recorded::default(), true, name, me)?
        }
        None => work.keep_body(&id, encoded)?,
    }
    if matches!(entry.content, Content::Commit(_)) {
        let state = id.as_state();
        resolve_pending(work, state, made.epoch + 1);
        if taken == Taken::Held {
            advance(work, state, &entry.parent, entry.author.as_bytes())?;
        }
    }
    Ok(Learned::New)
}

/// The commit that this client waits for was accepted on a branch.
fn resolve_pending(work: &mut BranchWork<'_>, state: StateId, epoch: u64) {
    if work.record.pending.as_ref().is_some_and(|pending| pending.state_id() == state) {
        work.resolve(Resolution::Provisional { epoch });
    }
}

/// Goes on to the state, if it follows the one that this client stands in and has not lost.
pub(super) fn advance(
    work: &mut BranchWork<'_>,
    state: StateId,
    parent: &StateId,
    by: &[u8],
) -> Result<(), Error> {
    if work.fork.current() != Some(*parent) || work.is_dead(&state) {
        return Ok(());
    }
    work.stand(Some(state))?;
    let opened = work.open(&state)?;
    work.events.push(EventKind::BranchAdvanced {
        epoch: opened.mls().epoch().as_u64(),
        state_id: state,
        authenticator: authenticator(opened.mls()),
        by: by.to_vec(),
    });
    work.repeat_leave()?;
    Ok(())
}

/// Follows the commits after the current state that were processed while this client stood elsewhere.
pub(super) fn advance_to_end(work: &mut BranchWork<'_>) -> Result<(), Error> {
    while let Some(current) = work.fork.current().filter(|_| work.record.status == Status::Active) {
        let continues = |node: &&KnownEntry| {
            node.parent == current
                && node.processed
                && node.verdict.is_none()
                && work.states.contains(&node.id.as_state())
        };
        let next = work.nodes.values().find(continues).map(|node| node.id);
        let Some(next) = next.filter(|next| !work.is_dead(&next.as_state())) else { break };
        let by =
            branch_entries::body(work.db, &work.group, &next)?.map(|body| body.author).unwrap_or_default();
        advance(work, next.as_state(), &current, &by)?;
    }
    Ok(())
}

/// What this client has submitted, as the branch entry that it is once a gateway without a quorum has accepted it.
pub(super) fn on_branch(parent: StateId, content: Content, me: &ClientId) -> Vec<u8> {
    let entry = BranchEntry { parent, author: me.clone(), content, facts: CommitFacts::default() };
    pb::BranchEntry::from(entry).encode_to_vec()
}

impl BranchWork<'_> {
    /// The epoch of a state, as far as it is known.
    pub(super) fn epoch_of(&self, state: &StateId) -> u64 {
        self.nodes.get(state).map_or(0, |node| node.epoch)
    }
}
