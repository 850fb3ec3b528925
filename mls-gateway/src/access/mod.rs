//! Who may do what in a group. `group_log::membership` decides, with what `rosters` knows of `mls` groups and [`directory`](crate::directory) of accounts.

mod policy;
mod rosters;
mod rules;

pub(crate) use policy::authorize_policy;
pub(crate) use rosters::{Freshness, Roster, Rosters, Version};
pub(crate) use rules::{Standing, Tenure, has_person, recipients, sets_roles};

/// For whom groups are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    MembersOnly,
    /// For development, where clients are who they say they are: everybody counts as a member, and may do everything.
    Everybody,
}
