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
/// Version 1, followed by the earlier answers. Written only if there are any.
const WITH_ANSWERS: u8 = 2;

/// Maximum number of earlier stays whose answers are kept. Only the person's own answers add to them.
pub const MAX_EARLIER_ANSWERS: usize = 8;

/// How the person answered the invitation to an earlier stay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct EarlierAnswer {
    /// Sequence number of the entry that started the stay, or 0 if unknown.
    pub since_seq: u64,
    /// Sequence number of the entry that started the next stay.
    pub until_seq: u64,
    /// False if the person declined.
    pub is_accepted: bool,
}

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
    /// For devices that were offline meanwhile, oldest first. A stay that ended without an answer is not included.
    pub earlier: Vec<EarlierAnswer>,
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
        let earlier = before.map(|before| before.answers_until(since_seq)).unwrap_or_default();
        (!is_in).then_some(Participant { departure: None, since_seq, since_ms, unanswered, earlier })
    }

    /// The earlier answers and the one to this stay. Leaving declines an unanswered invitation.
    fn answers_until(&self, until_seq: u64) -> Vec<EarlierAnswer> {
        let is_accepted = self.unanswered.is_none();
        let last = (is_accepted || self.departure == Some(Departure::Left)).then_some(EarlierAnswer {
            since_seq: self.since_seq,
            until_seq,
            is_accepted,
        });
        let mut all: Vec<_> = self.earlier.iter().copied().chain(last).collect();
        all.drain(..all.len().saturating_sub(MAX_EARLIER_ANSWERS));
        all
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
        let version = if self.earlier.is_empty() { VERSION } else { WITH_ANSWERS };
        let mut writer = Writer::new(version).byte(departure).int(self.since_seq).int(self.since_ms);
        writer = match &self.unanswered {
            Some(inviter) => writer.byte(1).bytes(inviter.as_bytes()),
            None => writer.byte(0),
        };
        if version == WITH_ANSWERS {
            writer = self.earlier.iter().fold(writer.int(self.earlier.len() as u64), |writer, answer| {
                writer.int(answer.since_seq).int(answer.until_seq).byte(answer.is_accepted.into())
            });
        }
        writer.finish()
    }

    /// Decodes the output of [`Participant::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let version = if bytes.first() == Some(&WITH_ANSWERS) { WITH_ANSWERS } else { VERSION };
        let mut reader = Reader::new("participant", version, bytes)?;
        let departures = [None, Some(Departure::Left), Some(Departure::Removed), Some(Departure::Lost)];
        let mut participant = Participant {
            departure: departures[reader.int_to("departure", 3, "0 to 3")? as usize],
            since_seq: reader.int("since_seq")?,
            since_ms: reader.int("since_ms")?,
            unanswered: (reader.byte("unanswered")? != 0).then(|| read_id(&mut reader)).transpose()?,
            earlier: Vec::new(),
        };
        if version == WITH_ANSWERS {
            for _ in 0..reader.int_to("earlier", MAX_EARLIER_ANSWERS as u64, "at most 8")? {
                participant.earlier.push(EarlierAnswer {
                    since_seq: reader.int("since_seq")?,
                    until_seq: reader.int("until_seq")?,
                    is_accepted: reader.byte("is_accepted")? != 0,
                });
            }
        }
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

    #[test]
    fn withdrawn_invitations_push_out_no_earlier_answer() {
        let [ann, zed] = ["ann", "zed"].map(|id| ClientId::new(id).unwrap());
        let invite =
            |before: Option<&Participant>, seq| Participant::enter(before, &ann, &zed, seq, 0).unwrap();
        let accepted = invite(None, 2).accept(2).depart(Departure::Removed);
        let mut stay = invite(Some(&accepted), 5).depart(Departure::Left);
        for seq in 8..100 {
            stay = invite(Some(&stay), seq).depart(Departure::Removed);
        }
        let answers: Vec<_> =
            stay.earlier.iter().map(|of| (of.since_seq, of.until_seq, of.is_accepted)).collect();
        assert_eq!(answers, [(2, 5, true), (5, 8, false)]);
        for seq in 100..120 {
            stay = invite(Some(&stay), seq).depart(Departure::Left);
        }
        assert_eq!(stay.earlier.len(), MAX_EARLIER_ANSWERS);
        assert_eq!(stay.earlier.last().unwrap().until_seq, 119);
    }

    #[test]
    fn stored_samples_of_both_versions_decode() {
        let first = Participant::decode(b"\x01\x02\x05\x32\x01\x03zed").unwrap();
        assert_eq!((first.departure, first.since_seq, first.earlier.len()), (Some(Departure::Removed), 5, 0));
        let sample = b"\x02\x00\x09\x5a\x00\x01\x05\x09\x01";
        let second = Participant::decode(sample).unwrap();
        assert_eq!(second.earlier, [EarlierAnswer { since_seq: 5, until_seq: 9, is_accepted: true }]);
        assert_eq!((first.encode()[0], &second.encode()[..]), (1, &sample[..]));
    }
}
