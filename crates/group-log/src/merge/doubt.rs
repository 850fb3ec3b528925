//! What a roster that has begun late cannot be sure of.
//!
//! Invariant: such a roster is sure that a device is out only if a complete roster excludes it too. Its owner would otherwise remove a
//! member as a repair, and the others would take that over. It errs towards removal in two cases: it counts a removal that older rosters
//! refuse because of a decision from before its start, and it refuses an invitation that only repeats one from then.
//!
//! A doubt changes no value. It says that the value may be yes in a roster that has every decision.

use super::{Act, Author, Decision, Device, Notice, Person, Refusal, Register, Roster};

/// How many registers can be in doubt. Any further one counts as sure, which is the restrictive choice.
const MAX_DOUBTS: usize = 4096;

impl Roster {
    /// Returns whether the device may be out only because this roster lacks decisions.
    pub fn doubts_exclusion_of(&self, device: &Device) -> bool {
        [Register::Member(device.person().clone()), Register::Device(device.clone())]
            .iter()
            .all(|register| self.allows(register) || self.doubts.contains(register))
    }

    /// Updates the doubts about an act that has just been folded. `verdict` is what this roster says about it, whatever its age.
    pub(super) fn weigh(
        &mut self,
        decision: &Decision,
        act: &Act,
        verdict: Result<(), Refusal>,
        is_judged: bool,
    ) {
        let register = act.main_register();
        if verdict.is_ok() && is_judged && self.allows(&register) == act.allows() {
            return act.registers().iter().for_each(|register| _ = self.doubts.remove(register));
        }
        let value = self.value(&register);
        let restrictions =
            Vec::from_iter(value.writes.iter().filter(|of| !value.allows && of.entry.is_some()));
        // An earlier decision, from before this roster began, may have done the same.
        let is_unknown = !is_judged && restrictions.is_empty();
        let is_overridden =
            !restrictions.is_empty() && restrictions.iter().all(|of| !of.is_in(&decision.seen));
        let may_count = verdict.err().is_none_or(|reason| self.doubts_refusal(&decision.author, act, reason));
        if act.allows() && (may_count || is_unknown) && !is_overridden {
            self.doubt(register);
        }
    }

    /// The log has removed the person's last leaf. If a decision that this roster cannot judge has touched their role, it may have caused that.
    /// Reports each promotion of the person once, even if the roster does not follow that commit.
    pub(super) fn report_lost_role(&mut self, person: Person) -> Vec<Notice> {
        let register = Register::Admin(person);
        let Some(value) = self.registers.get_mut(&register).filter(|of| of.allows && of.is_in_doubt()) else {
            return Vec::new();
        };
        let promotions = value.writes.iter_mut().filter_map(|write| write.entry.take());
        promotions
            .map(|entry| Notice::Overridden { entry: Some(entry), act: register.allowing_act() })
            .collect()
    }

    pub(super) fn doubt(&mut self, register: Register) {
        if self.doubts.len() < MAX_DOUBTS {
            self.doubts.insert(register);
        }
    }

    fn doubts_refusal(&self, author: &Author, act: &Act, reason: Refusal) -> bool {
        let (Author::Device(device) | Author::Founder(device) | Author::Retired(device)) = author else {
            return false;
        };
        let own = device.person().clone();
        let causes = match (reason, act) {
            // The author's invitation may be from before this roster began.
            (Refusal::AuthorIsOut, _) if self.value(&Register::Member(own.clone())).decided == 0 => {
                return true;
            }
            (Refusal::AuthorIsOut, _) => vec![Register::Member(own)],
            (Refusal::DeviceIsOut, _) => vec![Register::Device(device.clone())],
            (Refusal::Lacks(right), _) => vec![Register::Admin(own), Register::Right(right)],
            (Refusal::Banned, Act::Invite(person)) => vec![Register::Eligible(person.clone())],
            (Refusal::TargetIsOut, Act::Promote(person)) => vec![Register::Member(person.clone())],
            _ => Vec::new(),
        };
        causes.iter().any(|register| self.doubts.contains(register))
    }
}
