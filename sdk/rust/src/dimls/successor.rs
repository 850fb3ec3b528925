//! A DGroup keeps its members, so with others it goes on in a new one. A member says which in an ordinary message of the old one: that is
//! signed by a member, and people read it also with clients that do not know it.

use group_log::dimls::DgroupId;

const BEFORE: &str = "This group goes on in the DiMLS group ";

/// The message that names `successor`.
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
