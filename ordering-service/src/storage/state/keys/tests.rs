use proptest::prelude::*;

use super::*;

fn take_name<'a>(bytes: &mut &'a [u8]) -> &'a [u8] {
    let length = usize::from(u16::from_be_bytes([bytes[0], bytes[1]]));
    let (name, rest) = bytes[2..].split_at(length);
    *bytes = rest;
    name
}

/// Reads a key back, to show that it says all that went in.
fn decode(bytes: &[u8]) -> RowKey<'_> {
    let number = || trailing_number(bytes).unwrap();
    let mut rest = &bytes[1..];
    match bytes[0] {
        POSITION => RowKey::Position,
        BASE => RowKey::Base,
        UNREFERENCED => RowKey::Unreferenced { index: number() },
        REPORT => RowKey::Report { index: number() },
        DROPPED => RowKey::Dropped { index: number() },
        SPARED => RowKey::Spared { group: take_name(&mut rest) },
        PRUNED => RowKey::Pruned { group: take_name(&mut rest) },
        REPORTS => RowKey::Reports { group: take_name(&mut rest), seq: number() },
        REOPENED => RowKey::Reopened { group: take_name(&mut rest) },
        HEAD => RowKey::Head { group: take_name(&mut rest) },
        RECORD => RowKey::Record { group: take_name(&mut rest), seq: number() },
        COMMIT => RowKey::Commit { group: take_name(&mut rest), epoch: number() },
        RECENT => {
            let group = take_name(&mut rest);
            RowKey::Recent { group, id: rest.try_into().unwrap() }
        }
        FORK => RowKey::Fork { group: take_name(&mut rest) },
        RECORDED | CANDIDATE | MEMBER | REPORTED => {
            let group = take_name(&mut rest);
            let id: &[u8; 32] = rest.try_into().unwrap();
            match bytes[0] {
                RECORDED => RowKey::Recorded { group, id },
                CANDIDATE => RowKey::Candidate { group, id },
                MEMBER => RowKey::Member { group, leaf: id },
                _ => RowKey::Reported { group, id },
            }
        }
        MARK => RowKey::Mark { group: take_name(&mut rest), seq: number() },
        TURN => RowKey::Turn { group: take_name(&mut rest), index: number().try_into().unwrap() },
        OPEN => RowKey::Open { group: take_name(&mut rest) },
        GROUP_OF => {
            let (gateway, mut rest) = rest.split_first_chunk().unwrap();
            RowKey::GroupOf { gateway, group: take_name(&mut rest) }
        }
        GATEWAY => RowKey::Gateway { gateway: rest.try_into().unwrap() },
        LEASE => RowKey::Lease { gateway: rest.try_into().unwrap() },
        OWED => RowKey::Owed { group: take_name(&mut rest) },
        NOTED => RowKey::Noted,
        UNSTABLE => RowKey::Unstable { group: take_name(&mut rest) },
        RULES => RowKey::Rules,
        CATALOGUE => RowKey::Catalogue,
        WELCOME => RowKey::Welcome { client: take_name(&mut rest), position: number() },
        INVITER => RowKey::Inviter { client: take_name(&mut rest), position: number() },
        ROSTER => RowKey::Roster { group: take_name(&mut rest) },
        TENURE => RowKey::Tenure { group: take_name(&mut rest), client: take_name(&mut rest) },
        SEAT => RowKey::Seat { group: take_name(&mut rest), client: take_name(&mut rest) },
        PREDECESSOR => RowKey::Predecessor { group: take_name(&mut rest) },
        INBOX => RowKey::Inbox { client: take_name(&mut rest) },
        JOINED => RowKey::Joined { client: take_name(&mut rest), group: take_name(&mut rest) },
        CREATOR => RowKey::Creator { group: take_name(&mut rest) },
        CREATED => RowKey::Created { client: take_name(&mut rest) },
        TOMBSTONE => RowKey::Tombstone { group: take_name(&mut rest) },
        ERASING => RowKey::Erasing { group: take_name(&mut rest) },
        SHARD_OF => RowKey::ShardOf { group: take_name(&mut rest) },
        KEY_PACKAGES => RowKey::KeyPackages { client: take_name(&mut rest) },
        KEY_PACKAGE => RowKey::KeyPackage { client: take_name(&mut rest), number: number() },
        KEY_PACKAGE_REF => {
            RowKey::KeyPackageRef { client: take_name(&mut rest), reference: take_name(&mut rest) }
        }
        CLAIM => RowKey::Claim {
            client: take_name(&mut rest),
            claimer: take_name(&mut rest),
            claim: take_name(&mut rest),
        },
        CLAIM_ORDER => RowKey::ClaimOrder { client: take_name(&mut rest), number: number() },
        LAST_RESORT => RowKey::LastResort { client: take_name(&mut rest) },
        WAKEUPS => RowKey::Wakeups { client: take_name(&mut rest) },
        WAKEUP_DUE => {
            let (at_ms, mut rest) = rest.split_first_chunk().unwrap();
            RowKey::WakeupDue { at_ms: u64::from_be_bytes(*at_ms), client: take_name(&mut rest) }
        }
        tag => panic!("unknown tag {tag}"),
    }
}

