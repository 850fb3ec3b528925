//! Commands for the identity, and for the members and keys of a group.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context, bail, ensure};
use group_log::person::person_of;
use mls_client::{
    Policy,
    app::{ErrorReason, EventKind, Group, GroupKind, GroupStatus, InviteOutcome, Outcome},
    text,
};
use tokio::time::timeout;

use super::{
    args::GroupArg,
    dimls, people,
    session::{Session, is_dimls, own_id},
    show, status,
};

pub(super) async fn identity(
    session: &Session,
    name: Option<&str>,
    device: Option<&str>,
) -> anyhow::Result<()> {
    let (app, me, state, screen) = (&session.app, session.name(), session.state.display(), &session.screen);
    let wanted = name.map(|name| own_id(name, device)).transpose()?;
    if wanted.is_some_and(|id| text::name(id.as_bytes()) != app.id()) {
        bail!("{state} already has the identity of {me}; use it, or choose another file with --state");
    }
    screen.say(format_args!("You are {me}. The identity is in {state}."));
    if name.is_none() {
        screen.note(format_args!("Your key is {}.", status::own_key(session)?));
        return Ok(());
    }
    const UNPUBLISHED: &str = "the identity is stored, but others cannot invite it before its KeyPackages are published; run `join` to retry";
    session.reach().await.context(UNPUBLISHED)?;
    match app.publish_key_packages().await.context(UNPUBLISHED)? {
        Some(count) => {
            screen.say(format_args!("Others can invite you: {count} KeyPackages are published."));
            if app.id() != app.person() {
                let joined = people::join_own_groups(session).await;
                joined.context("the groups of your other devices are not joined; run `join` to retry")?;
            }
        }
        None => screen.say(
            "This gateway has no cluster: it serves groups of kind `dimls` only, where nobody is invited.",
        ),
    }
    Ok(())
}

pub(super) async fn create(
    session: &Session,
    kind: GroupKind,
    name: Option<&str>,
    region: Option<&str>,
    policy: Policy,
) -> anyhow::Result<()> {
    session.reach().await?;
    let group = session.app.create_now(region, kind, policy).await?;
    session.screen.say(group.id());
    session.screen.note("The group exists, with you in it. Add somebody with `invite NAME`.");
    if name.is_some() {
        session.give_name(&group, name)?;
    }
    Ok(())
}

pub(super) async fn invite(session: &Session, names: &[String], group: &GroupArg) -> anyhow::Result<()> {
    let (group, screen) = (session.with_log(group, "invite into").await?, &session.screen);
    let bar = screen.progress(names.len());
    let invite = group.invite_with_outcome(names, |done| bar.set_position(done as u64));
    let invited = session.change(Some(&group), invite).await;
    bar.finish_and_clear();
    let InviteOutcome { commit, mut missing, .. } = invited?;
    let has_absent = missing.iter().any(|(_, error)| error.reason == ErrorReason::KeyPackagesExhausted);
    // After a reset of the gateway, its users return one by one. Otherwise an unknown name is a mistake.
    if has_absent && session.was_reset().await? {
        let absent = missing.extract_if(.., |(_, error)| error.reason == ErrorReason::KeyPackagesExhausted);
        let absent = Vec::from_iter(absent.map(|(name, _)| name));
        group.await_people(&absent)?;
        for name in &absent {
            screen.note(format_args!(
                "{} has not come to this gateway since it was set up anew, and is invited then: by your next command, or while you `watch`.",
                show::person(name)
            ));
        }
        if missing.is_empty() && commit.is_none() {
            return Ok(());
        }
    } else if has_absent {
        screen.note("A person can be invited after they have run `identity` or `join` at this gateway, which publishes their KeyPackages.");
    }
    if missing.len() < names.len() {
        report(session, &group, commit.as_ref())?;
        if commit.is_none() {
            screen.note(format_args!(
                "A member that has lost the group gets back in with `rejoin --group {}`; or `remove` it, then `invite` it.",
                group.id()
            ));
        }
    }
    let reasons = Vec::from_iter(missing.iter().map(|(_, error)| error.to_string()));
    ensure!(reasons.is_empty(), reasons.join("; "));
    Ok(())
}

/// Invites the awaited people who have returned to the gateway, and names them.
pub(super) async fn invite_awaited(session: &Session, group: &Group) -> anyhow::Result<()> {
    for name in group.invite_awaited().await? {
        session.screen.note(format_args!("* {} is there, and is invited", show::person(&name)));
    }
    Ok(())
}

pub(super) async fn remove(session: &Session, names: &[String], group: &GroupArg) -> anyhow::Result<()> {
    let group = session.group(group).await?;
    if is_dimls(&group) {
        // A DiMLS removal is stored offline too.
        _ = timeout(dimls::CATCH_UP_TIMEOUT, group.sync()).await;
        group.remove(names).await?;
        session.deliver(&group).await?;
        session.screen.say(format_args!("Members: {}", show::members(&group)?));
        return Ok(());
    }
    let (mut members, mut events) = (BTreeSet::from_iter(group.state()?.members), session.app.events());
    let commit = session.change(Some(&group), group.remove_with_outcome(names)).await?;
    // The call first reads the log, which may add the very member that it then removes.
    while let Some(event) = events.try_next() {
        show::warning(&session.screen, &event);
        if let (EventKind::MemberRemoved { member }, true) =
            (event.kind, event.group.as_ref() == Some(&group))
        {
            members.insert(member);
        }
    }
    for name in names.iter().filter(|name| !members.iter().any(|member| covers(name, member))) {
        session.screen.note(format_args!("{} is not in the group.", show::person(name)));
    }
    report(session, &group, commit.as_ref())
}

