//! Unanswered invitations: all devices of a person follow one answer, and the inviter cannot fill a device.

use std::time::Duration;

use futures::FutureExt;
use mls_client::{
    AnyGroupId, Change, DEFAULT_CIPHERSUITE, GroupId, Policy,
    app::{App, Group, GroupKind, GroupStatus, Invitations, NewGroup},
    limits::MAX_INVITER_STATE_BYTES,
};
use openmls::prelude::{
    BasicCredential, Capabilities, CredentialWithKey, Extension, ExtensionType, Extensions, KeyPackage,
    MlsMessageOut, UnknownExtension, tls_codec::Serialize,
};
use openmls_basic_credential::SignatureKeyPair;
use openmls_rust_crypto::OpenMlsRustCrypto;
use rand::RngExt;
use tokio::time::sleep;

use crate::{
    support::{QUIET, Service, id, impatient, simulate, until},
    timeline_rules::{KINDS, idle, new_app, say},
    timelines::{running, texts},
};

/// How a stay in a group ends.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Stay {
    AcceptedAndRemoved,
    AcceptedAndLeft,
    Declined,
    Withdrawn,
}

const STAYS: [Stay; 4] = [Stay::AcceptedAndRemoved, Stay::AcceptedAndLeft, Stay::Declined, Stay::Withdrawn];

async fn catch_up(app: &App) {
    app.sync().await.unwrap();
    app.join_own_groups().await.unwrap();
}

fn is_invited(app: &App, group: &Group) -> bool {
    app.invitations().unwrap().iter().any(|invitation| invitation.id() == group.id())
}

async fn live_through(stay: Stay, anns: &Group, phone: &App) {
    let phones = phone.handle(anns.id().clone());
    if matches!(stay, Stay::AcceptedAndRemoved | Stay::AcceptedAndLeft) {
        phones.accept().unwrap();
        phone.flush_changes().await.unwrap();
    }
    match stay {
        Stay::AcceptedAndRemoved | Stay::Withdrawn => anns.remove(&[phone.person()]).await.unwrap(),
        Stay::AcceptedAndLeft => phones.leave().await.unwrap(),
        Stay::Declined => phones.decline().await.unwrap(),
    }
    until("only ann is left", || anns.state().unwrap().members.len() == 1).await;
    phone.sync().await.unwrap();
}

/// The laptop has the first invitation, and is offline until the phone has lived through the stay that follows it, and another.
fn the_laptop_agrees_with_the_phone(kind: GroupKind) {
    simulate(async |service| {
        let ann = running(service, "ann", 0).await;
        let seconds = STAYS.map(Some).into_iter().chain([None]);
        for (number, (second, first)) in
            seconds.flat_map(|second| STAYS.map(|first| (second, first))).enumerate()
        {
            let bob = format!("bob{number}");
            let phone = idle(service, &format!("{bob};device=phone"), Invitations::Ask).await;
            let laptop = idle(service, &format!("{bob};device=laptop"), Invitations::Ask).await;
            let anns = ann
                .create(NewGroup { kind, members: vec![bob.clone()], ..NewGroup::default() })
                .await
                .unwrap();
            say(&anns, "first").await;
            catch_up(&phone).await;
            catch_up(&laptop).await;
            live_through(first, &anns, &phone).await;
            anns.invite(&[&bob]).await.unwrap();
            say(&anns, "second").await;
            catch_up(&phone).await;
            if let Some(second) = second {
                live_through(second, &anns, &phone).await;
            }
            catch_up(&laptop).await;

            let is_first_lost =
                first == Stay::Declined || (first, second) == (Stay::Withdrawn, Some(Stay::Declined));
            let kept = [("first", !is_first_lost), ("second", second != Some(Stay::Declined))];
            let expected: Vec<_> =
                kept.into_iter().filter_map(|(text, is_kept)| is_kept.then_some(text)).collect();
            for (name, device) in [("phone", &phone), ("laptop", &laptop)] {
                let (group, case) =
                    (device.handle(anns.id().clone()), format!("{name}: {first:?}, {second:?}"));
                assert_eq!(texts(&group), expected, "{case}");
                assert_eq!(is_invited(device, &anns), second.is_none(), "{case}");
                let is_accepted = matches!(second, Some(Stay::AcceptedAndRemoved | Stay::AcceptedAndLeft));
                assert_eq!(group.state().unwrap().is_unaccepted, !is_accepted, "{case}");
            }
        }
    });
}

#[test]
fn a_device_that_was_offline_applies_each_answer_to_its_own_invitation_in_mls() {
    the_laptop_agrees_with_the_phone(GroupKind::Mls);
}

