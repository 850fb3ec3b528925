//! What an update costs by the size of a group, whatever the topology: a commit of a group with an order (MLS), of one that may fork
//! (DeMLS), and the UPDATE of a DiMLS group with its acknowledgements. Real messages, made in this process.

use std::{
    sync::PoisonError,
    time::{Duration, Instant},
};

use anyhow::{Context, anyhow, bail};
use mls_client::{
    demls::{
        BranchStates, DemlsGroup, DemlsMessage, Processed, StateId,
        states::{MemoryRecords, StateChange, pack::pack, packed_len},
    },
    dimls::measure::measure,
};
use openmls::prelude::{
    tls_codec::{Deserialize, Serialize},
    *,
};
use openmls_rust_crypto::{OpenMlsRustCrypto, RustCrypto};

use super::{dimls::UPDATES, results::Row};
use crate::mls::{Filled, Kind, Path, SUITE, credential, key_package, people};

/// Commits that are measured in each group.
const COMMITS: usize = 5;

/// As long as the message that DiMLS is measured with.
const BODY: [u8; 32] = [7; 32];

/// Rows for one size: `mls`, `demls` and `dimls`.
pub(crate) fn run(members: usize, path: Path) -> anyhow::Result<Vec<Row>> {
    let others: Vec<_> = people(members)?.iter().map(|person| person.key_package.clone()).collect();
    let row = |design: &str| Row {
        topology: ANY.into(),
        design: design.into(),
        group_size: members,
        ..Row::default()
    };
    let ordered = |kind: Kind, measured: Measured| {
        anyhow::Ok(Row {
            commit_bytes: measured.commit_bytes,
            filled_commit_bytes: Some(Filled::new("filled", kind, members)?.update(0)?.request.message.len()),
            message_bytes: Some(measured.message_bytes),
            stored_bytes: Some(measured.stored_bytes),
            client_bytes_per_commit: (kind == Kind::Demls).then_some(measured.kept_bytes_per_commit as f64),
            make_update_us: Some(measured.make_update_us),
            receive_update_us: Some(measured.receive_update_us),
            ..row(&kind.to_string())
        })
    };
    let mls = ordered(Kind::Mls, measure_mls(&others, COMMITS, path)?)?;
    let measured =
        measure_demls(members, COMMITS, path).with_context(|| format!("a DeMLS group of {members}"))?;
    let demls = ordered(Kind::Demls, measured)?;
    let measured = measure(members).with_context(|| format!("a DiMLS group of {members}"))?;
    let dimls = Row {
        commit_bytes: measured.update_bytes,
        acknowledge_bytes: Some(measured.acknowledge_one_bytes),
        update_in_all_bytes: Some(measured.update_bytes + (members - 1) * measured.acknowledge_one_bytes),
        message_bytes: Some(measured.message_bytes),
        stored_bytes: Some(measured.stored_bytes),
        followed: Some(measured.followed),
        receive_update_us: Some(measured.receive_update_us),
        // An UPDATE is such a commit in its sender's Send Group.
        make_update_us: mls.make_update_us,
        ..row(UPDATES)
    };
    Ok(vec![mls, demls, dimls])
}

/// What taking in an UPDATE of a DGroup of so many members was measured to cost.
pub(crate) fn taken_in(rows: &[Row], members: usize) -> Duration {
    let of_size = |row: &&Row| row.topology == ANY && row.design == UPDATES && row.group_size == members;
    let us = rows.iter().filter(of_size).find_map(|row| row.receive_update_us);
    Duration::from_micros(us.unwrap_or_default())
}

/// In place of a topology.
pub(crate) const ANY: &str = "any";

/// What was measured.
#[derive(Debug, Clone, Copy)]
pub(super) struct Measured {
    pub(super) commit_bytes: usize,
    /// An application message with [`BODY`].
    pub(super) message_bytes: usize,
    /// What a member stores that has just joined, in the packed encoding of DeMLS states.
    pub(super) stored_bytes: usize,
    /// What each commit adds to that while the states before it are kept, too.
    pub(super) kept_bytes_per_commit: usize,
    /// Time to make a commit, in microseconds.
    pub(super) make_update_us: u64,
    /// Time to take in a commit, storing left out, in microseconds.
    pub(super) receive_update_us: u64,
}

