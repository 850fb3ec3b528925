use super::*;

const MEMBERS: [&str; 4] = ["bob", "ann;device=phone", "cy", "ann"];

fn roles(member_rights: Rights, admins: &[&str]) -> Roles {
    let mut roles = Roles { member_rights, ..Roles::default() };
    admins.iter().for_each(|admin| roles.assign(admin.as_bytes(), Role::Admin));
    roles.assign(b"mal", Role::Banned);
    roles
}

fn set(roles: Roles) -> Act {
    Act::SetExtensions { roles: Some(roles), changes_others: false }
}

fn commit(roles: Option<Roles>, acts: &[(&'static str, Act)]) -> Handshake {
    let acts = acts.iter().map(|(by, act)| (Bytes::from(*by), act.clone())).collect();
    Handshake { roles, members: MEMBERS.map(Bytes::from).into(), acts, is_commit: true }
}

/// In a group whose admin is ann.
fn judge(rights: Rights, acts: &[(&'static str, Act)]) -> Result<(), Denied> {
    commit(Some(roles(rights, &["ann"])), acts).judge(|_| false)
}

#[test]
fn each_act_takes_exactly_its_right_of_whoever_proposed_it() {
    for rights in (0..32).map(Rights) {
        let kept = roles(rights, &["ann"]);
        for (act, right) in [
            (Act::Add("dan".into()), Right::Add),
            (Act::Add("cy;device=new".into()), Right::Add),
            (Act::Remove("cy".into()), Right::Remove),
            (Act::Remove("ann;device=phone".into()), Right::GiveRoles),
            (Act::SetExtensions { roles: Some(kept.clone()), changes_others: true }, Right::SetPolicy),
            (Act::ReInit, Right::Close),
            (set(roles(rights, &["ann", "bob"])), Right::GiveRoles),
            (set(roles(Rights(rights.0 ^ 1), &["ann"])), Right::GiveRoles),
        ] {
            let expected = if rights.has(right) { Ok(()) } else { Err(Denied::Lacks(right)) };
            assert_eq!(
                judge(rights, &[("ann", Act::Add("eve".into())), ("bob", act.clone())]),
                expected,
                "{act:?}"
            );
            assert_eq!(judge(rights, &[("ann;device=phone", act)]), Ok(()));
        }
    }
}

#[test]
fn members_always_leave_and_manage_their_own_devices() {
    for act in [Act::Remove("bob".into()), Act::Add("bob;device=new".into())] {
        assert_eq!(judge(Rights::ADMINS_ONLY, &[("bob", act)]), Ok(()));
    }
    assert_eq!(judge(Rights::ADMINS_ONLY, &[("bob;device=new", Act::Join)]), Ok(()));
    assert_eq!(judge(Rights::ADMINS_ONLY, &[("dan", Act::Join)]), Err(Denied::Lacks(Right::Add)));
}

#[test]
fn the_banned_stay_out_whoever_adds_them() {
    assert_eq!(judge(Rights::EVERYBODY, &[("ann", Act::Add("mal;device=new".into()))]), Err(Denied::Banned));
    assert_eq!(judge(Rights::EVERYBODY, &[("mal;device=new", Act::Join)]), Err(Denied::Banned));
    let mut banning = roles(Rights::EVERYBODY, &["ann"]);
    banning.assign(b"cy", Role::Banned);
    assert_eq!(judge(Rights::EVERYBODY, &[("ann", set(banning.clone()))]), Err(Denied::Banned));
    assert_eq!(judge(Rights::EVERYBODY, &[("ann", set(banning)), ("ann", Act::Remove("cy".into()))]), Ok(()));
}

#[test]
fn the_first_member_follows_the_last_admin_and_no_committer_takes_its_place() {
    let none = Rights::ADMINS_ONLY;
    let leaves = || vec![("ann", Act::Remove("ann".into())), ("ann", Act::Remove("ann;device=phone".into()))];
    let naming = |heirs: &[&str]| judge(none, &[leaves(), vec![("cy", set(roles(none, heirs)))]].concat());
    assert_eq!(judge(none, &leaves()), Err(Denied::Admins));
    assert_eq!(naming(&["bob"]), Ok(()));
    for heirs in [&["cy"][..], &["bob", "cy"], &[]] {
        assert_eq!(naming(heirs), Err(Denied::Lacks(Right::GiveRoles)));
    }
    assert_eq!(
        Handshake { is_commit: false, ..commit(Some(roles(none, &["ann"])), &leaves()) }.judge(|_| false),
        Ok(())
    );
    for roles in
        [None, Some(roles(none, &[])), Some(roles(none, &["ann", "dan"])), Some(Roles::read(b"junk"))]
    {
        assert_eq!(
            judge(none, &[("ann", Act::SetExtensions { roles, changes_others: false })]),
            Err(Denied::Admins)
        );
    }
}

#[test]
fn anybody_removes_who_has_to_go_and_nobody_else() {
    let removing = |client: &'static str| {
        commit(Some(roles(Rights::ADMINS_ONLY, &["ann"])), &[("bob", Act::Remove(client.into()))])
    };
    assert_eq!(removing("ann").judge(|client| client == b"ann"), Ok(()));
    assert_eq!(removing("cy").judge(|client| client == b"ann"), Err(Denied::Lacks(Right::Remove)));
}

#[test]
fn no_invitee_gives_a_group_its_first_roles() {
    let first = |by, admin| commit(None, &[(by, set(roles(Rights::ADMINS_ONLY, &[admin])))]).judge(|_| false);
    assert_eq!(
        [first("bob", "bob"), first("cy", "cy"), first("bob", "dan")],
        [Ok(()), Err(Denied::NotFirstMember), Err(Denied::Admins)]
    );
    assert_eq!(commit(None, &[("cy", Act::Remove("bob".into()))]).judge(|_| false), Ok(()));
}

#[test]
fn roles_have_one_encoding() {
    let roles = roles(Rights::EVERYBODY, &["ann"]);
    assert_eq!(roles.encode(), b"\x01\x07\x02\x03ann\x03\x03mal\x01");
    assert_eq!(Roles::read(&roles.encode()), roles);
    assert_eq!(Roles::read(b"\x01\x07\x02\x03mal\x01\x03ann\x03"), Roles::default());
}

#[test]
fn roles_are_between_two_others_if_they_have_nothing_of_their_own() {
    let ends = [&roles(Rights(0b011), &["ann"]), &roles(Rights(0b110), &["bob"])];
    for rights in (0..=u8::MAX).map(Rights) {
        for (admins, is_of_ends) in
            [(&["ann"][..], true), (&["ann", "bob"], true), (&["bob"], true), (&["bob", "cy"], false)]
        {
            let mut roles = roles(rights, admins);
            assert_eq!(roles.is_between(ends), is_of_ends && rights.0 & !0b101 == 0b010, "{roles:?}");
            roles.assign(b"mal", Role::Member);
            assert!(!roles.is_between(ends));
        }
    }
}