#[test]
fn a_device_that_was_offline_applies_each_answer_to_its_own_invitation_in_demls() {
    the_laptop_agrees_with_the_phone(GroupKind::Demls);
}

/// Adds a leaf of 450 kB.
fn large_addition() -> Change {
    let signer = SignatureKeyPair::new(DEFAULT_CIPHERSUITE.signature_algorithm()).unwrap();
    let credential = CredentialWithKey {
        credential: BasicCredential::new("nobody".into()).into(),
        signature_key: signer.to_public_vec().into(),
    };
    // A DeMLS state stores equal chunks once. An MLS state is stored as JSON, with four bytes for each of these.
    let mut rng = testbed::seed::rng(1, 0);
    let bytes = (0..450_000).map(|_| rng.random_range(100..=u8::MAX)).collect();
    let padding = Extension::Unknown(0xf100, UnknownExtension(bytes));
    let known = [0xf100, group_log::roles::EXTENSION].map(ExtensionType::Unknown);
    let bundle = KeyPackage::builder()
        .leaf_node_capabilities(Capabilities::builder().extensions(known.into()).build())
        .leaf_node_extensions(Extensions::single(padding).unwrap())
        .build(DEFAULT_CIPHERSUITE, &OpenMlsRustCrypto::default(), &signer, credential)
        .unwrap();
    let key_package = MlsMessageOut::from(bundle.key_package().clone()).tls_serialize_detached().unwrap();
    Change::new().invite_with(id("nobody"), key_package)
}

fn logged(group: &Group) -> &GroupId {
    let AnyGroupId::Logged(id) = group.id() else { panic!("a DiMLS group") };
    id
}

#[test]
fn invitations_with_large_trees_keep_no_state_and_can_still_be_answered() {
    for kind in KINDS {
        simulate(async |service| {
            let eve = idle(service, "eve", Invitations::Accept).await;
            let ann = idle(service, "ann", Invitations::Ask).await;
            let new = || NewGroup { kind, members: vec!["ann".into()], ..NewGroup::default() };
            let mut groups = Vec::new();
            let stored_bytes = if kind == GroupKind::Mls { 1_500_000 } else { 450_000 };
            for _ in 0..MAX_INVITER_STATE_BYTES / stored_bytes + 8 {
                let group = eve.create(new()).await.unwrap();
                eve.client().commit(logged(&group), large_addition()).await.unwrap();
                ann.sync().await.unwrap();
                groups.push(group);
            }
            let small = eve.create(new()).await.unwrap();
            say(&small, "small").await;
            ann.sync().await.unwrap();
            assert_eq!(texts(&ann.handle(small.id().clone())), ["small"]);
            assert_eq!(ann.invitations().unwrap().len(), groups.len() + 1);
            groups.retain(|group| is_dormant(&ann, group));
            let [accepted, answered, declined, withdrawn, posted_to, deleted, ..] = &groups[..] else {
                panic!("{} are dormant", groups.len())
            };

            let anns = |group: &Group| ann.handle(group.id().clone());
            for group in [withdrawn, posted_to] {
                group.remove(&["ann"]).await.unwrap();
            }
            eve.client().delete_group(logged(deleted)).await.unwrap();
            let post = anns(posted_to).post("too late").await.unwrap();
            ann.sync().await.unwrap();
            let statuses = [withdrawn, posted_to, deleted].map(|group| anns(group).state().unwrap().status);
            assert_eq!(statuses, [GroupStatus::Removed, GroupStatus::Removed, GroupStatus::Closed]);
            assert!(anns(posted_to).item(&post).unwrap().unwrap().failure.is_some());

            // Eve's invitations use up only her own share.
            let cy = idle(service, "cy", Invitations::Accept).await;
            let other = cy.create(new()).await.unwrap();
            cy.client().commit(logged(&other), large_addition()).await.unwrap();
            say(&other, "large").await;
            ann.sync().await.unwrap();
            assert_eq!(texts(&anns(&other)), ["large"]);

            ann.start().await.unwrap();
            sleep(Duration::from_secs(10)).await;
            assert_eq!(ann.client().group(logged(accepted)).unwrap().retained_states, 0);
            anns(accepted).accept().unwrap();
            until("ann has joined", || !anns(accepted).state().unwrap().members.is_empty()).await;
            say(&anns(answered), "hello").await;
            anns(declined).decline().await.unwrap();
            eve.sync().await.unwrap();
            say(accepted, "welcome").await;
            until("ann reads", || texts(&anns(accepted)) == ["welcome"]).await;
            assert_eq!(texts(answered), ["hello"]);
            assert!([accepted, answered, declined].iter().all(|group| !is_invited(&ann, group)));
            say(declined, "gone").await;
            assert!(!declined.state().unwrap().members.contains(&"ann".to_owned()));
        });
    }
}

