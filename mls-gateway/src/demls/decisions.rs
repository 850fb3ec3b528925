//! What a gateway does next for a DeMLS group, given the group's mode (`group_log::fork::ModeMachine`). Pure, so that the behaviour in a
//! partition is tested without a gateway.

use group_log::fork::Mode;

use crate::store::Seat;

/// What decides where a submission goes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Submitting {
    pub mode: Mode,
    pub is_site: bool,
    pub reaches_quorum: bool,
    /// The cluster counts on this gateway, and its copy of the log has what it has promised.
    pub may_fork: bool,
    pub is_external_commit: bool,
    /// An earlier attempt may have reached the log.
    pub is_in_doubt: bool,
}

/// Where a submission goes now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Destination {
    Cluster,
    Branch,
    /// Into a site's queue. A commit at the head of the log tries the cluster first.
    SiteQueue,
    /// To a gateway that has a branch.
    OtherGateway,
    /// Nowhere, until the mode has changed.
    Wait,
    /// Nowhere: the caller gets an error.
    Refuse,
}

impl Submitting {
    pub(crate) fn destination(self) -> Destination {
        let Submitting { mode, is_site, reaches_quorum, may_fork, is_external_commit, is_in_doubt } = self;
        match mode {
            // An external commit that loses cannot be read elsewhere, so at a site it waits for the cluster.
            _ if is_site && may_fork && !is_external_commit => Destination::SiteQueue,
            // The line has just returned. Until the mode follows, each attempt would be given up at once.
            Mode::Forked if is_site && reaches_quorum => Destination::Wait,
            Mode::Forked if is_site => Destination::Refuse,
            _ if is_site && reaches_quorum => Destination::Cluster,
            Mode::Forked => Destination::Branch,
            Mode::Ordered => Destination::Cluster,
            // Only the cluster's answer ends the doubt.
            Mode::Suspect if is_in_doubt && reaches_quorum => Destination::Cluster,
            Mode::Suspect if !reaches_quorum && !may_fork => Destination::OtherGateway,
            Mode::Suspect | Mode::Reconciling => Destination::Wait,
        }
    }
}

/// What decides about a gateway's registration, while it reaches a quorum.
#[derive(Clone, Copy, Debug)]
pub(super) struct Registration {
    pub seat: Seat,
    pub mode: Mode,
    pub is_site: bool,
    /// A client has asked for the group.
    pub is_wanted: bool,
    /// The cluster has gone on without this gateway.
    pub was_passed: bool,
    /// The log has every entry that was accepted before the last promise.
    pub is_covered: bool,
}

/// What a gateway owes the cluster next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Duty {
    None,
    Register,
    /// Acknowledge what has been read under the registration with this number, and end that if the gateway is leaving.
    Acknowledge(u64),
}

impl Registration {
    pub(super) fn duty(self) -> Duty {
        // A site keeps accepting messages while it reports, so it would never see `Ordered`.
        let may_acknowledge = self.mode == Mode::Ordered || (self.is_site && self.mode == Mode::Reconciling);
        match self.seat {
            Seat::Out if self.is_wanted => Duty::Register,
            // An evicted site still has a backlog to report.
            Seat::In(_) if self.was_passed && (self.is_site || self.is_wanted) => Duty::Register,
            Seat::In(number) | Seat::Leaving(number) if self.is_covered && may_acknowledge => {
                Duty::Acknowledge(number)
            }
            _ => Duty::None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every mode with every combination of `N` flags.
    fn situations<const N: usize>() -> impl Iterator<Item = (Mode, [bool; N])> {
        let flags = |bits: u32| std::array::from_fn(|bit| bits >> bit & 1 == 1);
        let modes = [Mode::Ordered, Mode::Suspect, Mode::Forked, Mode::Reconciling];
        modes.into_iter().flat_map(move |mode| (0..1 << N).map(move |bits| (mode, flags(bits))))
    }

    #[test]
    fn a_submission_goes_to_a_branch_only_in_a_partition_or_at_a_site() {
        for (mode, [is_site, reaches_quorum, may_fork, is_external_commit, is_in_doubt]) in situations() {
            let at = Submitting { mode, is_site, reaches_quorum, may_fork, is_external_commit, is_in_doubt };
            let to = at.destination();
            assert_eq!(to == Destination::Branch, mode == Mode::Forked && !is_site, "{at:?}");
            assert_eq!(to == Destination::SiteQueue, is_site && may_fork && !is_external_commit, "{at:?}");
            assert!(to != Destination::Cluster || mode != Mode::Forked, "{at:?} would be given up at once");
            assert!(
                to != Destination::Cluster || is_site || mode != Mode::Reconciling,
                "{at:?} overtakes a report"
            );
            assert!(to != Destination::Refuse || !reaches_quorum, "{at:?} is refused with a quorum");
            assert!(to != Destination::Wait || mode != Mode::Ordered, "{at:?} waits for no reason");
            let is_stuck_in_doubt =
                mode == Mode::Suspect && is_in_doubt && reaches_quorum && to == Destination::Wait;
            assert!(!is_stuck_in_doubt, "{at:?}");
        }
    }

    #[test]
    fn a_gateway_acknowledges_nothing_while_it_may_have_something_to_report() {
        for (mode, [is_site, is_wanted, was_passed, is_covered]) in situations() {
            for seat in [Seat::Out, Seat::In(7), Seat::Leaving(7)] {
                let at = Registration { seat, mode, is_site, is_wanted, was_passed, is_covered };
                match at.duty() {
                    Duty::Acknowledge(number) => {
                        assert!(is_covered && !matches!(mode, Mode::Suspect | Mode::Forked), "{at:?}");
                        assert_eq!(seat.registration(), Some(number), "{at:?}");
                    }
                    Duty::Register => assert!(seat != Seat::Leaving(7), "{at:?} has not been released"),
                    Duty::None => assert!(!is_wanted || seat != Seat::Out, "{at:?} could never fork"),
                }
            }
        }
    }
}
