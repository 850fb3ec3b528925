//! A group that is never split, and everything that may happen to it: it has one state at a time.

mod accepted;
mod commit;
mod create;
mod follow;
mod group_info;
mod intent;
mod join;
mod key_package;
mod leaves;
mod membership;
mod message_provider;
mod plan;
pub(crate) mod roles;
mod roster;
mod send;
mod timeline;
mod work;

pub use self::intent::{Intent, Invitee, MemberId};
pub(crate) use self::{
    accepted::AcceptedEntry,
    commit::{build as build_commit, encode},
    create::{create, first_record, join_config, sender_ratchets, wire_format},
    follow::{apply, went_back},
    join::{External, ExternalJoinReason, Invitation, Published, join_external, join_welcome},
    key_package::{Requirements, check_addable, read_key_package},
    leaves::{DueLeaf, Seat, due_leaves, identities, is_deserted, is_large, keeps_a_leaf, members, seats},
    membership::membership_state,
    plan::{Draft, Plan, Refs, Waiting, is_removal, is_taken},
    roles::RoleChange,
    roster::{MemberKey, Roster},
    send::{encrypt, sent},
    work::{GroupWork, OpenState},
};