proptest! {
    #[test]
    fn keys_say_all_that_went_in(a: Vec<u8>, b: Vec<u8>, c: Vec<u8>, number: u64, id: [u8; 32]) {
        let (group, client) = (&a[..], &a[..]);
        let gateway = id.first_chunk().unwrap();
        let keys = [
            RowKey::Position,
            RowKey::Base,
            RowKey::Unreferenced { index: number },
            RowKey::Head { group },
            RowKey::Record { group, seq: number },
            RowKey::Commit { group, epoch: number },
            RowKey::Recent { group, id: &id },
            RowKey::Welcome { client, position: number },
            RowKey::Inviter { client, position: number },
            RowKey::Roster { group },
            RowKey::Tenure { group, client: &b },
            RowKey::Seat { group, client: &b },
            RowKey::Predecessor { group },
            RowKey::Inbox { client },
            RowKey::Joined { client, group: &b },
            RowKey::Creator { group },
            RowKey::Created { client },
            RowKey::Tombstone { group },
            RowKey::Erasing { group },
            RowKey::ShardOf { group },
            RowKey::KeyPackages { client },
            RowKey::KeyPackage { client, number },
            RowKey::KeyPackageRef { client, reference: &b },
            RowKey::Claim { client, claimer: &b, claim: &c },
            RowKey::ClaimOrder { client, number },
            RowKey::LastResort { client },
            RowKey::Wakeups { client },
            RowKey::WakeupDue { at_ms: number, client },
            RowKey::Report { index: number },
            RowKey::Dropped { index: number },
            RowKey::Pruned { group },
            RowKey::Spared { group },
            RowKey::Reports { group, seq: number },
            RowKey::Reopened { group },
            RowKey::Fork { group },
            RowKey::Recorded { group, id: &id },
            RowKey::Candidate { group, id: &id },
            RowKey::Member { group, leaf: &id },
            RowKey::Reported { group, id: &id },
            RowKey::Mark { group, seq: number },
            RowKey::Open { group },
            RowKey::GroupOf { gateway, group },
            RowKey::Gateway { gateway },
            RowKey::Owed { group },
            RowKey::Noted,
            RowKey::Unstable { group },
            RowKey::Rules,
            RowKey::Catalogue,
        ];
        prop_assert_eq!(trailing_name(&RowKey::Open { group }.encode(), 0).unwrap(), group);
        prop_assert_eq!(trailing_name(&RowKey::GroupOf { gateway, group }.encode(), 16).unwrap(), group);
        prop_assert_eq!(trailing_name(&RowKey::WakeupDue { at_ms: number, client }.encode(), 8).unwrap(), client);
        for key in keys {
            let bytes = key.encode();
            prop_assert_eq!(decode(&bytes), key);
            prop_assert!(row_kind(&bytes).is_ok());
        }
    }

    #[test]
    fn records_lie_in_order_and_apart_from_other_groups(group: Vec<u8>, other: Vec<u8>, seqs: (u64, u64)) {
        let key = |group: &[u8], seq| RowKey::Record { group, seq }.encode();
        prop_assert_eq!(key(&group, seqs.0).cmp(&key(&group, seqs.1)), seqs.0.cmp(&seqs.1));
        prop_assume!(group != other);
        let between = |bytes: &[u8]| {
            (key(&group, 0)..=key(&group, u64::MAX)).contains(&bytes.to_vec())
        };
        prop_assert!(!between(&key(&other, seqs.0)));
    }
}
