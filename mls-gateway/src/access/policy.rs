//! Which changes of a group's policy a member may make. Pure.

use std::collections::BTreeSet;

use concordat_proto::log::v1::Policy;
use group_log::{ClientId, limits::MAX_TURN_MEMBERS};

use crate::{error::GatewayError, metrics};

/// Why a policy is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PolicyDenial {
    #[error(
        "only the group's creator may shorten retention, because it deletes entries that others may not \
         have read: leave retain_entries and retain_hours unchanged"
    )]
    ShorterRetention,
    #[error("the turn order includes a client that is not a member: list the members of this epoch")]
    TurnOfNobody,
    #[error("only the group's creator may omit members from the turn order: list all members of this epoch")]
    MemberWithoutTurn,
}

impl From<PolicyDenial> for GatewayError {
    fn from(denial: PolicyDenial) -> Self {
        metrics::refusal("denied");
        GatewayError::denied(denial.to_string())
    }
}

/// Whether a member may replace the policy `old` by `new`.
pub(crate) fn authorize_policy(
    old: &Policy,
    new: &Policy,
    members: &BTreeSet<ClientId>,
    is_creator: bool,
) -> Result<(), PolicyDenial> {
    // 0 leaves it to the operator, whose value is not known here: every other one may be shorter.
    let shortens = |old: u64, new: u64| new != 0 && (old == 0 || new < old);
    let is_shorter = shortens(old.retain_entries, new.retain_entries)
        || shortens(old.retain_hours.into(), new.retain_hours.into());
    if is_shorter && !is_creator {
        return Err(PolicyDenial::ShorterRetention);
    }
    let Some(turns) = &new.turns else { return Ok(()) };
    if !turns.order.iter().all(|id| ClientId::new(id.clone()).is_ok_and(|client| members.contains(&client))) {
        return Err(PolicyDenial::TurnOfNobody);
    }
    // The cluster refuses an order that names a client twice.
    if turns.order.len() < members.len().min(MAX_TURN_MEMBERS) && !is_creator {
        return Err(PolicyDenial::MemberWithoutTurn);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use concordat_proto::log::v1::Turns;

    use super::*;

    fn change(old: &Policy, new: &Policy, is_creator: bool) -> Result<(), PolicyDenial> {
        let members = [b"a", b"b"].map(|name| ClientId::new(&name[..]).unwrap()).into();
        authorize_policy(old, new, &members, is_creator)
    }

    #[test]
    fn only_the_creator_has_entries_deleted_sooner() {
        let by_entries = |kept: u32| Policy { retain_entries: kept.into(), ..Policy::default() };
        let by_hours = |kept: u32| Policy { retain_hours: kept, ..Policy::default() };
        for keep in [by_entries, by_hours] {
            for (old, new, is_shorter) in
                [(0, 9, true), (9, 8, true), (9, 9, false), (9, 10, false), (9, 0, false)]
            {
                assert_eq!(change(&keep(old), &keep(new), false).is_err(), is_shorter, "{old} to {new}");
                assert_eq!(change(&keep(old), &keep(new), true), Ok(()));
            }
        }
    }

    #[test]
    fn turns_are_for_members_and_only_the_creator_leaves_one_out() {
        let set = |order: &[&'static str], is_creator| {
            let turns = Turns { turn_ms: 10, order: order.iter().map(|name| (*name).into()).collect() };
            change(&Policy::default(), &Policy { turns: Some(turns), ..Policy::default() }, is_creator)
        };
        assert_eq!(set(&["b", "a"], false), Ok(()));
        assert_eq!(set(&["a", "b", "c"], true), Err(PolicyDenial::TurnOfNobody));
        assert_eq!(set(&["a"], false), Err(PolicyDenial::MemberWithoutTurn));
        assert_eq!(set(&["a"], true), Ok(()));
    }
}
