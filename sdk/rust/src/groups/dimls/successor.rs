//! Successor groups. Members cannot be added to a DGroup, so a different set of members continues in a new
//! one. A member announces the successor in an ordinary message in the old group. That message is signed by a
//! member, and stays readable in clients that do not support successors.

use group_log::dimls::DgroupId;

const BEFORE: &str = "This group goes on in the DiMLS group ";

/// Returns the message that announces `successor`.
pub fn announcement(successor: &DgroupId) -> String {
    format!("{BEFORE}{}", hex::encode(successor.0))
}

/// The group that a message names, if it is an [`announcement`].
pub(super) fn announced(message: &[u8]) -> Option<DgroupId> {
    let mut id = [0; 32];
    hex::decode_to_slice(message.strip_prefix(BEFORE.as_bytes())?, &mut id).ok()?;
    Some(DgroupId(id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_announcement_names_a_successor() {
        let (id, text) = (DgroupId([7; 32]), announcement(&DgroupId([7; 32])));
        assert_eq!(announced(text.as_bytes()), Some(id));
        for other in [&text[1..], &text[..text.len() - 2], &format!("{text}00"), BEFORE] {
            assert_eq!(announced(other.as_bytes()), None);
        }
    }
}
