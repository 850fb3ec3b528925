//! Formats names, messages and events for the user.

use group_log::person::{DEVICE_MARK, split};
use mls_client::{
    ClientId,
    app::{App, Event, EventKind, Group, MessageInfo},
    text::parse_name,
};
use time::OffsetDateTime;

use super::screen::Screen;

/// A client's name. One that could pass for this client, for the program or for several names is quoted.
pub(super) fn name(id: &[u8]) -> String {
    let name = mls_client::text::name(id);
    let misleads = split(id).0 == b"you"
        || name.starts_with(['*', '|', '"'])
        || name.contains(": ")
        || name.contains(", ");
    if misleads { format!("\"{}\"", name.replace('"', "\\\"")) } else { name }
}

/// The sender of a message from another device. This person's other named devices are `you`.
pub(super) fn speaker(app: &App, sender: &str, is_own: bool, device: Option<&str>) -> String {
    match device {
        Some(device) if is_own && sender != app.id() => format!("you{DEVICE_MARK}{device}"),
        _ => person(sender),
    }
}

/// Like [`name`], for a name from the app layer.
pub(super) fn person(shown: &str) -> String {
    name(parse_name(shown).as_ref().map_or(shown.as_bytes(), ClientId::as_bytes))
}

/// The sender and the text of a message. A post that was edited, or that has more than text, is shown as in the timeline.
pub(super) fn message(app: &App, group: &Group, message: &MessageInfo) -> String {
    let item = message.message_id.as_ref().and_then(|id| group.item(id).ok()?);
    if let Some(item) =
        item.filter(|item| item.is_edited || item.reply_to.is_some() || !item.attachments.is_empty())
    {
        return super::timeline::describe(&item);
    }
    let who = match message.id {
        Some(_) => "you".into(),
        None => speaker(app, &message.sender, message.is_own, message.device.as_deref()),
    };
    format!("{who}: {}", message.text)
}

/// Formats milliseconds since 1970 as in RFC 3339, in UTC and to the second.
pub(super) fn time(ms: Option<u64>) -> String {
    match ms.and_then(|ms| OffsetDateTime::from_unix_timestamp((ms / 1000).try_into().ok()?).ok()) {
        Some(at) => format!("{}T{:02}:{:02}:{:02}Z", at.date(), at.hour(), at.minute(), at.second()),
        None => "-".into(),
    }
}

/// A list of names from the app layer.
pub(super) fn people(names: &[String]) -> String {
    Vec::from_iter(names.iter().map(|name| person(name))).join(", ")
}

/// The members of a group.
pub(super) fn members(group: &Group) -> anyhow::Result<String> {
    Ok(people(&group.state()?.members))
}

/// A group's local name, or else the beginning of its id.
pub(super) fn called(group: &Group) -> String {
    group.local_name().ok().flatten().unwrap_or_else(|| format!("{:.8}", group.id().to_string()))
}

/// Prints an event that the user has to see even if no command watches its group. Ignores all others.
pub(super) fn warning(screen: &Screen, event: &Event) {
    let mut group = event.group.as_ref().map(called);
    let text = match &event.kind {
        EventKind::Notice { message } => message.clone(),
        EventKind::RolesChanged => "the group's roles have changed".into(),
        EventKind::Renamed { name, .. } if name.is_empty() => "the group is unnamed again".into(),
        EventKind::Renamed { by, name } => format!("the group name is now {name:?} (received from {by})"),
        EventKind::ChangeFailed { change, error } => {
            group = change.group_id.as_ref().map(|id| format!("{id:.8}"));
            error.message.clone()
        }
        EventKind::Problem { error } | EventKind::Unreadable { error, .. } => error.message.clone(),
        _ => return,
    };
    match group {
        Some(group) => screen.note(format_args!("* {text} (group {group})")),
        None => screen.note(format_args!("* {text}")),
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
