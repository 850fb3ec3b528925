//! What the roster says about the author of a message that a `Side` or `Late` mark lists.

use super::{Act, AuthorDevice, Person, Replica, Seen};
use crate::{
    flags::Flags,
    ids::{ClientId, StateId},
    roles::{Right, Role},
};

/// The standing of a message's author at the place where the log records the message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Standing {
    /// The roster has begun after the message's branch, or has never heard of its author.
    #[default]
    Unknown = 0,
    /// The author may send it.
    Permitted = 1,
    /// The author is out, has been since the fork, or may no longer rename the group. A post still counts, and anything else only if a handshake has listed it.
    Lapsed = 2,
    /// The author is banned, or only a banned person or a revoked device has added them. It does not count.
    Banned = 3,
    /// The author may send it, and is an admin.
    Admin = 4,
}

impl Standing {
    /// Returns whether the author may send the message.
    pub fn is_permitted(self) -> bool {
        matches!(self, Self::Permitted | Self::Admin)
    }

    /// Returns the value with this number. An unknown number says nothing.
    pub fn from_index(index: u8) -> Self {
        [Self::Permitted, Self::Lapsed, Self::Banned, Self::Admin]
            .into_iter()
            .find(|of| *of as u8 == index)
            .unwrap_or_default()
    }
}

impl Replica {
    /// Returns whether this replica has every decision of a branch that leaves the log at the sequence number `anchor`.
    pub fn can_judge(&self, anchor: u64) -> bool {
        !self.roster().is_too_old(&Seen { position: anchor, ..Seen::default() })
    }

    /// Judges a message with these flags in the state `parent`, whose branch leaves the log at `anchor`. `device` is what its report says.
    pub fn standing(
        &self,
        (parent, anchor): (StateId, u64),
        author: &ClientId,
        device: AuthorDevice,
        flags: Flags,
    ) -> Standing {
        let (person, roles) = (Person::of(author), self.roster().roles());
        if self.can_judge(anchor) && self.is_silenced(&person, anchor) {
            return Standing::Banned;
        }
        if !self.can_judge(anchor) || !self.knows(&person) {
            return Standing::Unknown;
        }
        let has_right = !flags.has(Flags::NAME)
            || roles.is_none_or(|roles| roles.check(person.as_bytes(), Right::SetPolicy).is_ok());
        let is_in = match device {
            AuthorDevice::RetiredAfterwards => {
                self.has_left(&person) || self.holds(&Act::Invite(person.clone()))
            }
            _ => self.includes(author) && !self.has_returned_elsewhere(author, (parent, anchor)),
        };
        let may_stand_in =
            self.tree.roles.as_ref().is_some_and(|of| of.role(person.as_bytes()) == Role::Admin);
        if !(is_in && has_right) {
            Standing::Lapsed
        } else if self.holds(&Act::Promote(person))
            || (may_stand_in && self.admin_devices().contains(&author.to_bytes()))
        {
            Standing::Admin
        } else {
            Standing::Permitted
        }
    }
}
