//! The events of `mls_client::app`: their order, and what each subscriber receives.

use mls_client::{
    Options,
    app::{App, EventKind, Events, Group, Settings},
    dimls::remote::Remote,
};

use crate::{
    branches::story::{at_three_sites, heal, story},
    support::{Member, group_of, simulate},
};

pub(crate) fn app(member: &Member) -> App {
    let remote = Remote::new("http://127.0.0.1:1", member.id(), &Default::default()).unwrap();
    App::new(member.client.clone(), remote, Settings::default()).unwrap()
}

/// The events that wait, in short.
fn drain(events: &mut Events) -> Vec<String> {
    let describe = |kind| match kind {
        EventKind::Message { message, .. } => Some(message.text),
        EventKind::Renamed { name, .. } => Some(format!("renamed to {name}")),
        EventKind::ItemChanged { .. } => Some("item changed".into()),
        EventKind::MemberRemoved { member } => Some(format!("{member} removed")),
        EventKind::ChangeFailed { change, .. } => Some(format!("{} failed", change.kind)),
        EventKind::Settled { seq } => Some(format!("{seq} settled")),
        _ => None,
    };
    std::iter::from_fn(|| events.try_next()).filter_map(|event| describe(event.kind)).collect()
}

#[test]
fn events_come_in_the_order_of_the_transactions_however_late_they_are_read() {
    simulate(async |service| {
        let (members, first) = group_of(service, &["ann", "bob", "cy"]).await;
        let second = crate::support::gather(&members[..2], Default::default()).await;
        let (ann, bob) = (app(&members[0]), app(&members[1]));
        let groups: [Group; 2] = [&first, &second].map(|id| ann.handle(id.into()));
        let (mut prompt, mut late, mut expected) = (bob.events(), bob.events(), Vec::new());
        for step in 0..25 {
            let (group, text) = (&groups[step % 2], format!("text {step}"));
            let events = match step % 5 {
                _ if step == 12 => group.remove(&["cy"]).await.map(|()| vec!["cy removed".into()]),
                0 | 3 => group.rename(&text).await.map(|()| vec![format!("renamed to {text}")]),
                1 => {
                    let id = group.post(&text).await.unwrap();
                    group.react(&id, "👍").await.map(|()| vec![text, "item changed".into()])
                }
                _ => group.post(&text).await.map(|_| vec![text]),
            };
            let events = events.unwrap();
            group.flush().await.unwrap();
            bob.handle(group.id().clone()).sync().await.unwrap();
            assert_eq!(drain(&mut prompt), events);
            expected.extend(events);
        }
        assert_eq!(drain(&mut late), expected);
    });
}

#[test]
fn every_subscriber_gets_the_notices_and_failures_that_were_stored_while_nobody_read() {
    simulate(async |service| {
        let members = ["ann", "bob"].map(|name| service.open(name, 0, Options::default()));
        let group = crate::support::gather(&members, Default::default()).await;
        let bob = app(&members[1]);
        let unread = bob.events();
        members[0].rename(&group, "harbour").await.unwrap();
        members[1].sync(&group).await.unwrap();
        // The caller goes away once the invitation is stored.
        let nobody = [crate::support::id("nobody")];
        assert!(futures::FutureExt::now_or_never(members[1].invite(&group, &nobody)).is_none());
        members[1].resume(&group).await.unwrap();
        drop(unread);

        for events in &mut [bob.events(), bob.events()] {
            assert_eq!(drain(events), ["renamed to harbour", "invite failed"]);
        }
        assert_eq!(drain(&mut bob.events()), [""; 0]);
    });
}

#[test]
fn every_subscriber_learns_once_that_a_provisional_message_has_settled() {
    at_three_sites(async |service| {
        let (members, id) = story(service, &["ann", "bob"]).await;
        let group = app(&members[1]).handle((&id).into());
        let bob = app(&members[1]);
        let mut subscribers = [bob.events(), bob.events()];
        service.split(&[0, 1, 1], Some(0)).await;
        let seq = group.send("apart").await.unwrap();
        assert_eq!(drain(&mut subscribers[0]), ["apart"]);
        heal(service, &id, &members).await;
        let settled = format!("{seq} settled");
        assert_eq!(drain(&mut subscribers[0]), std::slice::from_ref(&settled));
        assert_eq!(drain(&mut subscribers[1]), ["apart".into(), settled]);
    });
}
