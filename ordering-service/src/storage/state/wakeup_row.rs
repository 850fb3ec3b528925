//! What is stored of a client's push notifications, and the rules for it. Pure.

use std::collections::BTreeMap;

use bytes::Bytes;
use concordat_proto::log::v1::PushSubscription;

use crate::storage::{
    limits::{
        WAKEUP_AGAIN_DOUBLINGS, WAKEUP_AGAIN_MS, WAKEUP_AGE_MS, WAKEUP_TIMEOUT_MS, WAKEUP_TOPICS,
        WAKEUP_TRIES, WAKEUPS_PER_CLIENT,
    },
    wire::{DecodeError, Fields, Put},
};

/// What is stored of a client that can be woken.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct WakeupsRow {
    /// The one that was registered last is the last.
    pub(super) places: Vec<PushTarget>,
    /// By topic. None is quiet.
    pub(super) stages: BTreeMap<Bytes, Stage>,
}

/// One place, and when it was registered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PushTarget {
    pub(super) subscription: PushSubscription,
    pub(super) at_ms: u64,
}

/// What is done about news for a client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Stage {
    /// Nothing: there is none, as far as anybody has said.
    #[default]
    Quiet,
    /// Somebody has to wake it.
    Due {
        /// Who does it; empty if nobody has taken it.
        taker: Bytes,
        /// Whoever else wants to do it has to wait until then.
        until_ms: u64,
        /// How often it was taken.
        tries: u32,
        /// How often it was woken before without coming.
        unanswered: u32,
    },
    /// It was woken, and has not come yet.
    Woken {
        /// From then on more news wakes it again.
        until_ms: u64,
        /// How often that was so by now.
        unanswered: u32,
    },
}

impl Stage {
    /// Somebody may wake the client at `now_ms`.
    pub(super) fn can_be_taken(&self, now_ms: u64) -> bool {
        match self {
            Stage::Quiet => true,
            Stage::Due { until_ms, .. } | Stage::Woken { until_ms, .. } => *until_ms <= now_ms,
        }
    }

    /// `taker` wants to wake the client. True if it is to do so.
    pub(super) fn taken(&self, taker: &Bytes, now_ms: u64) -> (Self, bool) {
        let (tries, unanswered) = match self {
            // It has not heard the answer.
            Stage::Due { taker: before, .. } if before == taker => return (self.clone(), true),
            _ if !self.can_be_taken(now_ms) => return (self.clone(), false),
            Stage::Quiet => (0, 0),
            Stage::Due { tries, unanswered, .. } => (*tries, *unanswered),
            Stage::Woken { unanswered, .. } => (0, *unanswered),
        };
        if tries >= WAKEUP_TRIES {
            return (Stage::Quiet, false);
        }
        let until_ms = now_ms.saturating_add(WAKEUP_TIMEOUT_MS << tries);
        (Stage::Due { taker: taker.clone(), until_ms, tries: tries + 1, unanswered }, true)
    }

    /// There is news, and whoever says so does not speak for the client.
    pub(super) fn left_to_others(&self, now_ms: u64) -> Self {
        let unanswered = match self {
            Stage::Quiet => 0,
            Stage::Woken { until_ms, unanswered } if *until_ms <= now_ms => *unanswered,
            _ => return self.clone(),
        };
        Stage::Due { taker: Bytes::new(), until_ms: now_ms, tries: 0, unanswered }
    }

    /// `taker` has woken the client.
    pub(super) fn woken_by(&self, taker: &Bytes, now_ms: u64) -> Self {
        match self {
            Stage::Due { taker: by, unanswered, .. } if by == taker => {
                let pause = WAKEUP_AGAIN_MS << (*unanswered).min(WAKEUP_AGAIN_DOUBLINGS);
                Stage::Woken {
                    until_ms: now_ms.saturating_add(pause),
                    unanswered: unanswered.saturating_add(1),
                }
            }
            // The client has come meanwhile, or somebody else was faster.
            _ => self.clone(),
        }
    }

    fn encode(&self, bytes: &mut Vec<u8>) {
        match self {
            Stage::Quiet => bytes.put_byte(0),
            Stage::Due { taker, until_ms, tries, unanswered } => {
                bytes.put_byte(1);
                bytes.put_string(taker);
                bytes.put_int(*until_ms);
                bytes.put_int32(*tries);
                bytes.put_int32(*unanswered);
            }
            Stage::Woken { until_ms, unanswered } => {
                bytes.put_byte(2);
                bytes.put_int(*until_ms);
                bytes.put_int32(*unanswered);
            }
        }
    }

