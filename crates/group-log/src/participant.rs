//! A person's participation in one group, shared by all their devices: whether they are a member, and whether
//! they have consented.
//!
//! Nodes store this for `mls` and `demls` groups, so a new device can find the person's groups without help
//! from an old device.

use crate::{
    account::read_id,
    codec::{DecodeError, Reader, Writer},
    ids::ClientId,
    membership::Departure,
};

const VERSION: u8 = 1;

/// One period of a person's membership in a group, called a stay.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Participant {
    /// Why the stay ended, or `None` if it is ongoing.
    pub departure: Option<Departure>,
    /// Sequence number of the entry that started the stay, or 0 if unknown.
    pub since_seq: u64,
    /// When that entry was accepted, in milliseconds since 1970; 0 if that is not known.
    pub since_ms: u64,
    /// The client whose invitation the person has not accepted.
    pub unanswered: Option<ClientId>,
}

impl Participant {
    /// Returns the stay that starts when `author` adds a device of `person`, or `None` if a stay is ongoing.
    /// Only the person's own action counts as consent, and not after an invitation that was never accepted: in
    /// an opaque group the inviter can have a stay ended, and then make the invitee's client commit.
    pub fn enter(
        before: Option<&Participant>,
        person: &ClientId,
        author: &ClientId,
        since_seq: u64,
        since_ms: u64,
    ) -> Option<Participant> {
        let inviter = (author.person() != *person).then(|| author.clone());
        let unanswered = inviter.or_else(|| before?.unanswered.clone());
        let is_in = before.is_some_and(|before| before.departure.is_none());
        (!is_in).then_some(Participant { departure: None, since_seq, since_ms, unanswered })
    }

    /// Ends the stay. If it has already ended, the first reason is kept.
    #[must_use]
    pub fn depart(self, departure: Departure) -> Participant {
        Participant { departure: self.departure.or(Some(departure)), ..self }
    }

    /// Accepts the invitation made in the entry `since_seq`. Accepting an earlier invitation has no effect.
    #[must_use]
    pub fn accept(self, since_seq: u64) -> Participant {
        let is_answered = since_seq >= self.since_seq && self.departure.is_none();
        Participant { unanswered: self.unanswered.filter(|_| !is_answered), ..self }
    }

    /// Removes a lost group from the person's list.
    #[must_use]
    pub fn dismiss(self) -> Participant {
        let is_lost = self.departure == Some(Departure::Lost);
        Participant { departure: if is_lost { Some(Departure::Left) } else { self.departure }, ..self }
    }

    /// Encodes the value for storage.
    pub fn encode(&self) -> Vec<u8> {
        let departure = match self.departure {
            None => 0,
            Some(Departure::Left) => 1,
            Some(Departure::Removed) => 2,
            Some(Departure::Lost) => 3,
        };
        let writer = Writer::new(VERSION).byte(departure).int(self.since_seq).int(self.since_ms);
        match &self.unanswered {
            Some(inviter) => writer.byte(1).bytes(inviter.as_bytes()).finish(),
            None => writer.byte(0).finish(),
        }
    }

    /// Decodes the output of [`Participant::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new("participant", VERSION, bytes)?;
        let departures = [None, Some(Departure::Left), Some(Departure::Removed), Some(Departure::Lost)];
        let participant = Participant {
            departure: departures[reader.int_to("departure", 3, "0 to 3")? as usize],
            since_seq: reader.int("since_seq")?,
            since_ms: reader.int("since_ms")?,
            unanswered: (reader.byte("unanswered")? != 0).then(|| read_id(&mut reader)).transpose()?,
        };
        reader.finish("participant").map(|()| participant)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_invitee_consents_and_once_for_each_stay() {
        let [ann, phone, zed] = ["ann", "ann;device=phone", "zed"].map(|id| ClientId::new(id).unwrap());
        let invited = Participant::enter(None, &ann, &zed, 5, 50).unwrap();
        assert_eq!(Participant::decode(&invited.encode()).unwrap().unanswered, Some(zed.clone()));
        assert_eq!(
            Participant::enter(Some(&invited), &ann, &phone, 6, 60),
            None,
            "a new device answers nothing"
        );
        let dropped = invited.clone().depart(Departure::Removed);
        assert_eq!(
            Participant::enter(Some(&dropped), &ann, &ann, 7, 70).unwrap().unanswered,
            Some(zed.clone())
        );
        let left = invited.accept(5).depart(Departure::Left).depart(Departure::Removed);
        assert_eq!((left.departure, &left.unanswered), (Some(Departure::Left), &None));
        let again = Participant::enter(Some(&left), &ann, &zed, 9, 90).unwrap();
        assert_eq!(again.clone().accept(5), again, "the answer was to the earlier invitation");
        assert_eq!(again.accept(9).unanswered, None);
    }
}
