//! Things as a person reads them.

use concordat_proto::log::v1::Reason;
use group_log::person::{DEVICE_MARK, split};
use mls_client::{
    ClientId, Error, GroupId, GroupKind, GroupView, LeftReason, Status,
    app::{Group, MessageInfo},
    text::parse_name,
    transport::Mode,
};
use time::OffsetDateTime;

use super::{screen::Screen, session::Session};

/// A client's name. One that could pass for this client, for the program or for several names is quoted.
pub(super) fn name(id: &[u8]) -> String {
    let name = mls_client::text::name(id);
    let misleads = split(id).0 == b"you"
        || name.starts_with(['*', '|', '"'])
        || name.contains(": ")
        || name.contains(", ");
    if misleads { format!("\"{}\"", name.replace('"', "\\\"")) } else { name }
}

/// Who has said something that was not sent from here. This person's other named devices are `you`.
pub(super) fn speaker(id: &[u8], me: &ClientId) -> String {
    match split(id) {
        (person, Some(device)) if person == me.person().as_bytes() && id != me.as_bytes() => {
            format!("you{DEVICE_MARK}{device}")
        }
        _ => name(id),
    }
}

/// A name as the layer for apps shows it, quoted like any other.
pub(super) fn person(shown: &str) -> String {
    name(parse_name(shown).as_ref().map_or(shown.as_bytes(), ClientId::as_bytes))
}

/// The sender and the text of a message. A post that was edited, or that has more than text, is shown as in the timeline.
pub(super) fn message(session: &Session, group: &Group, message: &MessageInfo) -> String {
    let item = message.message_id.as_ref().and_then(|id| group.item(id).ok()?);
    if let Some(item) =
        item.filter(|item| item.is_edited || item.reply_to.is_some() || !item.attachments.is_empty())
    {
        return super::timeline::describe(&item);
    }
    let who = match parse_name(&message.sender) {
        _ if message.id.is_some() => "you".into(),
        Ok(sender) => speaker(sender.as_bytes(), session.client.id()),
        Err(_) => person(&message.sender),
    };
    format!("{who}: {}", message.text)
}

/// Milliseconds since 1970 as RFC 3339 has them, in UTC and to the second.
pub(super) fn time(ms: Option<u64>) -> String {
    match ms.and_then(|ms| OffsetDateTime::from_unix_timestamp((ms / 1000).try_into().ok()?).ok()) {
        Some(at) => format!("{}T{:02}:{:02}:{:02}Z", at.date(), at.hour(), at.minute(), at.second()),
        None => "-".into(),
    }
}

/// Several names.
pub(super) fn names(ids: &[Vec<u8>]) -> String {
    ids.iter().map(|id| name(id)).collect::<Vec<_>>().join(", ")
}

/// That an invitation was dropped.
pub(super) fn unusable_invitation(group: &GroupId, reason: &str) -> String {
    format!("* an invitation to a group ({:.8}) cannot be used: {reason}", hex::encode(group))
}

/// What a gateway's mode means for a group.
pub(super) fn mode(mode: Mode) -> &'static str {
    match mode {
        Mode::Ordered => "the group is ordered by a quorum: what is accepted is final",
        Mode::Suspect => "the quorum is perhaps lost; what you do waits",
        Mode::Forked => "no quorum: the group goes on here by itself, and what is accepted is provisional",
        Mode::Reconciling => "the quorum is back; branches are being brought together",
        Mode::Unspecified => "the gateway is in a mode that this program does not know",
    }
}

/// A group in `status`: what this client calls it, and why nothing newer is known of it.
pub(super) fn group(screen: &Screen, view: &GroupView, called: Option<&str>, trouble: Option<&Error>) {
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
        Status::Active => screen.say(format_args!("  members   {}", names(&view.members))),
        Status::Joining => screen.say("  joining; not decided yet"),
        Status::Waiting => {
            screen.say("  the branch that you were added on has lost; a member adds you again");
        }
        Status::Stuck { seq, reason } => {
            screen.say(format_args!("  stuck at entry {seq} ({reason}); `rejoin` it"));
        }
        Status::Left(LeftReason::Removed { by }) => screen.say(format_args!("  removed by {}", name(by))),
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
        // Members who see the same here agree on everything (RFC 9420 section 8.7).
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_shown_whatever_the_service_says() {
        assert_eq!(time(Some(1_709_210_096_999)), "2024-02-29T12:34:56Z");
        assert_eq!([time(None), time(Some(u64::MAX))], ["-", "-"]);
    }

    #[test]
    fn no_name_passes_for_another_speaker() {
        assert_eq!(name(b"ann"), "ann");
        assert_eq!(name(b"you"), r#""you""#);
        assert_eq!(name(b"you;device=pad"), r#""you;device=pad""#);
        assert_eq!(name(b"* bob has gone"), r#""* bob has gone""#);
        assert_eq!(name(br#"ann: pay "me""#), r#""ann: pay \"me\"""#);
    }
}
