//! Restrictions from before a replica began, which older replicas may have counted.
//!
//! Invariant: a replica counts no lost decision whose author may have lost the permission by such a restriction. If it counted a removal
//! that the others refuse, no commit would ever correct it.

use super::{Act, Decision, Handshake, Purpose, Register, Replica};
use crate::roles::Right;

/// How many registers are remembered. The oldest are forgotten first.
const MAX_UNJUDGED: usize = 1024;

impl Replica {
    /// Returns whether older replicas may refuse a lost commit, because of a restriction that this replica could not judge, and that the
    /// log has after `anchor`. The position that its author states would prove nothing.
    pub fn doubts_author_of(&self, handshake: &Handshake, anchor: u64) -> bool {
        let Purpose::Decision { author, .. } = &handshake.purpose else { return false };
        let own = author.person();
        let mut sources = vec![Register::Member(own.clone()), Register::Device(author.clone())];
        match self.holds(&Act::Promote(own.clone())) {
            true => sources.push(Register::Admin(own.clone())),
            false => sources.extend(Right::ALL.map(Register::Right)),
        }
        let may_be_lost = |source: &Register| {
            self.roster().allows(source) && self.unjudged.get(source).is_some_and(|seq| anchor < *seq)
        };
        let needs_permission = |act: &Act| *act != Act::Remove(own.clone());
        handshake.is_commit && handshake.acts().any(needs_permission) && sources.iter().any(may_be_lost)
    }

    /// Notes the restrictions of a decision at `seq`, whose branch has left the log at `anchor`.
    ///
    /// Any member can state an old position. Its decision must then not put those of others in doubt.
    pub(super) fn note_unjudged(&mut self, (seq, anchor): (u64, u64), decision: &Decision) {
        let roster = &self.fold.roster;
        // The replica of a group's creator lacks no decision, even if it does not know the anchor.
        if roster.horizon <= anchor.max(1) || !roster.is_too_old(&decision.seen) {
            return;
        }
        let is_permitted =
            |act: &&Act| !act.allows() && roster.check_authority(&decision.author, act).is_ok();
        let registers = decision.acts.iter().filter(is_permitted).flat_map(Act::registers);
        self.unjudged.extend(
            registers
                .filter(|register| roster.allows(register))
                .take(MAX_UNJUDGED)
                .map(|register| (register, seq)),
        );
        while self.unjudged.len() > MAX_UNJUDGED {
            let oldest = self.unjudged.values().min().copied();
            self.unjudged.retain(|_, seq| Some(*seq) != oldest);
        }
    }
}