fn is_dormant(app: &App, group: &Group) -> bool {
    app.client().group(logged(group)).unwrap().retained_states == 0
}

/// Uses up the inviter's share of a device, and returns a dormant invitation.
async fn fill_up(inviter: &App, device: &App, new: impl Fn() -> NewGroup) -> Group {
    for _ in 0..30 {
        let group = inviter.create(new()).await.unwrap();
        say(&group, "early").await;
        inviter.client().commit(logged(&group), large_addition()).await.unwrap();
        device.sync().await.unwrap();
        if is_dormant(device, &group) {
            return group;
        }
    }
    panic!("no invitation is dormant")
}

#[test]
fn no_state_is_dropped_that_another_device_has_accepted_and_no_answer_outlives_its_invitation() {
    for kind in KINDS {
        simulate(async |service| {
            let eve = idle(service, "eve", Invitations::Accept).await;
            let phone = idle(service, "bob;device=phone", Invitations::Ask).await;
            let laptop = idle(service, "bob;device=laptop", Invitations::Ask).await;
            let new = || NewGroup { kind, members: vec!["bob".into()], ..NewGroup::default() };
            let on = |device: &App, group: &Group| device.handle(group.id().clone());
            let grows = eve.create(new()).await.unwrap();
            let dormant = fill_up(&eve, &laptop, new).await;
            assert_eq!(texts(&on(&laptop, &dormant)), [""; 0], "it would miss their deletion");

            phone.sync().await.unwrap();
            on(&phone, &grows).accept().unwrap();
            phone.flush_changes().await.unwrap();
            eve.client().commit(logged(&grows), large_addition()).await.unwrap();
            say(&grows, "large").await;
            laptop.client().sync(logged(&grows)).await.unwrap();
            assert_eq!(texts(&on(&laptop, &grows)), ["large"]);

            // The call stores the change, and is dropped before it reaches the gateway.
            assert!(laptop.client().decline(logged(&dormant)).now_or_never().is_none());
            dormant.remove(&["bob"]).await.unwrap();
            dormant.invite(&["bob"]).await.unwrap();
            let (seq, sent) =
                (service.log(logged(&dormant)).len(), laptop.client().sync(logged(&dormant)).await);
            laptop.flush_changes().await.unwrap();
            assert_eq!(service.log(logged(&dormant)).len(), seq, "{sent:?}");
        });
    }
}

#[test]
fn no_state_is_dropped_while_the_service_refuses_to_tell_the_answer() {
    simulate(async |service| {
        let (eve, line) = (idle(service, "eve", Invitations::Accept).await, service.transport("bob", 0));
        let bob = new_app(service, "bob", Invitations::Ask, line.clone(), 0);
        bob.client().publish_key_packages().await.unwrap();
        let new = || NewGroup { members: vec!["bob".into()], ..NewGroup::default() };
        let grows = eve.create(new()).await.unwrap();
        fill_up(&eve, &bob, new).await;
        for is_refused in [true, false] {
            line.faults().refuses_own_groups = is_refused;
            eve.client().commit(logged(&grows), large_addition()).await.unwrap();
            bob.client().sync(logged(&grows)).await.unwrap();
            assert_eq!(is_dormant(&bob, &grows), !is_refused);
        }
    });
}

#[test]
fn the_limit_holds_on_a_new_device_and_an_unsent_acceptance_does_not_answer_the_next_invitation() {
    simulate(async |service| {
        let eve = idle(service, "eve", Invitations::Accept).await;
        let phone = idle(service, "bob;device=phone", Invitations::Ask).await;
        let dormant =
            fill_up(&eve, &phone, || NewGroup { members: vec!["bob".into()], ..NewGroup::default() }).await;
        phone.handle(dormant.id().clone()).accept().unwrap();
        dormant.remove(&["bob"]).await.unwrap();
        dormant.invite(&["bob"]).await.unwrap();
        phone.client().join_waiting(QUIET).await.unwrap();
        assert!(is_invited(&phone, &dormant));

        let laptop = idle(service, "bob;device=laptop", Invitations::Ask).await;
        laptop.client().join_own_groups().await.unwrap();
        assert!(laptop.invitations().unwrap().iter().any(|group| is_dormant(&laptop, group)));
    });
}

