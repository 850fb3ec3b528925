//! `status` and `dgroup status`. They inspect the protocol, so they use the client below the app layer.

use std::{collections::BTreeMap, time::Duration};

use anyhow::bail;
use concordat_proto::log::v1::Reason;
use mls_client::{
    AnyGroupId, Error, GroupKind, GroupView, LeftReason, Status, app::Group, dimls::DimlsError,
    limits::WELCOME_WAIT, text,
};
use tokio::time::timeout;
use tonic::Code;

use super::{commands, dimls::CATCH_UP_TIMEOUT, roles, screen::Screen, session::Session, show};

/// How long `status` waits for the outbox of a DiMLS group to be sent.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// The fingerprint of this client's signature key.
pub(super) fn own_key(session: &Session) -> anyhow::Result<String> {
    Ok(text::fingerprint(session.app.client().identity()?.signature_key()))
}

pub(super) async fn status(session: &Session) -> anyhow::Result<()> {
    let (client, screen) = (session.app.client(), &session.screen);
    screen.say(format_args!("You are {}, at {}.", session.name(), session.gateway));
    let published = match session.reach().await {
        Ok(()) => match client.replenish_key_packages().await {
            Err(Error::Call(error)) if error.code == Code::Unimplemented => Ok(None),
            published => published.map(|count| Some(count.one_time)),
        },
        Err(error) => Err(error.into()),
    };
    match &published {
        Ok(Some(count)) => {
            screen.say(format_args!("Others can invite you: {count} KeyPackages are published."));
        }
        Ok(None) => screen.say("This gateway has no cluster: it serves groups of kind `dimls` only."),
        Err(error) => screen.say(format_args!("Showing the last known state: {error}")),
    }
    if let Ok(Some(_)) = published {
        // New invitations are listed too.
        let _ = session.reporting(session.app.receive_invitations(WELCOME_WAIT)).await;
    }
    let (mut troubles, mut is_current) = (BTreeMap::new(), published.is_ok());
    if let Ok(Some(_)) = published {
        match client.sync_groups().await {
            Ok(failed) => troubles.extend(failed),
            Err(error) => {
                screen.say(format_args!("Showing the last known state: {error}"));
                is_current = false;
            }
        }
    }
    for group in session.app.groups()? {
        let AnyGroupId::Logged(id) = group.id() else { continue };
        let trouble = troubles.remove(id);
        if is_current && trouble.is_none() {
            // After a failure, a later command retries.
            let _ = commands::invite_awaited(session, &group).await;
            let _ = group.renew_old_keys().await;
        }
        let view = match client.group(id) {
            Ok(view) => view,
            // It is only an archive.
            Err(Error::UnknownGroup) => continue,
            Err(error) => {
                screen.say(format_args!(
                    "\n{}\n  trouble   {error}; `leave` or `forget` the group",
                    group.id()
                ));
                continue;
            }
        };
        let name = group.local_name()?;
        show_group(screen, &view, name.as_deref(), trouble.as_ref());
        if let Some(name) = client.shared_name(&view.group)? {
            screen.say(format_args!("  called    {name:?}"));
        }
        // Only a member has the state that holds the roles.
        if let Ok(Some(roles)) = client.roles(&view.group) {
            roles::list(screen, &roles.into());
        }
        for notice in client.notices(&view.group)? {
            screen.say(format_args!("  notice    {notice}"));
        }
        let waiting =
            client.waiting_changes()?.into_iter().filter(|change| change.group.as_ref() == Some(&view.group));
        let awaited = client.awaited(&view.group)?;
        for change in
            waiting.filter(|change| awaited.iter().all(|id| show::name(id.as_bytes()) != change.subject))
        {
            screen.say(format_args!("  waiting   {change}: `flush` makes it"));
        }
        if !awaited.is_empty() {
            let names: Vec<_> = awaited.iter().map(|client| show::name(client.as_bytes())).collect();
            screen.say(format_args!("  awaited   {}: invited once they are there", names.join(", ")));
        }
    }
    if let Ok(Some(_)) = published {
        for group in session.app.lost_groups().await.unwrap_or_default() {
            screen.say(format_args!("\nYou have lost the group {group} with your last device: ask to be invited again, or `lost --dismiss`."));
        }
    }
    // All notices were listed above, so they are no longer new.
    client.take_new_notices()?;
    for group in session.dgroups() {
        screen.say("");
        if let Err(error) = dgroup(session, &group).await {
            screen.say(format_args!("{}\n  trouble   {error:#}", group.id()));
        }
    }
    Ok(())
}