fn create_config(path: Path) -> MlsGroupCreateConfig {
    MlsGroupCreateConfig::builder()
        .ciphersuite(SUITE)
        .wire_format_policy(path.wire_format())
        .use_ratchet_tree_extension(true)
        .build()
}

fn median_us(mut took: Vec<Duration>) -> u64 {
    took.sort_unstable();
    took.get(took.len() / 2).map_or(0, |took| took.as_micros() as u64)
}

/// Both kinds of groups have this id, because its length counts in every message.
fn group_id(members: usize) -> GroupId {
    GroupId::from_slice(format!("size-{members}").as_bytes())
}

/// Like [`measure_demls`], for a plain MLS group of a founder and as many as `others`.
fn measure_mls(others: &[KeyPackage], commits: usize, path: Path) -> anyhow::Result<Measured> {
    let (at_founder, at_follower) = (OpenMlsRustCrypto::default(), OpenMlsRustCrypto::default());
    let ((signer, credential), config) = (credential("founder")?, create_config(path));
    let mut founder =
        MlsGroup::new_with_group_id(&at_founder, &signer, &config, group_id(others.len() + 1), credential)?;
    let mut packages = vec![key_package(1, &at_follower)?.1.key_package().clone()];
    packages.extend(others.iter().skip(1).cloned());
    let (_, welcome, _) = founder.add_members(&at_founder, &signer, &packages)?;
    let welcome =
        StagedWelcome::new_from_welcome(&at_follower, config.join_config(), received(&welcome)?, None)?;
    let mut follower = welcome.into_group(&at_follower)?;
    let values = at_follower.storage().values.read().unwrap_or_else(PoisonError::into_inner).clone();
    let stored_bytes = values.iter().map(|(key, value)| pack(key).len() + pack(value).len()).sum();
    founder.merge_pending_commit(&at_founder)?;
    let (mut commit_bytes, mut made, mut took) = (0, Vec::new(), Vec::new());
    for _ in 0..commits {
        let begun = Instant::now();
        let commit = founder.self_update(&at_founder, &signer, LeafNodeParameters::default())?;
        let commit = commit.into_commit().to_bytes()?;
        made.push(begun.elapsed());
        founder.merge_pending_commit(&at_founder)?;
        commit_bytes = commit.len();
        let begun = Instant::now();
        let message = MlsMessageIn::tls_deserialize_exact(commit)?.try_into_protocol_message()?;
        match follower.process_message(&at_follower, message)?.into_content() {
            ProcessedMessageContent::StagedCommitMessage(staged) => {
                follower.merge_staged_commit(&at_follower, *staged)?
            }
            _ => bail!("a commit was taken for something else"),
        }
        took.push(begun.elapsed());
    }
    Ok(Measured {
        commit_bytes,
        message_bytes: founder.create_message(&at_founder, &signer, &BODY)?.to_bytes()?.len(),
        stored_bytes,
        kept_bytes_per_commit: 0,
        make_update_us: median_us(made),
        receive_update_us: median_us(took),
    })
}

