//! The app layer against a real gateway: its errors, and the outcomes of its calls.

use futures::FutureExt;
use mls_client::app::{App, Connect, ErrorReason, EventKind, Events, GroupKind, NewGroup};
use tokio::time::timeout;

use crate::{DEADLINE, service::Service};

async fn connect(service: &Service, name: &str) -> (App, Events) {
    let mut options = Connect::new(name, service.folder.join(name));
    options.gateway = service.url();
    App::connect(options).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_error_for_an_unknown_person_can_be_shown_to_a_user_and_reveals_no_block() {
    let service = Service::start().await;
    let ((ann, mut events), (bob, _)) = (connect(&service, "ann").await, connect(&service, "bob").await);
    bob.set_blocked("ann", true).await.unwrap();
    let group = ann.create(NewGroup::default()).await.unwrap();
    let expected = |name: &str| {
        format!(
            "{name} cannot be invited: there is no such person, or they cannot receive invitations now; check the name, or try again after they have been online"
        )
    };
    for name in ["ghost", "bob"] {
        let errors = [
            ann.create(NewGroup { members: vec![name.into()], ..NewGroup::default() }).await.unwrap_err(),
            ann.direct(name, GroupKind::Mls).await.unwrap_err(),
            ann.direct(name, GroupKind::Demls).await.unwrap_err(),
            group.invite(&[name]).await.unwrap_err(),
            group.invite_available(&[name]).await.unwrap_err(),
            group.invite_with_outcome(&[name], |_| {}).await.unwrap().missing.remove(0).1,
        ];
        for error in errors {
            assert_eq!((error.reason, error.message), (ErrorReason::KeyPackagesExhausted, expected(name)));
        }
    }

    // The call is dropped after it has stored the invitation, so the failure arrives as an event.
    assert!(group.invite(&["ghost"]).now_or_never().is_none());
    let failure = async {
        loop {
            if let EventKind::ChangeFailed { error, .. } = events.next().await.unwrap().kind {
                return error.message;
            }
        }
    };
    let message = timeout(DEADLINE, failure).await.unwrap();
    assert!(message.contains(&expected("ghost")), "{message}");

    let long = "x".repeat(200);
    for (name, message) in [
        ("", "the name is empty; enter a person's name"),
        (&long, "nobody has such a long name; check the name"),
    ] {
        let errors = [
            ann.direct(name, GroupKind::Mls).await.unwrap_err(),
            ann.set_blocked(name, true).await.unwrap_err(),
            group.invite(&[name]).await.unwrap_err(),
            group.remove(&[name]).await.unwrap_err(),
        ];
        for error in errors {
            assert_eq!((error.reason, error.message.as_str()), (ErrorReason::Malformed, message));
        }
    }
    tokio::join!(ann.stop(), bob.stop());
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outcomes_name_the_entry_and_the_epoch() {
    let service = Service::start().await;
    let ((ann, _), (bob, _)) = (connect(&service, "ann").await, connect(&service, "bob").await);
    // Bob's background work would add entries of its own.
    bob.stop().await;
    for kind in [GroupKind::Mls, GroupKind::Demls] {
        let group = ann.create(NewGroup { kind, ..NewGroup::default() }).await.unwrap();
        let invited = group.invite_with_outcome(&["bob", "ghost"], |_| {}).await.unwrap();
        assert_eq!(Vec::from_iter(invited.missing.iter().map(|(name, _)| name)), ["ghost"]);
        let outcomes = [
            invited.commit.unwrap(),
            group.send_with_outcome(b"hello".into(), false).await.unwrap(),
            group.update_with_outcome().await.unwrap().unwrap(),
            group.remove_with_outcome(&["bob"]).await.unwrap().unwrap(),
        ];
        assert_eq!(outcomes.each_ref().map(|outcome| outcome.epoch), [1, 1, 2, 3], "{kind:?}");
        assert!(outcomes.is_sorted_by(|a, b| a.entry.unwrap() < b.entry.unwrap()), "{outcomes:?}");
        assert_eq!(group.remove_with_outcome(&["bob"]).await.unwrap(), None);
    }
    ann.stop().await;
    service.stop().await;
}