    fn decode(fields: &mut Fields) -> Result<Self, DecodeError> {
        Ok(match fields.byte("stage")? {
            0 => Stage::Quiet,
            1 => Stage::Due {
                taker: fields.string("taker")?,
                until_ms: fields.int("until")?,
                tries: fields.int32("tries")?,
                unanswered: fields.int32("unanswered")?,
            },
            2 => Stage::Woken { until_ms: fields.int("until")?, unanswered: fields.int32("unanswered")? },
            got => return Err(DecodeError::Value { what: "stage", got: got.into() }),
        })
    }

    /// When others may do what nobody has done.
    pub(super) fn due_ms(&self) -> Option<u64> {
        match self {
            Stage::Due { until_ms, .. } => Some(*until_ms),
            Stage::Quiet | Stage::Woken { .. } => None,
        }
    }
}

/// The first byte of a row. A row that older versions can read keeps their format.
const WITHOUT_TOPICS: u8 = 1;
const WITH_TOPICS: u8 = 2;

impl WakeupsRow {
    pub(super) fn stage(&self, topic: &[u8]) -> Stage {
        self.stages.get(topic).cloned().unwrap_or_default()
    }

    /// A new topic always gets room, so that a stranger's invitations cannot silence other groups. Finished notifications go first.
    pub(super) fn set_stage(&mut self, topic: &Bytes, stage: Stage) {
        self.stages.remove(topic);
        if stage == Stage::Quiet {
            return;
        }
        let rank = |stage: &Stage| match stage {
            Stage::Quiet => (false, 0),
            Stage::Woken { until_ms, .. } => (false, *until_ms),
            Stage::Due { until_ms, .. } => (true, *until_ms),
        };
        if self.stages.len() >= WAKEUP_TOPICS
            && let Some((evicted, _)) = self.stages.iter().min_by_key(|(_, stage)| rank(stage))
        {
            self.stages.remove(&evicted.clone());
        }
        self.stages.insert(topic.clone(), stage);
    }

    /// When the first of its notifications is overdue.
    pub(super) fn due_ms(&self) -> Option<u64> {
        self.stages.values().filter_map(Stage::due_ms).min().filter(|_| !self.places.is_empty())
    }

    /// Forgets places that were not registered for too long.
    pub(super) fn forget_old(&mut self, now_ms: u64) {
        self.places.retain(|place| place.at_ms.saturating_add(WAKEUP_AGE_MS) > now_ms);
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let topics: Vec<_> = self.stages.iter().filter(|(topic, _)| !topic.is_empty()).collect();
        let mut bytes = vec![if topics.is_empty() { WITHOUT_TOPICS } else { WITH_TOPICS }];
        self.stage(&[]).encode(&mut bytes);
        bytes.put_byte(u8::try_from(self.places.len()).unwrap_or(u8::MAX));
        for PushTarget { subscription, at_ms } in &self.places {
            bytes.put_string(subscription.endpoint.as_bytes());
            bytes.put_string(&subscription.public_key);
            bytes.put_string(&subscription.auth_secret);
            bytes.put_int(*at_ms);
        }
        if !topics.is_empty() {
            bytes.put_byte(u8::try_from(topics.len()).unwrap_or(u8::MAX));
        }
        for (topic, stage) in topics {
            bytes.put_string(topic);
            stage.encode(&mut bytes);
        }
        bytes
    }

    pub(super) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        const { assert!(WAKEUPS_PER_CLIENT < u8::MAX as usize) };
        const { assert!(WAKEUP_TOPICS < u8::MAX as usize) };
        let mut fields = Fields::new(bytes);
        let version = fields.byte("version")?;
        if ![WITHOUT_TOPICS, WITH_TOPICS].contains(&version) {
            return Err(DecodeError::Value { what: "version", got: version.into() });
        }
        let mut row = WakeupsRow::default();
        row.set_stage(&Bytes::new(), Stage::decode(&mut fields)?);
        for _ in 0..fields.byte("places")? {
            let subscription = PushSubscription {
                endpoint: fields.text("endpoint")?,
                public_key: fields.string("public key")?,
                auth_secret: fields.string("authentication secret")?,
            };
            row.places.push(PushTarget { subscription, at_ms: fields.int("time of registration")? });
        }
        for _ in 0..if version == WITH_TOPICS { fields.byte("topics")? } else { 0 } {
            row.set_stage(&fields.string("topic")?, Stage::decode(&mut fields)?);
        }
        fields.end()?;
        Ok(row)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_of_both_formats_are_read_and_written_back_unchanged() {
        let woken = [2, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 1];
        let first = [&[1][..], &woken, &[0]].concat();
        let second = [&[2, 0, 0, 1, 0, 0, 0, 1, b't'][..], &woken].concat();
        for (sample, topic) in [(first, ""), (second, "t")] {
            let row = WakeupsRow::decode(sample.clone().into()).unwrap();
            assert_eq!(row.stages, [(topic.into(), Stage::Woken { until_ms: 9, unanswered: 1 })].into());
            assert_eq!(row.encode(), sample);
        }
    }
}
