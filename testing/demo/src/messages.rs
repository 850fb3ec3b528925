//! What was said in a group of act one: the application messages of its log, with the members entitled to each.

use std::collections::BTreeMap;

use group_log::{Content, Entry};
use testbed::check::conversation::Conversation;

use crate::{limits::ALL_MESSAGES, roster::Timeline, world::Group};

/// The log holds only ciphertext, so the text of each entry comes from its author's store.
///
/// Entitled are the members of the message's epoch who stayed members until it came into the log. One that was removed in between has
/// deleted its keys, as it must.
pub(crate) fn of_log(
    group: &Group,
    log: &[Entry],
    timeline: &Timeline,
    wrong: &mut Vec<String>,
) -> Conversation {
    let mut stored = BTreeMap::new();
    for member in &group.members {
        // The check of the conversation reports a store that cannot be read.
        for message in member.client.messages(&group.id, 0, ALL_MESSAGES).unwrap_or_default() {
            stored.insert((member.id().as_bytes(), message.seq), message);
        }
    }
    let mut conversation = Conversation::default();
    for entry in log.iter().filter(|entry| matches!(entry.content, Content::Application { .. })) {
        let at = format!("message {} of epoch {}", entry.seq, entry.epoch);
        let Some(entitled) = timeline.members_throughout(entry.epoch, entry.seq) else {
            wrong.push(format!("{at}: nobody knows who the members were"));
            continue;
        };
        let author = entry.author.as_ref().map_or(&[][..], |author| author.as_bytes());
        let own = stored.get(&(author, entry.seq));
        if own.is_some_and(|own| own.item.is_none()) {
            wrong.push(format!("{at}: its author does not know it as its own"));
        }
        // An author that was removed before its message came into the log has stopped following. The readers must still agree.
        match own.or_else(|| entitled.iter().find_map(|member| stored.get(&(&member[..], entry.seq)))) {
            Some(message) if message.epoch == entry.epoch => {
                conversation.say(author, message.body.clone(), entitled);
            }
            Some(_) => wrong.push(format!("{at}: it is stored with another epoch")),
            None if entitled.is_empty() => {}
            None => wrong.push(format!("{at}: nobody has read it")),
        }
    }
    conversation
}
