//! The roster of an `mls` group in the fake cluster, kept by the real rules (`group_log::roster`, `group_log::membership`).

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
};

use concordat_proto::{
    convert::{self, refused},
    log::v1::{Reason, Refused},
    ordering::v1 as pb,
};
use group_log::{
    ClientId, EntryKind, Head, Submission,
    membership::Stamps,
    roster::{EpochStart, Roster, RosterChange, RosterView, Sender, Tenure},
};

#[derive(Clone, Default)]
pub struct GroupRoster {
    roster: Roster,
    tenures: BTreeMap<ClientId, Tenure>,
    stamps: Stamps,
}

impl RosterView for GroupRoster {
    type Error = Infallible;

    fn tenure(&self, client: &ClientId) -> Result<Tenure, Infallible> {
        Ok(self.tenures.get(client).cloned().unwrap_or_default())
    }

    fn members(&self) -> Result<BTreeSet<ClientId>, Infallible> {
        Ok(self.tenures.iter().filter(|(_, of)| of.is_member()).map(|(client, _)| client.clone()).collect())
    }
}

impl GroupRoster {
    /// Takes in a new entry, which moves the head from `before` to `after`. Nothing changes if it is refused.
    pub fn admit(
        &mut self,
        (submission, sender, wire): (&Submission, Sender, Option<pb::RosterChange>),
        before: Option<&Head>,
        after: &Head,
    ) -> Result<(), Refused> {
        let (mut roster, Ok(author)) = (self.roster, self.tenure(&submission.author));
        let is_current = before.is_some_and(|head| roster.describes(head.epoch));
        if is_current {
            roster = roster.admit(sender, &author)?;
        }
        let begins_epoch = matches!(submission.content.kind(), EntryKind::Commit | EntryKind::Create);
        if !begins_epoch && wire.is_none() {
            self.roster = roster;
            return Ok(());
        }
        let unchecked =
            || refused(Reason::OutcomeUnknown, "the gateway was behind", [("retry_after_ms", "0".into())]);
        let wire = wire.filter(|wire| !is_current || [0, roster.changed_seq].contains(&wire.judged_seq));
        let wire = wire.ok_or_else(unchecked)?;
        let change = convert::change_in(wire.membership.as_ref()).unwrap();
        if begins_epoch {
            let at = EpochStart { seq: after.seq, epoch: after.epoch, void_seq: 0 };
            let Ok(update) = roster.commit(self, &RosterChange::try_from(wire).unwrap(), at);
            let update = update?.ok_or_else(unchecked)?;
            self.stamps.0.retain(|_, of| change.has_stamps || !update.tenures.contains_key(&of.client));
            self.tenures.extend(update.tenures);
            roster = update.roster;
        }
        self.stamps.apply(&change);
        self.roster =
            Roster { changed_seq: if change.has_stamps { after.seq } else { roster.changed_seq }, ..roster };
        Ok(())
    }

    pub fn for_wire(&self, head: &Head) -> Option<pb::Roster> {
        let roster = self.roster;
        let members = self.tenures.iter().filter(|(_, tenure)| tenure.is_member());
        let member = |(client, tenure): (&ClientId, &Tenure)| pb::RosterMember {
            client_id: client.to_bytes(),
            since: tenure.since().unwrap(),
        };
        roster.describes(head.epoch).then(|| pb::Roster {
            epoch: head.epoch,
            seq: roster.seq,
            started_seq: roster.started_seq,
            changed_seq: roster.changed_seq,
            members: members.map(member).collect(),
            handshakes: pb::Handshakes::from(roster.handshakes).into(),
            follows_removal: roster.removal.is_some_and(|removal| removal.epoch == head.epoch),
            keeps_stamps: true,
            stamps: self.stamps.0.iter().map(|(index, of)| convert::stamp_out(*index, Some(of))).collect(),
            ..Default::default()
        })
    }

    pub fn standing(&self, client: &ClientId) -> pb::Standing {
        let Ok(tenure) = self.tenure(client);
        pb::Standing {
            is_member: tenure.is_member(),
            since: tenure.since().unwrap_or(0),
            until: tenure.until().unwrap_or(0),
            has_joined: self.tenures.contains_key(client),
            person_has_joined: self.tenures.keys().any(|known| known.person() == client.person()),
        }
    }
}
