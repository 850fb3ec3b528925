//! Code that the kinds of group share. [`work::Work`] chooses between `mls` and `demls`.

mod accepted;
pub(crate) mod changes;
mod crypto;
pub(crate) mod draft;
pub(crate) mod identity;
mod join;
mod key_package;
mod leaves;
mod membership;
pub(crate) mod name;
pub(crate) mod open;
pub(crate) mod outline;
mod plan;
pub(crate) mod provider;
pub(crate) mod roles;
mod roster;
mod setup;
mod storage;
pub(crate) mod substitute;
#[cfg(test)]
mod suite_samples;
mod timeline;
pub(crate) mod wire;
pub(crate) mod work;

pub(crate) use self::{
    accepted::AcceptedEntry,
    join::{External, Invitation, Published, read_welcome},
    key_package::{Requirements, check_addable, read_key_package},
    leaves::{
        DueLeaf, Seat, device_of, devices, due_leaves, identities, is_deserted, is_large, keeps_a_leaf,
        leaver, leaving_clients, members, proposed_for_removal, seats,
    },
    plan::{Draft, Plan, Refs, Waiting, is_removal, is_taken},
    setup::{encode, first_record, join_config, sender_ratchets, wire_format},
};
