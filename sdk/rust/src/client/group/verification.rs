//! Verifying that a member's signature key belongs to the expected person. Without this, the gateway is
//! trusted about identities (RFC 9750 section 4).

use group_log::{GroupId, person::person_of};
use sha2::{Digest, Sha256};

use super::GroupDriver;
use crate::{
    client::Client,
    error::Error,
    model::Roster,
    store::known_keys::{self, Mark},
    text,
};

/// The identity and signature key of a leaf.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberKey {
    /// The identity in the leaf's credential.
    pub member: Vec<u8>,
    /// The leaf's public signature key.
    pub signature_key: Vec<u8>,
    /// Whether the user has verified this key, in any group, and no new key has appeared for the identity
    /// since.
    pub is_verified: bool,
    /// 60 digits in groups of five. The other member sees the same number for this client if each has the
    /// other's real key.
    pub safety_number: String,
}

impl MemberKey {
    /// Returns the key's fingerprint, as the member's own device displays it.
    pub fn fingerprint(&self) -> String {
        text::fingerprint(&self.signature_key)
    }
}

impl Client {
    /// Returns the keys of all other leaves in a group, sorted by identity.
    pub fn member_keys(&self, group: &GroupId) -> Result<Vec<MemberKey>, Error> {
        self.driver(group).member_keys()
    }

    /// Marks a key as verified in all groups, or clears the mark. Pass the exact key that the user compared,
    /// because the member's key may have changed since. A new key for the same identity clears the mark and
    /// produces a [`Notice::KeyChanged`](crate::Notice::KeyChanged).
    pub fn set_verified(&self, member: &[u8], signature_key: &[u8], is_verified: bool) -> Result<(), Error> {
        let mark = Mark {
            member: member.into(),
            signature_key: signature_key.into(),
            is_verified,
            marked_ms: self.now_ms(),
        };
        self.with_store(|store| store.transaction(|db| known_keys::set(db, &mark)))?;
        self.account().share_marks()
    }

    /// Returns whether the user has verified every device that a person has in a group. A new device makes
    /// this false and produces a [`Notice::KeyChanged`](crate::Notice::KeyChanged).
    pub fn is_person_verified(&self, group: &GroupId, person: &[u8]) -> Result<bool, Error> {
        let mut keys = self.member_keys(group)?;
        keys.retain(|key| person_of(&key.member) == person_of(person));
        Ok(!keys.is_empty() && keys.iter().all(|key| key.is_verified))
    }

    /// Checks each unverified key in a group with the app's own authentication service, and marks the keys
    /// that it confirms. Returns the keys that remain unverified. Call this after joining, and whenever
    /// members are added or their keys change.
    pub async fn verify_with(
        &self,
        group: &GroupId,
        mut vouches_for: impl AsyncFnMut(&MemberKey) -> bool,
    ) -> Result<Vec<MemberKey>, Error> {
        let mut unverified = Vec::new();
        for key in self.member_keys(group)?.into_iter().filter(|key| !key.is_verified) {
            match vouches_for(&key).await {
                true => self.set_verified(&key.member, &key.signature_key, true)?,
                false => unverified.push(key),
            }
        }
        Ok(unverified)
    }
}

impl GroupDriver<'_> {
    fn member_keys(&self) -> Result<Vec<MemberKey>, Error> {
        let (roster, own) =
            (self.look(Roster::of)?, (self.client_id().as_bytes(), self.me().signature_key()));
        let others =
            roster.keys().map(|key| (&key.member[..], &key.signature_key[..])).filter(|key| *key != own);
        self.with_store(|store| {
            let describe = |(member, key): (&[u8], &[u8])| {
                Ok(MemberKey {
                    member: member.into(),
                    signature_key: key.into(),
                    is_verified: known_keys::is_verified(store.db(), member, key)?,
                    safety_number: safety_number([own, (member, key)]),
                })
            };
            others.map(describe).collect()
        })
    }
}

/// Each half depends on only one name and key, so an attacker in the middle needs a second preimage and not
/// just a collision.
fn safety_number(keys: [(&[u8], &[u8]); 2]) -> String {
    let mut halves = keys.map(|(member, key)| {
        let named = Sha256::new_with_prefix("concordat safety number v1")
            .chain_update((member.len() as u64).to_be_bytes());
        let hash = named.chain_update(member).chain_update(key).finalize();
        let digits =
            |bytes: &[u8]| bytes.iter().fold(0_u64, |number, byte| number << 8 | u64::from(*byte)) % 100_000;
        hash.as_chunks::<5>()
            .0
            .iter()
            .map(|bytes| format!("{:05}", digits(bytes)))
            .collect::<Vec<_>>()
            .join(" ")
    });
    halves.sort();
    halves.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_safety_number_is_the_same_from_both_sides_and_depends_on_both_names_and_keys() {
        let (ann, bob) = ((&b"ann"[..], &[1; 32][..]), (&b"bob"[..], &[2; 32][..]));
        let number = safety_number([ann, bob]);
        assert_eq!(number, "07374 99110 50760 46731 95239 69316 33189 74527 92070 89519 69892 56604");
        assert_eq!(number, safety_number([bob, ann]));
        for other in [(bob.0, ann.1), (&b"bo"[..], &[&b"b"[..], bob.1].concat()[..]), (&b"eve"[..], bob.1)] {
            assert_ne!(number, safety_number([ann, other]));
        }
    }
}
