//! What the fold tells authors and admins.

use super::{Act, Person};
use crate::{ids::EntryId, roles::Right};

/// Something that did not go as its author wanted. An act without a notice has taken effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// The roster did not permit the act. That is final.
    Refused {
        /// The handshake.
        entry: EntryId,
        /// Its act.
        act: Act,
        /// Why.
        reason: Refusal,
    },
    /// The act has counted, but a more restrictive one holds that has not knowingly replaced it.
    Overridden {
        /// The handshake, which may be an earlier one than that which causes the notice. `None` for an heir's
        /// promotion, and for the oldest of [too many](super::MAX_CONCURRENT_WRITES) equal acts.
        entry: Option<EntryId>,
        /// Its act.
        act: Act,
    },
    /// No admin was left, so this person, the [first](super::Roster::people) member, has become one.
    Heir(Person),
}

/// Why an act does not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The author has left or was removed.
    #[error("the author is no longer a member: ask a member to make the change")]
    AuthorIsOut,
    /// The author's device is excluded or retired.
    #[error("the author's device was removed or revoked: make the change on another device")]
    DeviceIsOut,
    /// The roster does not know all that has happened since the decision was made.
    #[error("the change is too old to be merged: make it again")]
    TooOld,
    /// The author lacks this permission.
    #[error("the author lacks the permission `{}`: ask an admin to make the change", .0.name())]
    Lacks(Right),
    /// The group has no roles, and the author is not a [founder](super::Author::Founder).
    #[error("only the longest-standing member can set the first roles: ask that member")]
    NotFirstMember,
    /// A joiner or the directory wants something that only members may do.
    #[error("only a member can make this change")]
    MembersOnly,
    /// The invitee is banned.
    #[error("the person is banned: an admin has to lift the ban first")]
    Banned,
    /// The person to promote is not a member.
    #[error("the person is not a member: invite them first")]
    TargetIsOut,
    /// The only admin wants to step down.
    #[error("the last admin cannot step down: make another member an admin first")]
    LastAdmin,
    /// The group has as many members, or as many admins and bans, as it can have.
    #[error("the group is at its limit: remove a member, demote an admin or lift a ban first")]
    Full,
    /// The device's owner has as many excluded devices as a person can have.
    #[error("too many devices of this person are excluded: remove the person, or have the device revoked")]
    TooManyDevices,
}