/// A group of so many members, and commits that renew the founder's keys.
fn measure_demls(members: usize, commits: usize, path: Path) -> anyhow::Result<Measured> {
    let crypto = RustCrypto::default();
    let id = group_id(members);
    let (signer, credential) = credential("founder")?;
    let config = create_config(path);
    let mut founder = DemlsGroup::create(&crypto, &signer, &config, id.clone(), credential)?;
    let (_, follower) = key_package(1, &OpenMlsRustCrypto::default())?;
    let mut packages = vec![follower.key_package().clone()];
    packages.extend(people(members)?.iter().skip(1).map(|person| person.key_package.clone()));
    let own = founder.commit(&crypto, &signer, |builder| builder.propose_adds(packages))?;
    let welcome = own.welcome.context("a commit that adds has a Welcome")?;
    let mut founder = own.next;
    let mut follower = DemlsGroup::join(&crypto, config.join_config(), received(&welcome)?, &follower, None)?;

    let mut records = MemoryRecords::default();
    let mut states = BranchStates::open(&records, id.clone())?;
    states.store(&mut records, StateChange::new().put(state(0), None, follower.state()?))?;
    // Leaves with the same lifetime share chunks for some timestamps only, so `first_bytes` varies from run to run.
    let (stored_bytes, first_bytes) = (packed_len(follower.state()?), records.bytes(id.as_slice()));
    let (mut commit_bytes, mut made, mut took) = (0, Vec::new(), Vec::new());
    for number in 1..=commits {
        let begun = Instant::now();
        let own = founder.commit(&crypto, &signer, |builder| builder)?;
        made.push(begun.elapsed());
        commit_bytes += own.message.len();
        let begun = Instant::now();
        let staged = match follower.process(&crypto, DemlsMessage::decode(&own.message)?)? {
            Processed::Commit(staged) => staged,
            _ => bail!("a commit was taken for something else"),
        };
        let mut merged = follower.merge(&crypto, staged)?;
        took.push(begun.elapsed());
        let change = StateChange::new().put(state(number - 1), None, &merged.parent);
        states
            .store(&mut records, change.put(state(number), Some(state(number - 1)), merged.next.state()?))?;
        (founder, follower) = (own.next, merged.next);
    }
    let commits = commits.max(1);
    Ok(Measured {
        commit_bytes: commit_bytes / commits,
        message_bytes: founder.send(&crypto, &signer, &BODY)?.len(),
        stored_bytes,
        kept_bytes_per_commit: (records.bytes(id.as_slice()) - first_bytes) / commits,
        make_update_us: median_us(made),
        receive_update_us: median_us(took),
    })
}

fn state(number: usize) -> StateId {
    let mut id = [0; 32];
    id[..8].copy_from_slice(&(number as u64).to_be_bytes());
    StateId(id)
}

/// A Welcome as it arrives.
fn received(welcome: &MlsMessageOut) -> anyhow::Result<Welcome> {
    let bytes = welcome.tls_serialize_detached()?;
    match MlsMessageIn::tls_deserialize_exact(bytes)?.extract() {
        MlsMessageBodyIn::Welcome(welcome) => Ok(welcome),
        _ => Err(anyhow!("a Welcome was taken for something else")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn real_messages_are_measured() {
        let rows = run(4, Path::Real).unwrap();
        assert_eq!(rows.iter().map(|row| row.design.as_str()).collect::<Vec<_>>(), ["mls", "demls", UPDATES]);
        assert!(rows.iter().all(|row| row.commit_bytes > 100 && row.stored_bytes.unwrap() > 1000));
        assert!(rows.iter().all(|row| row.receive_update_us > Some(0)));
        // The epoch's name goes with every message.
        assert!(rows[1].commit_bytes > rows[0].commit_bytes);
        assert!(rows[2].update_in_all_bytes.unwrap() > rows[2].commit_bytes);
    }

    #[test]
    fn demls_adds_the_same_bytes_to_commits_and_messages_and_stores_as_much_for_a_state() {
        for members in [4, 32] {
            let [mls, demls, _] = &run(members, Path::Real).unwrap()[..] else { panic!() };
            let added = demls.commit_bytes - mls.commit_bytes;
            assert_eq!(demls.message_bytes, mls.message_bytes.map(|bytes| bytes + added));
            let stored = [mls, demls].map(|row| row.stored_bytes.unwrap());
            assert!(stored[0].abs_diff(stored[1]) < stored[0] / 10, "{stored:?}");
        }
    }

    #[test]
    fn a_commit_in_a_filled_tree_grows_by_the_same_bytes_for_each_doubling() {
        let [a, b, c] =
            [2, 4, 8].map(|members| run(members, Path::Real).unwrap()[0].filled_commit_bytes.unwrap());
        assert!(b > a && (c - b).abs_diff(b - a) <= 2, "{a}, {b}, {c}");
    }

    #[test]
    fn a_commit_grows_with_the_group_and_what_is_kept_for_it_is_bounded() {
        let (small, large) =
            (measure_demls(2, 3, Path::Real).unwrap(), measure_demls(32, 3, Path::Real).unwrap());
        assert!(small.commit_bytes > 200 && large.commit_bytes > small.commit_bytes);
        assert!(large.stored_bytes > small.stored_bytes);
        // docs/internals/demls.md: 10 kB for the PPRF, and what is new in the state.
        assert!((1_000..20_000).contains(&small.kept_bytes_per_commit), "{small:?}");
    }
}