#[test]
fn a_running_client_joins_when_the_user_posts_to_an_invitation_that_another_task_has_made_dormant() {
    simulate(async |service| {
        let eve = idle(service, "eve", Invitations::Accept).await;
        let bob = idle(service, "bob", Invitations::Ask).await;
        fill_up(&eve, &bob, || NewGroup { members: vec!["bob".into()], ..NewGroup::default() }).await;
        bob.start().await.unwrap();
        let group = eve.create(NewGroup::default()).await.unwrap();
        eve.client().commit(logged(&group), large_addition()).await.unwrap();
        group.invite(&["bob"]).await.unwrap();
        until("the invitation is dormant", || is_invited(&bob, &group) && is_dormant(&bob, &group)).await;
        sleep(Duration::from_secs(1)).await;
        bob.handle(group.id().clone()).post("hello").await.unwrap();
        until("bob has joined", || !is_dormant(&bob, &group)).await;
    });
}

#[test]
fn an_invitation_waits_again_if_its_decline_is_cancelled() {
    simulate(async |service| {
        let (ann, bob) =
            (idle(service, "ann", Invitations::Accept).await, service.open("bob", 0, impatient()));
        bob.publish_key_packages().await.unwrap();
        let anns = ann.create(NewGroup { members: vec!["bob".into()], ..NewGroup::default() }).await.unwrap();
        let group = logged(&anns);
        bob.join_waiting(QUIET).await.unwrap();
        // The call stores the change, and is dropped while it reads the log.
        assert!(bob.decline(group).now_or_never().is_none());
        assert_eq!(bob.invitations().unwrap(), []);
        let change = bob.waiting_changes().unwrap().remove(0);
        assert!(bob.cancel_change(Some(group), change.id).unwrap());
        say(&anns, "hello").await;
        bob.sync(group).await.unwrap();
        assert_eq!((bob.invitations().unwrap().len(), bob.messages(group, 0, 10).unwrap().len()), (1, 1));
    });
}

fn with_bob(kind: GroupKind) -> NewGroup {
    NewGroup { kind, members: vec!["bob".into()], ..NewGroup::default() }
}

async fn delete_the_log_so_far(service: &Service, admin: &App, group: &Group) {
    let (id, policy) = (logged(group), Policy { retain_entries: 3, ..Policy::default() });
    let last = service.log(id).len() as u64;
    admin.client().set_policy(id, policy).await.unwrap();
    for _ in 0..4 {
        say(group, "filler").await;
        admin.client().update(id).await.unwrap();
    }
    service.pruned(id, last).await;
}

#[test]
fn a_member_whose_removal_retention_has_deleted_notices_it_and_is_asked_at_the_next_invitation() {
    #[derive(Debug, Clone, Copy, PartialEq)]
    enum Welcome {
        None,
        Kept,
        Deleted,
    }
    for (kind, welcome) in KINDS
        .into_iter()
        .flat_map(|kind| [Welcome::None, Welcome::Kept, Welcome::Deleted].map(|of| (kind, of)))
    {
        simulate(async |service| {
            let ann = idle(service, "ann", Invitations::Accept).await;
            let bob = idle(service, "bob", Invitations::Ask).await;
            let anns = ann.create(with_bob(kind)).await.unwrap();
            let bobs = bob.handle(anns.id().clone());
            say(&anns, "old").await;
            bob.sync().await.unwrap();
            bobs.accept().unwrap();
            bob.flush_changes().await.unwrap();

            anns.remove(&["bob"]).await.unwrap();
            if welcome == Welcome::Deleted {
                anns.invite(&["bob"]).await.unwrap();
            }
            delete_the_log_so_far(service, &ann, &anns).await;
            if welcome == Welcome::Kept {
                anns.invite(&["bob"]).await.unwrap();
            }
            // The gateway's caches and its copy of the group still have the removal.
            service.replace_gateway().await;

            bob.sync().await.unwrap();
            let (case, is_out) = (format!("{kind:?} {welcome:?}"), welcome == Welcome::None);
            assert_eq!(is_invited(&bob, &anns), !is_out, "{case}");
            assert_eq!(bobs.state().unwrap().status == GroupStatus::Removed, is_out, "{case}");
            assert_eq!(texts(&bobs)[0], "old", "{case}");
        });
    }
}

