//! Who may do what in a group. The rules are pure (`rules`, `handshake`, `policy`), and `rosters` knows the members of `mls` groups.

mod handshake;
mod policy;
mod rosters;
mod rules;

pub(crate) use handshake::{Handshake, Violation, judge, judge_create};
pub(crate) use policy::authorize_policy;
pub(crate) use rosters::{Freshness, Roster, Rosters, Version};
pub(crate) use rules::{Act, Denial, Doors, Permission, Standing, Tenure, authorize, has_person};

/// For whom groups are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    MembersOnly,
    /// For development, where clients are who they say they are: everybody counts as a member, and may do everything.
    Everybody,
}
