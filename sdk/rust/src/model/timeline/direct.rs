//! The ids of direct conversations. Pure.
//!
//! Such an id is random, so nobody can guess it or take it first. It includes a hash over the random part and both people, so every device
//! recognizes it without a message, and no other pair can make it theirs by changing the members.

use concordat_proto::catalogue::TAG_BYTES;
use group_log::person::person_of;
use sha2::{Digest, Sha256};

const SUFFIX: &[u8] = b"dm";
const RANDOM_BYTES: usize = 14;
const HASH_BYTES: usize = 16;

/// Who is in a direct conversation. The numbers are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pair {
    /// Both people, or an invitation of the other one waits.
    Complete = 1,
    /// One of them has left.
    Incomplete = 2,
}

/// The id for two people, each named by a client id. The fixed bytes come last, because people abbreviate ids by their beginning.
pub(crate) fn id(random: [u8; RANDOM_BYTES], one: &[u8], other: &[u8]) -> Vec<u8> {
    let mut people = [person_of(one), person_of(other)];
    people.sort();
    let mut hash = Sha256::new_with_prefix(b"concordat direct v1").chain_update(random);
    for person in people {
        hash.update((person.len() as u64).to_be_bytes());
        hash.update(person);
    }
    [&random, &hash.finalize()[..HASH_BYTES], SUFFIX].concat()
}

/// A random part that ends with the tag of a shard, if there is one. The id then places its group in that shard, and keeps its form.
pub(crate) fn with_tag(mut random: [u8; RANDOM_BYTES], tag: Option<[u8; TAG_BYTES]>) -> [u8; RANDOM_BYTES] {
    if let Some(tag) = tag {
        random[RANDOM_BYTES - TAG_BYTES..].copy_from_slice(&tag);
    }
    random
}

/// The random part of an id that has the form of a direct conversation's.
pub(crate) fn random_part(group: &[u8]) -> Option<[u8; RANDOM_BYTES]> {
    let (random, hash) = group.strip_suffix(SUFFIX)?.split_first_chunk()?;
    (hash.len() == HASH_BYTES).then_some(*random)
}

/// The other person of a direct conversation. `present` are its members and those whose invitations wait; `former` is the peer that was known
/// before. `authors` are the authenticated clients that created the group and invited this one. A group in which a third person is a member
/// or an author is an ordinary group, whatever names its leaves have.
pub(crate) fn peer<'a>(
    group: &[u8],
    me: &[u8],
    present: &'a [Vec<u8>],
    authors: &[&[u8]],
    former: Option<&'a [u8]>,
) -> Option<(&'a [u8], Pair)> {
    let others = || present.iter().map(|client| person_of(client)).filter(|person| *person != person_of(me));
    let (peer, pair) =
        others().next().map(|peer| (peer, Pair::Complete)).or(former.map(|peer| (peer, Pair::Incomplete)))?;
    let is_of_pair = |client| [peer, person_of(me)].contains(&person_of(client));
    let is_direct = id(random_part(group)?, me, peer) == group
        && others().all(|other| other == peer)
        && authors.iter().copied().all(is_of_pair);
    is_direct.then_some((peer, pair))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_direct_only_for_the_two_people_that_its_id_names() {
        let group = id([1; 14], b"bob;device=phone", b"ann");
        let peer_of_ann = |present: &[&str], inviter: Option<&str>, former: Option<&str>| {
            let present: Vec<Vec<u8>> = present.iter().map(|client| client.as_bytes().into()).collect();
            let found = peer(
                &group,
                b"ann;device=1",
                &present,
                inviter.map(str::as_bytes).as_slice(),
                former.map(str::as_bytes),
            );
            found.map(|(peer, pair)| (peer.to_vec(), pair))
        };
        let bob = |pair| Some((b"bob".to_vec(), pair));
        assert_eq!(
            peer_of_ann(&["ann", "bob;device=a", "bob;device=b"], Some("bob;device=a"), None),
            bob(Pair::Complete)
        );
        assert_eq!(peer_of_ann(&["ann"], None, Some("bob")), bob(Pair::Incomplete));
        assert_eq!(peer_of_ann(&["ann"], None, None), None);
        assert_eq!(peer_of_ann(&["ann", "bob", "eve"], None, Some("bob")), None);
        assert_eq!(peer_of_ann(&["ann", "eve"], None, Some("bob")), None);
        assert_eq!(peer_of_ann(&["ann", "bob"], Some("eve"), None), None);
    }
}
