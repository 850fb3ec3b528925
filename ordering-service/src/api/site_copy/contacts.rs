//! The people who share a group with a site's residents, in the order in which they get room in its copy of the directory.
//!
//! Anybody can invite a resident, and any member can name people in a group. So whatever nobody has consented to comes last, and is
//! charged to the person who has caused it. Libraries accept invitations by default, so accepted groups are charged to their creators.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use concordat_proto::log::v1::Participation;
use group_log::{ClientId, limits::MAX_SITE_PEOPLE, participant::Participant, person::person_of};

use super::shares::Shares;
use crate::{
    limits::{SITE_GROUPS_PER_RESIDENT, SITE_INVITATIONS, SITE_PEOPLE_PER_GROUP},
    storage::{ShardReader, StorageError},
};

/// A group, with the place of its shard among the readers.
type Group = (usize, Bytes);

pub(super) struct Contacts {
    /// Both they and a resident have accepted a group. Creators take turns, and so do the groups of each. A group names its
    /// earliest members first.
    pub accepted: Vec<ClientId>,
    /// They or the resident have not answered the invitation. Clients need not report an answer, so real contacts are among them.
    pub invited: Vec<ClientId>,
}

pub(super) fn of(data: &[&ShardReader], residents: &BTreeSet<ClientId>) -> Result<Contacts, StorageError> {
    let (joined, invitations) = groups(data, residents)?;
    let people = |(shard, group): &Group| -> Result<Vec<(ClientId, Participant)>, StorageError> {
        let mut people = data[*shard].participants(group, SITE_PEOPLE_PER_GROUP)?;
        people.retain(|(person, _)| !residents.contains(person));
        people.sort_by_key(|(_, stay)| (stay.unanswered.is_some(), stay.since_seq));
        Ok(people)
    };
    let [mut accepted, mut of_members, mut of_inviters] = [(); 3].map(|()| Shares::new(MAX_SITE_PEOPLE));
    for (creator, groups) in &joined {
        let mut of_creator = Shares::new(MAX_SITE_PEOPLE);
        for group in groups {
            for (person, stay) in people(group)? {
                match stay.unanswered {
                    None => of_creator.offer(&group.1, person),
                    Some(inviter) => of_members.offer(&inviter.person().to_bytes(), person),
                }
            }
        }
        of_creator.select().into_iter().for_each(|person| accepted.offer(creator, person));
    }
    let joined: BTreeSet<&Group> = joined.values().flatten().collect();
    for (group, inviter) in invitations.iter().filter(|(group, _)| !joined.contains(group)) {
        if !of_inviters.is_exhausted(inviter) {
            people(group)?.into_iter().for_each(|(person, _)| of_inviters.offer(inviter, person));
        }
    }
    // The two kinds alternate, so that strangers with many accounts get at most half of what is left.
    let mut turns = BTreeMap::new();
    for (kind, shares) in [of_members, of_inviters].into_iter().enumerate() {
        turns.extend(shares.select().into_iter().enumerate().map(|(turn, person)| ((turn, kind), person)));
    }
    Ok(Contacts { accepted: accepted.select(), invited: turns.into_values().collect() })
}

/// A group, and the person who has invited a resident to it.
type Invitation = (Group, Bytes);

/// Groups by the person who created them.
type ByCreator = BTreeMap<Bytes, BTreeSet<Group>>;

/// The groups that a resident has accepted, and the unanswered invitations of residents.
fn groups(
    data: &[&ShardReader],
    residents: &BTreeSet<ClientId>,
) -> Result<(ByCreator, Vec<Invitation>), StorageError> {
    let (mut joined, mut invitations) = (ByCreator::new(), Shares::new(SITE_INVITATIONS));
    for (shard, reader) in data.iter().enumerate() {
        for resident in residents {
            let (mut after, mut accepted) = (None::<Bytes>, Shares::new(SITE_GROUPS_PER_RESIDENT));
            // To the end, because an inviter chooses the ids of its groups, and can put them first.
            loop {
                let page =
                    reader.own_groups(resident.as_bytes(), after.as_deref(), SITE_GROUPS_PER_RESIDENT)?;
                after = page.get(SITE_GROUPS_PER_RESIDENT - 1).map(|last| last.group_id.clone());
                for own in page.into_iter().filter(|own| own.participation() == Participation::Member) {
                    if !own.unanswered_inviter.is_empty() {
                        let inviter = Bytes::copy_from_slice(person_of(&own.unanswered_inviter));
                        invitations.offer(&inviter, ((shard, own.group_id), inviter.clone()));
                    } else {
                        let creator = reader.creator(&own.group_id)?;
                        accepted.offer(&creator, (own.group_id, creator.clone()));
                    }
                }
                if after.is_none() {
                    break;
                }
            }
            for (group, creator) in accepted.select() {
                joined.entry(creator).or_default().insert((shard, group));
            }
        }
    }
    Ok((joined, invitations.select()))
}
