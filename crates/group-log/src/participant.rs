//! A person's place in one group, as all of its devices share it: whether it is in, and whether it has consented.
//!
//! Nodes keep this for `mls` and `demls` groups, so that a new device finds the person's groups without any old device.

use crate::{
    account::read_id,
    codec::{DecodeError, Reader, Writer},
    ids::ClientId,
    membership::Departure,
};

const VERSION: u8 = 1;

/// One stay of a person in a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Participant {
    /// Why the stay has ended; `None` while it lasts.
    pub departure: Option<Departure>,
    /// Number of the entry that began it; 0 if that is not known.
    pub since_seq: u64,
    /// When that entry was accepted, in milliseconds since 1970; 0 if that is not known.
    pub since_ms: u64,
    /// The client whose invitation the person has not accepted.
    pub unanswered: Option<ClientId>,
}

impl Participant {
    /// The stay that begins when `author` brings in a device of `person`; `None` if one lasts already. Only the person itself consents.
    pub fn enter(
        before: Option<&Participant>,
        person: &ClientId,
        author: &ClientId,
        since_seq: u64,
        since_ms: u64,
    ) -> Option<Participant> {
        let unanswered = (author.person() != *person).then(|| author.clone());
        let is_in = before.is_some_and(|before| before.departure.is_none());
        (!is_in).then_some(Participant { departure: None, since_seq, since_ms, unanswered })
    }

    /// Ends the stay. The first reason holds.
    #[must_use]
    pub fn depart(self, departure: Departure) -> Participant {
        Participant { departure: self.departure.or(Some(departure)), ..self }
    }

    /// The person accepts the invitation that came with the entry `since_seq`. An answer to an earlier one changes nothing.
    #[must_use]
    pub fn accept(self, since_seq: u64) -> Participant {
        let is_answered = since_seq >= self.since_seq && self.departure.is_none();
        Participant { unanswered: self.unanswered.filter(|_| !is_answered), ..self }
    }

    /// The person no longer wants a lost group listed.
    #[must_use]
    pub fn dismiss(self) -> Participant {
        let is_lost = self.departure == Some(Departure::Lost);
        Participant { departure: if is_lost { Some(Departure::Left) } else { self.departure }, ..self }
    }

    /// For storage.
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

    /// Reads [`Participant::encode`].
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
        let left = invited.accept(5).depart(Departure::Left).depart(Departure::Removed);
        assert_eq!((left.departure, &left.unanswered), (Some(Departure::Left), &None));
        let again = Participant::enter(Some(&left), &ann, &zed, 9, 90).unwrap();
        assert_eq!(again.clone().accept(5), again, "the answer was to the earlier invitation");
        assert_eq!(again.accept(9).unanswered, None);
    }
}
