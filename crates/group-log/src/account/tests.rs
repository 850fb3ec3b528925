use super::*;

fn ann() -> ClientId {
    ClientId::new("ann").unwrap()
}

fn device(name: &str, secret: u8, signed_in_at: u64) -> Presented {
    Presented::new(
        if name.is_empty() { ann() } else { ann().with_device(name).unwrap() },
        &[secret],
        signed_in_at,
    )
}

fn stored(account: &Account) -> Restriction {
    let restriction = Account::decode(&account.encode()).unwrap().restriction(b"ann").unwrap();
    Restriction::decode(&restriction.encode()).unwrap()
}

#[test]
fn a_thief_with_the_token_gets_in_under_no_name() {
    let (mut account, phone, laptop) = (Account::default(), device("phone", 1, 10), device("laptop", 2, 10));
    account.register(&phone, 11).unwrap();
    account.register(&laptop, 12).unwrap();
    assert_eq!(account.restriction(b"ann"), None);
    assert!(account.revoke(&phone.client, 20) && !account.revoke(&phone.client, 30));
    let restriction = stored(&account);
    assert_eq!(restriction.admits(&laptop), Ok(()));
    assert_eq!(restriction.admits(&device("phone", 1, 99)), Err(Denied::Revoked), "with a renewed token");
    for name in ["phone", "laptop", "new", ""] {
        assert_eq!(restriction.admits(&device(name, 9, 20)), Err(Denied::OldSignIn), "{name}");
        assert_eq!(account.clone().register(&device(name, 9, 20), 40), Err(Denied::OldSignIn));
        assert_eq!(restriction.admits(&device(name, 9, 21)), Ok(()));
    }
    assert!(restriction.is_gone(phone.client.as_bytes()) && !restriction.is_gone(laptop.client.as_bytes()));
}

#[test]
fn at_the_limit_the_device_that_was_silent_longest_gives_way() {
    let (mut account, numbered) = (Account::default(), |n: usize| device(&n.to_string(), 1, 0));
    for n in (0..MAX_DEVICES).chain([0]) {
        assert_eq!(account.register(&numbered(n), 5), Ok(vec![]));
    }
    assert_eq!(account.register(&numbered(98), 6), Ok(vec![numbered(1).client]));
    assert_eq!(account.register(&numbered(99), 7), Ok(vec![numbered(2).client]), "without a new sign-in");
    assert_eq!(stored(&account).admits(&numbered(1)), Err(Denied::Revoked));
}

#[test]
fn an_erased_account_keeps_no_name_and_a_new_sign_in_begins_another() {
    let (mut account, phone) = (Account::default(), device("phone", 1, 10));
    account.register(&phone, 11).unwrap();
    account.include_unnamed(&ann());
    account.set_blocked(&ann(), &ClientId::new("stalker;device=x").unwrap(), true).unwrap();
    assert!(account.blocks(b"stalker;device=y") && account.blocks(b"stalker") && !account.blocks(b"stalk"));
    assert_eq!(account.erase(&ann(), 20), [phone.client, ann()]);
    assert!(account.devices().is_empty() && account.blocked().is_empty());
    assert_eq!(stored(&account).admits(&device("phone", 1, 21)), Err(Denied::Revoked));
    assert_eq!(stored(&account).admits(&device("", 0, 20)), Err(Denied::OldSignIn));
    assert_eq!(account.register(&device("", 0, 21), 22), Ok(vec![]));
}

#[test]
fn a_name_that_is_used_again_revives_no_earlier_generation() {
    let (mut account, phone) = (Account::default(), device("phone", 1, 10));
    let life =
        |account: &Account, generation, now| stored(account).life(phone.client.as_bytes(), generation, now);
    account.start_generations();
    account.register(&phone, 11).unwrap();
    account.revoke(&phone.client, 20);
    account.register(&device("phone", 2, 21), 21).unwrap();
    assert_eq!(account.generation(&phone.client), 1);
    assert_eq!([0, 1].map(|generation| life(&account, generation, 22)), [Life::Retired, Life::Current]);

    assert_eq!(account.register(&device("phone", 3, 21), 30), Ok(vec![phone.client.clone()]));
    assert_eq!(stored(&account).admits(&device("phone", 2, 99)), Err(Denied::Revoked));
    let late = 30 + REPLACEMENT_GRACE_SECONDS;
    assert_eq!(
        [0, 1, 2].map(|of| life(&account, of, late - 1)),
        [Life::Retired, Life::Current, Life::Current]
    );
    assert_eq!([0, 1, 2].map(|of| life(&account, of, late)), [Life::Retired, Life::Retired, Life::Current]);

    account.erase(&ann(), 40);
    account.register(&device("phone", 4, 41), 41).unwrap();
    let new = account.generation(&phone.client);
    assert_eq!([2, new].map(|of| life(&account, of, 42)), [Life::Erased, Life::Current]);
}

#[test]
fn the_unnamed_device_of_an_erased_account_is_told_so() {
    let mut account = Account::default();
    account.start_generations();
    account.include_unnamed(&ann());
    account.erase(&ann(), 20);
    assert_eq!(stored(&account).admits(&device("", 0, 10)), Err(Denied::Revoked));
    assert_eq!(stored(&account).admits(&device("", 0, 21)), Ok(()));
}

/// An account with the device `phone`, whose `laptop` was revoked, in both versions of the format.
#[test]
fn every_released_format_of_an_account_opens() {
    let key = |byte: u8| [byte; 16].to_vec();
    let first = [&b"\x01\x10ann;device=phone\x0b"[..], &key(1), b"\x00\x01\x14\x01", &key(2)].concat();
    let [one, two] = [&b"\x01"[..], b"\x02\x01\x00\x00"].map(|head| [head, &first].concat());
    let mut account = Account::decode(&one).unwrap();
    assert_eq!(account.encode(), one, "older nodes must store the same bytes");
    account.start_generations();
    assert_eq!((account.encode(), Account::decode(&two).unwrap()), (two, account.clone()));
    let lives =
        ["ann;device=phone", "ann;device=laptop"].map(|id| stored(&account).life(id.as_bytes(), 0, 30));
    assert_eq!(lives, [Life::Current, Life::Retired]);
    assert_eq!(stored(&account).without_generations().encode()[0], 1);
}

#[test]
fn an_account_of_version_3_opens_with_the_times_of_its_blocks() {
    let [ann, zed] = ["ann", "zed"].map(|name| ClientId::new(name).unwrap());
    let mut account = Account::default();
    account.start_generations();
    account.set_blocked(&ann, &zed, true).unwrap();
    assert_eq!(account.encode()[0], 2);
    account.date_block(&zed, 7);
    let three = [3, 0, 0, 0, 0, 1, 3, b'z', b'e', b'd', 0, 7];
    assert_eq!(account.encode(), three);
    assert_eq!(Account::decode(&three).unwrap().block_time(&zed), 7);
}
