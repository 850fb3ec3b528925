//! Commands that do one thing and end.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context, anyhow, bail};
use concordat_proto::log::v1::Reason;
use group_log::person::person_of;
use mls_client::{
    AnyGroupId, Committed, Error, EventKind, GroupId, GroupKind, Invited, KeyPackageCount, NewGroup, Place,
    Policy, Status, dimls::Records, limits::WELCOME_WAIT, text::fingerprint,
};
use tokio::time::timeout;
use tonic::Code;

use super::{
    args::{GroupArg, KindArg},
    dimls, people, roles,
    session::{Session, client_ids, own_id},
    show,
};

/// How long a message to a DeMLS group waits for the invitation of those who were not there before.
const AWAITED_WAIT: Duration = Duration::from_secs(1);

pub(super) async fn identity(
    session: &Session,
    name: Option<&str>,
    device: Option<&str>,
) -> anyhow::Result<()> {
    let (me, state, screen) = (session.name(), session.state.display(), &session.screen);
    if name.map(|name| own_id(name, device)).transpose()?.is_some_and(|id| id != *session.client.id()) {
        bail!("{state} already has the identity of {me}; use it, or choose another file with --state");
    }
    screen.say(format_args!("You are {me}. The identity is in {state}."));
    if name.is_none() {
        screen.note(format_args!("Your key is {}.", fingerprint(session.client.identity()?.signature_key())));
        return Ok(());
    }
    let published = match session.reach().await {
        Ok(()) => publish(session).await,
        Err(error) => Err(error.into()),
    };
    match published.context(
        "the identity is stored, but others cannot invite it before its KeyPackages are published; run `join` to retry",
    )? {
        Some(count) => {
            screen.say(format_args!("Others can invite you: {} KeyPackages are published.", count.one_time));
            if session.client.id().device().is_some() {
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

/// Lets others invite this client. Nothing where nobody is invited.
pub(super) async fn publish(session: &Session) -> Result<Option<KeyPackageCount>, Error> {
    match session.client.replenish_key_packages().await {
        Err(Error::Call(error)) if error.code == Code::Unimplemented => Ok(None),
        published => published.map(Some),
    }
}

pub(super) async fn create(
    session: &Session,
    kind: KindArg,
    name: Option<&str>,
    region: Option<&str>,
    policy: Policy,
) -> anyhow::Result<()> {
    let kind = match kind {
        KindArg::Mls => GroupKind::Mls,
        KindArg::Demls => GroupKind::Demls,
        KindArg::Dimls => bail!("a group of kind `dimls` is not created in a log"),
    };
    session.reach().await?;
    let group = session.client.new_group_id(region).await?;
    if let Err(error) = session.client.create_group(NewGroup { id: Some(group.clone()), kind, policy }).await
    {
        // The user is told that it has failed, so it must not appear later. Nobody else knows its id.
        let _ = session.client.abandon_group(&group);
        return Err(error.into());
    }
    session.screen.say(hex::encode(&group));
    session.screen.note("The group exists, with you in it. Add somebody with `invite NAME`.");
    if name.is_some() {
        session.give_name(&AnyGroupId::Logged(group), name)?;
    }
    Ok(())
}

pub(super) async fn invite(session: &Session, names: &[String], group: &GroupArg) -> anyhow::Result<()> {
    let clients = client_ids(names)?;
    let group = session.logged(group.id.as_deref(), "invite into").await?;
    let bar = session.screen.progress(clients.len());
    let invite = session.client.invite_with_progress(&group, &clients, |done| bar.set_position(done as u64));
    let invited = session.change(Some(&group), invite).await;
    bar.finish_and_clear();
    let Invited { committed, mut missing, .. } = invited?;
    let is_absent = |error: &Error| matches!(error, Error::Call(call) if call.reason == Some(Reason::KeyPackagesExhausted));
    // After a gateway was set up anew, its users come back one by one. Elsewhere an unknown name is a mistake.
    if missing.iter().any(|missing| is_absent(&missing.reason)) && session.is_anew().await? {
        let (absent, refused): (Vec<_>, Vec<_>) =
            missing.into_iter().partition(|missing| is_absent(&missing.reason));
        let absent: Vec<_> = absent.into_iter().map(|missing| missing.client).collect();
        session.client.await_clients(&group, &absent)?;
        for client in &absent {
            session.screen.note(format_args!(
                "{} has not come to this gateway since it was set up anew, and is invited then: by your next command, or while you `watch`.",
                show::name(client.as_bytes())
            ));
        }
        missing = refused;
        if missing.is_empty() && committed == Committed::NothingToDo {
            return Ok(());
        }
    }
    if missing.len() < clients.len() {
        report(session, &group, &committed)?;
        if committed == Committed::NothingToDo {
            session.screen.note(format_args!(
                "A member that has lost the group gets back in with `rejoin --group {}`; or `remove` it, then `invite` it.",
                hex::encode(&group)
            ));
        }
    }
    let reasons: Vec<_> = missing.iter().map(|missing| missing.reason.to_string()).collect();
    if reasons.is_empty() { Ok(()) } else { Err(anyhow!(reasons.join("; "))) }
}

/// Invites those who were not there before. Says who has come.
pub(super) async fn invite_awaited(session: &Session, group: &GroupId) -> Result<(), Error> {
    let awaited = session.client.awaited(group)?;
    if session.client.invite_awaited(group).await?.is_some() {
        let still = session.client.awaited(group)?;
        for client in awaited.iter().filter(|client| !still.contains(client)) {
            session.screen.note(format_args!("* {} is there, and is invited", show::name(client.as_bytes())));
        }
    }
    Ok(())
}

pub(super) async fn remove(session: &Session, names: &[String], group: &GroupArg) -> anyhow::Result<()> {
    let clients = client_ids(names)?;
    let group = session.logged(group.id.as_deref(), "remove anybody from").await?;
    session.client.await_no_more(&group, &clients)?;
    let members: BTreeSet<_> = session.client.group(&group)?.members.into_iter().collect();
    let mut events = session.client.events();
    let committed = session.change(Some(&group), session.client.remove(&group, &clients)).await?;
    let removed = std::iter::from_fn(|| events.try_recv().ok()).filter_map(|event| match event.kind {
        EventKind::MemberRemoved { member } if event.group == group => Some(member),
        _ => None,
    });
    let members: BTreeSet<_> = members.into_iter().chain(removed).collect();
    let people: BTreeSet<_> = members.iter().map(|member| person_of(member)).collect();
    let is_in = |id: &[u8]| members.contains(id) || people.contains(id);
    for client in clients.iter().filter(|client| !is_in(client.as_bytes())) {
        session.screen.note(format_args!("{} is not in the group.", show::name(client.as_bytes())));
    }
    report(session, &group, &committed)
}

pub(super) async fn update(session: &Session, group: &GroupArg) -> anyhow::Result<()> {
    if let AnyGroupId::Dimls(id) = session.group(group.id.as_deref()).await? {
        return dimls::update(session, &id).await;
    }
    let group = session.logged(group.id.as_deref(), "update").await?;
    session.reach_for(&group).await?;
    let committed = session.client.update(&group).await?;
    report(session, &group, &committed)
}

fn report(session: &Session, group: &GroupId, committed: &Committed) -> anyhow::Result<()> {
    let screen = &session.screen;
    match committed {
        Committed::Accepted { seq, epoch, attempts: 1 } => {
            screen.say(format_args!("Accepted as entry {seq}; epoch {epoch}."));
        }
        Committed::Accepted { seq, epoch, attempts } => {
            screen.say(format_args!(
                "Accepted as entry {seq}, built again {} times because others were first; epoch {epoch}.",
                attempts - 1
            ));
        }
        Committed::Provisional { epoch, .. } => {
            screen.say(format_args!(
                "Accepted without a quorum, provisionally: epoch {epoch}. What becomes of it is known later."
            ));
        }
        Committed::NothingToDo => screen.say("There was nothing left to do."),
    }
    screen.say(format_args!("Members: {}", show::names(&session.client.group(group)?.members)));
    Ok(())
}

pub(super) async fn join(session: &Session, wait: u64) -> anyhow::Result<()> {
    session.reach().await?;
    let has_cluster = publish(session).await?.is_some();
    let joined =
        if has_cluster { join_waiting(session, Duration::from_secs(wait)).await? } else { Vec::new() };
    for group in &joined {
        session.client.confirm_group(group)?;
        session.screen.say(hex::encode(group));
        match session.client.sync(group).await {
            Ok(view) if view.status == Status::Active => {
                session.screen.note(format_args!("Joined. Members: {}", show::names(&view.members)));
            }
            Ok(_) => session.screen.note("Joined, but you are no member now: see `status`."),
            Err(error) => session.screen.note(format_args!("Joined, but it cannot be read now: {error}")),
        }
    }
    let mut others = dimls::join_if_served(session).await?;
    if has_cluster && session.client.id().device().is_some() && people::can_list_own_groups(session).await {
        others += people::join_own_groups(session).await?;
    }
    if joined.is_empty() && others == 0 {
        let person = show::name(session.client.id().person().as_bytes());
        session.screen.say(format_args!("No invitation waits. Ask a member to run `invite {person}`."));
        session
            .screen
            .note("If you are a member and have lost the group, ask for its id: `rejoin --group ID`.");
        if !session.client.invitations()?.is_empty() {
            session.screen.note("Invitations that came earlier have no answer yet: see `invitations`.");
        }
    }
    Ok(())
}

/// Takes in the invitations that wait, and names those that cannot be used.
pub(super) async fn join_waiting(session: &Session, quiet: Duration) -> Result<Vec<GroupId>, Error> {
    let mut events = session.client.events();
    let joined = session.client.join_waiting(quiet).await;
    while let Ok(event) = events.try_recv() {
        if let EventKind::WelcomeUnusable { reason } = event.kind {
            session.screen.note(show::unusable_invitation(&event.group, &reason));
        }
    }
    joined
}

pub(super) async fn send(
    session: &Session,
    text: &[String],
    is_quiet: bool,
    group: &GroupArg,
) -> anyhow::Result<()> {
    let group = match session.group(group.id.as_deref()).await? {
        AnyGroupId::Logged(group) => group,
        AnyGroupId::Dimls(_) if is_quiet => {
            bail!("a group of kind `dimls` has no quiet messages: omit --quiet")
        }
        AnyGroupId::Dimls(id) => return dimls::send(session, &id, text).await,
    };
    session.reach_for(&group).await?;
    session.client.sync(&group).await?;
    // Inviting needs the nodes, which a message to a DeMLS group must not wait for.
    if !session.may_branch(&group) {
        invite_awaited(session, &group).await?;
    } else if let Ok(Err(error)) = timeout(AWAITED_WAIT, invite_awaited(session, &group)).await {
        tracing::debug!(%error, "nobody who was awaited is invited now");
    }
    let sent = match is_quiet {
        true => session.client.send_quietly(&group, text.join(" ")).await?,
        false => session.client.send(&group, text.join(" ")).await?,
    };
    let stored = session.client.messages(&group, sent.seq - 1, 1)?;
    session.screen.say(match stored.first().map(|message| message.place) {
        Some(Place::Canonical { seq }) => format!("Sent as entry {seq} in epoch {}.", sent.epoch),
        _ => format!(
            "Sent on a branch in epoch {}, provisionally: members elsewhere read it once it has reached the log.",
            sent.epoch
        ),
    });
    // If they cannot be renewed now, they are later.
    let _ = session.client.renew_old_keys(&group).await;
    Ok(())
}

pub(super) async fn leave(session: &Session, group: &GroupArg) -> anyhow::Result<()> {
    if let AnyGroupId::Dimls(_) = session.group(group.id.as_deref()).await? {
        bail!(
            "use `dgroup delete` to leave a group of kind `dimls`; that also deletes its messages from this device"
        );
    }
    let group = session.logged(group.id.as_deref(), "leave").await?;
    session.change(Some(&group), session.client.leave(&group)).await?;
    session.screen.say(match session.client.group(&group)?.status {
        Status::Closed => "You were the only member, so the group is closed.",
        _ => "The others were asked to let you go; `watch` until one of them has committed it.",
    });
    Ok(())
}

pub(super) async fn rejoin(session: &Session, group: &GroupArg) -> anyhow::Result<()> {
    session.reach().await?;
    let group = match (session.group(group.id.as_deref()).await, &group.id) {
        (Ok(AnyGroupId::Logged(group)), _) => group,
        (Ok(AnyGroupId::Dimls(_)), _) => {
            bail!(
                "a group of kind `dimls` cannot be rejoined: run `watch`, and the other members add you again"
            )
        }
        // A group that this client does not know yet, by its whole id.
        (Err(unknown), Some(id)) => match hex::decode(id).ok().and_then(|id| GroupId::new(id).ok()) {
            Some(group) => group,
            None => return Err(unknown),
        },
        (Err(unknown), None) => return Err(unknown),
    };
    session.client.rejoin(&group).await?;
    let members = session.client.group(&group)?.members;
    session.screen.say(format_args!("Joined. Members: {}", show::names(&members)));
    Ok(())
}

pub(super) async fn status(session: &Session) -> anyhow::Result<()> {
    let (client, screen) = (&session.client, &session.screen);
    screen.say(format_args!("You are {}, at {}.", session.name(), session.gateway));
    let published = match session.reach().await {
        Ok(()) => publish(session).await,
        Err(error) => Err(error.into()),
    };
    match &published {
        Ok(Some(count)) => {
            screen.say(format_args!("Others can invite you: {} KeyPackages are published.", count.one_time));
        }
        Ok(None) => screen.say("This gateway has no cluster: it serves groups of kind `dimls` only."),
        Err(error) => screen.say(format_args!("Showing the last known state: {error}")),
    }
    if let Ok(Some(_)) = published {
        // Whoever was invited meanwhile sees that group, too.
        let _ = join_waiting(session, WELCOME_WAIT).await;
    }
    for view in client.groups()? {
        // Shows the newest where the gateway can be reached, and what is known where it cannot.
        let current = match &published {
            Ok(Some(_)) => client.sync(&view.group).await,
            _ => Ok(view.clone()),
        };
        let current = match current {
            Ok(_) if published.is_ok() => {
                // What cannot be done now is done later.
                let _ = invite_awaited(session, &view.group).await;
                let _ = client.renew_old_keys(&view.group).await;
                client.group(&view.group)
            }
            known => known,
        };
        let name = client.group_name(&view.group)?;
        show::group(screen, current.as_ref().unwrap_or(&view), name.as_deref(), current.as_ref().err());
        if let Some(name) = client.shared_name(&view.group)? {
            screen.say(format_args!("  called    {name:?}"));
        }
        // Who is no member has no state to find them in.
        if let Ok(Some(roles)) = client.roles(&view.group) {
            roles::list(screen, &roles);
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
        for group in client.lost_groups().await.unwrap_or_default() {
            screen.say(format_args!("\nYou have lost the group {} with your last device: ask to be invited again, or `lost --dismiss`.", hex::encode(&group)));
        }
    }
    // They were all listed.
    client.take_new_notices()?;
    for id in Records::dgroups(client)? {
        screen.say("");
        dimls::status(session, &id).await?;
    }
    Ok(())
}