#[test]
fn a_device_that_is_removed_and_added_again_follows_the_answer_of_its_person() {
    for kind in KINDS {
        simulate(async |service| {
            let ann = idle(service, "ann", Invitations::Accept).await;
            let phone = idle(service, "bob;device=phone", Invitations::Ask).await;
            let laptop = idle(service, "bob;device=laptop", Invitations::Ask).await;
            let anns = ann.create(with_bob(kind)).await.unwrap();
            phone.sync().await.unwrap();
            phone.handle(anns.id().clone()).accept().unwrap();
            phone.flush_changes().await.unwrap();
            catch_up(&laptop).await;
            let device = [id("bob;device=laptop")];
            ann.client().remove(logged(&anns), &device).await.unwrap();
            laptop.sync().await.unwrap();
            ann.client().invite(logged(&anns), &device).await.unwrap();
            catch_up(&laptop).await;
            assert!(laptop.client().is_confirmed(logged(&anns)).unwrap(), "{kind:?}");
            assert_eq!(laptop.handle(anns.id().clone()).state().unwrap().status, GroupStatus::Member);
        });
    }
}

#[test]
fn a_device_that_was_removed_alone_notices_it_after_retention() {
    for kind in KINDS {
        simulate(async |service| {
            let ann = idle(service, "ann", Invitations::Accept).await;
            let _phone = idle(service, "bob;device=phone", Invitations::Accept).await;
            let laptop = idle(service, "bob;device=laptop", Invitations::Accept).await;
            let anns = ann.create(with_bob(kind)).await.unwrap();
            laptop.sync().await.unwrap();
            ann.client().remove(logged(&anns), &[id("bob;device=laptop")]).await.unwrap();
            delete_the_log_so_far(service, &ann, &anns).await;
            service.back_up().await;
            laptop.sync().await.unwrap();
            assert_eq!(
                laptop.handle(anns.id().clone()).state().unwrap().status,
                GroupStatus::Removed,
                "{kind:?}"
            );
        });
    }
}

#[test]
fn after_a_restore_no_earlier_answer_or_removal_hides_a_later_invitation() {
    /// What happens between the backup and the restore.
    #[derive(Debug, Clone, Copy, PartialEq)]
    enum Lost {
        Messages,
        UnsentAcceptance,
        Removal,
        SecondInvitation,
    }
    let all = [Lost::Messages, Lost::UnsentAcceptance, Lost::Removal, Lost::SecondInvitation];
    for (kind, lost) in KINDS.into_iter().flat_map(|kind| all.map(|lost| (kind, lost))) {
        simulate(async |service| {
            let ann = idle(service, "ann", Invitations::Accept).await;
            let bob = idle(service, "bob;device=phone", Invitations::Ask).await;
            let anns = ann.create(with_bob(kind)).await.unwrap();
            let bobs = bob.handle(anns.id().clone());
            bob.sync().await.unwrap();
            if lost != Lost::UnsentAcceptance {
                bobs.accept().unwrap();
                bob.flush_changes().await.unwrap();
            }
            service.back_up().await;
            for _ in 0..10 {
                say(&anns, "lost").await;
            }
            if matches!(lost, Lost::Removal | Lost::SecondInvitation) {
                anns.remove(&["bob"]).await.unwrap();
            }
            if lost == Lost::SecondInvitation {
                anns.invite(&["bob"]).await.unwrap();
            }
            bob.sync().await.unwrap();
            if lost == Lost::UnsentAcceptance {
                bobs.accept().unwrap();
            }
            service.restore().await;
            if lost != Lost::SecondInvitation {
                ann.sync().await.unwrap();
                anns.remove(&["bob"]).await.unwrap();
                anns.invite(&["bob"]).await.unwrap();
            }
            bob.flush_changes().await.unwrap();
            catch_up(&bob).await;
            assert!(is_invited(&bob, &anns), "{kind:?} {lost:?}");
        });
    }
}

#[test]
fn a_welcome_that_a_restore_brings_back_does_not_bring_back_a_former_member() {
    for kind in KINDS {
        simulate(async |service| {
            let ann = idle(service, "ann", Invitations::Accept).await;
            let bob = idle(service, "bob;device=phone", Invitations::Ask).await;
            let anns = ann.create(with_bob(kind)).await.unwrap();
            let bobs = bob.handle(anns.id().clone());
            service.back_up().await;
            bob.sync().await.unwrap();
            bobs.accept().unwrap();
            say(&anns, "lost").await;
            anns.remove(&["bob"]).await.unwrap();
            bob.sync().await.unwrap();
            service.restore().await;
            catch_up(&bob).await;
            assert_eq!(bobs.state().unwrap().status, GroupStatus::Removed, "{kind:?}");
        });
    }
}