/// Whether a name that the user has typed is that of a member, or of the member's person.
pub(super) fn covers(typed: &str, member: &str) -> bool {
    let name = text::parse_name(typed).map(|id| text::name(id.as_bytes()));
    name.is_ok_and(|name| name == member || name.as_bytes() == person_of(member.as_bytes()))
}

pub(super) async fn update(session: &Session, group: &GroupArg) -> anyhow::Result<()> {
    let group = session.group(group).await?;
    if !is_dimls(&group) {
        session.reach_for(&group).await?;
        return report(session, &group, group.update_with_outcome().await?.as_ref());
    }
    // A DiMLS update is stored offline too.
    _ = timeout(dimls::CATCH_UP_TIMEOUT, group.sync()).await;
    let item = group.update_with_outcome().await?.and_then(|commit| commit.entry).unwrap_or_default();
    session.deliver(&group).await?;
    session.screen.say(format_args!("Your keys are new from item {item} of your stream on."));
    Ok(())
}

fn report(session: &Session, group: &Group, commit: Option<&Outcome>) -> anyhow::Result<()> {
    session.screen.say(match commit.map(|commit| (commit.entry, commit.epoch, commit.attempts)) {
        Some((Some(entry), epoch, 1)) => format!("Accepted as entry {entry}; epoch {epoch}."),
        Some((Some(entry), epoch, attempts)) => format!(
            "Accepted as entry {entry}, built again {} times because others were first; epoch {epoch}.",
            attempts - 1
        ),
        Some((None, epoch, _)) => format!(
            "Accepted without a quorum, provisionally: epoch {epoch}. What becomes of it is known later."
        ),
        None => "There was nothing left to do.".into(),
    });
    session.screen.say(format_args!("Members: {}", show::members(group)?));
    Ok(())
}

pub(super) async fn join(session: &Session, wait: u64) -> anyhow::Result<()> {
    let (app, screen) = (&session.app, &session.screen);
    session.reach().await?;
    let has_cluster = app.publish_key_packages().await?.is_some();
    let joined = match has_cluster {
        true => session.reporting(app.receive_invitations(Duration::from_secs(wait))).await?,
        false => Vec::new(),
    };
    for group in &joined {
        group.accept()?;
        screen.say(group.id());
        screen.note(match group.sync().await.and_then(|()| group.state()) {
            Ok(state) if state.status == GroupStatus::Member => {
                format!("Joined. Members: {}", show::people(&state.members))
            }
            Ok(_) => "Joined, but you are no member now: see `status`.".into(),
            Err(error) => format!("Joined, but it cannot be read now: {error}"),
        });
    }
    let mut others = dimls::join_if_served(session).await?;
    if has_cluster && people::can_list_own_groups(session).await {
        others += people::join_own_groups(session).await?;
    }
    if joined.is_empty() && others == 0 {
        let person = show::person(&app.person());
        screen.say(format_args!("No invitation waits. Ask a member to run `invite {person}`."));
        screen.note("If you are a member and have lost the group, ask for its id: `rejoin --group ID`.");
        if !app.invitations()?.is_empty() {
            screen.note("Invitations that came earlier have no answer yet: see `invitations`.");
        }
    }
    Ok(())
}

pub(super) async fn leave(session: &Session, group: &GroupArg) -> anyhow::Result<()> {
    let group = session.group(group).await?;
    ensure!(
        !is_dimls(&group),
        "use `dgroup delete` to leave a group of kind `dimls`; that also deletes its messages from this device"
    );
    session.change(Some(&group), group.leave()).await?;
    session.screen.say(match group.state()?.status {
        GroupStatus::Closed => "You were the only member, so the group is closed.",
        GroupStatus::Left | GroupStatus::Removed => "You are out of the group.",
        _ => "The others were asked to let you go; `watch` until one of them has committed it.",
    });
    Ok(())
}

pub(super) async fn rejoin(session: &Session, wanted: &GroupArg, trust_gateway: bool) -> anyhow::Result<()> {
    session.reach().await?;
    // A whole id may be that of a group that this client does not know yet.
    let by_id = |unknown| wanted.id.as_ref().and_then(|id| session.app.group(id).ok()).ok_or(unknown);
    let group = session.group(wanted).await.or_else(by_id)?;
    ensure!(
        !is_dimls(&group),
        "a group of kind `dimls` cannot be rejoined: run `watch`, and the other members add you again"
    );
    group.rejoin(trust_gateway).await?;
    session.screen.say(format_args!("Joined. Members: {}", show::members(&group)?));
    Ok(())
}
