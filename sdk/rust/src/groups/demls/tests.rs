//! What a client does at its bounds, without a gateway.

use std::sync::Arc;

use group_log::{
    Accepted, ClientId, GroupId, GroupKind, Policy,
    hash::{ChainLink, chain_hash},
};

use crate::{
    DEFAULT_CIPHERSUITE, Error, Identity, Store,
    demls::limits::MAX_STATES_PER_GROUP,
    groups::common::{Draft, wire, work::Work},
};

/// The log takes the pending create or commit, and never says `Stable`.
fn accept(work: &mut Work<'_>, me: &ClientId) {
    let (record, pending) = (&work.record, work.record.pending.as_ref().unwrap());
    let (seq, epoch, state_id) = (record.seq + 1, pending.epoch, pending.state_id());
    let content = &wire::pending_contents(pending, record)[0];
    let chain = chain_hash(&record.chain(), &ChainLink { seq, epoch, state_id, author: Some(me), content });
    assert!(work.apply_own(&Accepted { seq, chain, epoch, state_id }, me).unwrap());
}

#[test]
fn at_the_bound_of_states_a_client_goes_on_and_keeps_the_oldest_and_the_newest() {
    let (id, mut store, crypto) =
        (ClientId::new("ann").unwrap(), Store::in_memory().unwrap(), Arc::default());
    let me = Identity::create(&mut store, id.clone(), DEFAULT_CIPHERSUITE).unwrap();
    let (group, update) = (GroupId::new("group").unwrap(), Draft::of_proposals(true));
    let commit = |db: &rusqlite::Transaction<'_>| {
        let (first, mut work) =
            Work::create(db, &crypto, &me, group, GroupKind::Demls, Policy::default(), false)?;
        accept(&mut work, &id);
        let mut states = vec![first];
        while states.len() < MAX_STATES_PER_GROUP + 3 {
            states.extend(work.build_commit(&update, &me, 0)?);
            accept(&mut work, &id);
        }
        let Work::Branching(work) = work else { unreachable!() };
        assert_eq!(work.active()?, states[states.len() - 1]);
        let deleted: Vec<_> = (0..states.len()).filter(|n| !work.states.contains(&states[*n])).collect();
        assert_eq!(deleted, [512, 513, 514]);
        Ok::<_, Error>(())
    };
    store.transaction(commit).unwrap();
}