/// `trouble` is the reason why the view may be out of date.
fn show_group(screen: &Screen, view: &GroupView, called: Option<&str>, trouble: Option<&Error>) {
    screen.say("");
    screen.say(hex::encode(&view.group));
    if let Some(called) = called {
        screen.say(format_args!("  name      {called}"));
    }
    match trouble {
        Some(Error::Call(call)) if call.reason == Some(Reason::GroupNotFound) => {
            screen.say("  gone      this gateway does not know it: it was set up anew, or is another one; `forget` it");
        }
        Some(error) => screen.say(format_args!("  trouble   {error}")),
        None => {}
    }
    match &view.status {
        Status::Active => screen.say(format_args!(
            "  members   {}",
            show::people(&Vec::from_iter(view.members.iter().map(|id| text::name(id))))
        )),
        Status::Joining => screen.say("  joining; not decided yet"),
        Status::Waiting => {
            screen.say("  the branch that you were added on has lost; a member adds you again");
        }
        Status::Stuck { seq, reason } => {
            screen.say(format_args!("  stuck at entry {seq} ({reason}); `rejoin` it"));
        }
        Status::Left(LeftReason::Removed { by }) => {
            screen.say(format_args!("  removed by {}", show::name(by)))
        }
        Status::Left(LeftReason::RemovedUnseen) => screen.say("  removed while away"),
        Status::Left(LeftReason::Left) => screen.say("  left"),
        Status::Left(LeftReason::NeverJoined) => screen.say("  never joined: it was refused"),
        Status::Closed => screen.say("  closed"),
    }
    let settled = if view.provisional { "; provisional: on a branch, not settled yet" } else { "" };
    screen.say(format_args!("  epoch     {} (entry {}{settled})", view.epoch, view.seq));
    if view.kind == GroupKind::Demls {
        screen.say("  kind      demls: goes on without a quorum");
    }
    if view.retained_states > 1 {
        screen.say(format_args!(
            "  states    {} are kept until everybody has read up to here",
            view.retained_states
        ));
    }
    if view.repairing {
        screen.say("  repair    something is done again, because a branch has lost");
    }
    if !view.epoch_authenticator.is_empty() {
        // Members with the same value have the same state (RFC 9420 section 8.7).
        screen.say(format_args!(
            "  agreement {}",
            hex::encode(&view.epoch_authenticator[..view.epoch_authenticator.len().min(8)])
        ));
    }
    if view.outbox > 0 {
        screen.say(format_args!("  waiting   {} to be sent", view.outbox));
    }
    if view.commit_pending {
        screen.say("  pending   a change of yours is not decided yet");
    }
    if view.leaving {
        screen.say("  leaving   until another member commits it");
    }
}

/// Shows a DiMLS group, and the state of each member's Send Group.
pub(super) async fn dgroup(session: &Session, group: &Group) -> anyhow::Result<()> {
    let AnyGroupId::Dimls(id) = group.id() else { bail!("the group is not of kind `dimls`; see `status`") };
    let (dgroup, screen) = (session.app.dgroups().session(id)?, &session.screen);
    dgroup.caught_up(CATCH_UP_TIMEOUT).await;
    // Catching up may have added members, who wait for those commits.
    let _ = timeout(SEND_TIMEOUT, dgroup.flushed()).await;
    let view = dgroup.with(|dgroup| dgroup.view());
    let is_outdated = dgroup.with(|dgroup| dgroup.is_outdated());
    screen.say(hex::encode(view.id.0));
    if let Some(name) = group.local_name()? {
        screen.say(format_args!("  name      {name}"));
    }
    screen.say("  kind      dimls: needs no order and no quorum");
    if let Some(next) = dgroup.with(|dgroup| dgroup.successor()) {
        screen.say(format_args!("  successor {}", hex::encode(next.0)));
    }
    let trouble = group
        .problem()?
        .map(|problem| problem.message)
        .or_else(|| is_outdated.then(|| DimlsError::other_device().to_string()));
    if let Some(trouble) = trouble {
        screen.say(format_args!("  trouble   {trouble}"));
    }
    if let Some(by) = &view.removed_by {
        screen.say(format_args!("  removed by {}; ask for a new group", show::name(by.as_bytes())));
    }
    screen
        .say(format_args!("  own Send Group in epoch {}; {} items wait to be sent", view.epoch, view.outbox));
    for peer in &view.peers {
        let standing = match (peer.lost, peer.in_own_group, peer.entered) {
            _ if !view.members.contains(&peer.client) => "removed",
            (true, ..) => "cannot be followed until it has added this client again",
            (_, false, _) => "has not come yet",
            (_, _, None) => "has not added this client yet",
            _ => "reads and is read",
        };
        screen.say(format_args!(
            "  {:<16} {standing}; epoch {}, its latest update {}, taken in up to {}; {} items wait",
            show::name(peer.client.as_bytes()),
            peer.entered.unwrap_or_default(),
            peer.updated,
            peer.taken.unwrap_or_default(),
            peer.waiting
        ));
    }
    Ok(())
}
