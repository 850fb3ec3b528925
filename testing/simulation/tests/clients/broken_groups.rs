//! A group that is broken or waits harms no other, and can be left and forgotten.

use std::{collections::BTreeSet, path::Path, sync::Arc, time::Duration};

use mls_client::{
    AnyGroupId, Client, DEFAULT_CIPHERSUITE, Identity, Options, Security, Store,
    app::{
        App, ErrorReason, EventKind, Group, GroupKind, GroupStatus, Invitations, NewGroup, Search, Settings,
    },
    dimls::remote::Remote,
};
use rusqlite::Connection;
use tokio::time::timeout;

use crate::{
    support::{Far, FaultyTransport, Service, id, simulate, until},
    timeline_rules::{KINDS, say},
    timelines::texts,
};

const ANN: &str = "ann;device=desk";

/// The state of one of Ann's groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// Nothing is wrong, but no other member is online to commit a removal.
    Deserted,
    Unanswered,
    Leaving,
    Removed,
    Deleted,
    NoQuorum,
    /// On a commit, and there is no GroupInfo to rejoin from.
    Stuck,
    /// It has to rejoin, and all other members are new.
    Foreign,
    DamagedRecord,
    DamagedKeys,
    DamagedOutbox,
    DamagedIntent,
}

use State::*;

const LOGGED: [State; 12] = [
    Deserted,
    Unanswered,
    Leaving,
    Removed,
    Deleted,
    NoQuorum,
    Stuck,
    Foreign,
    DamagedRecord,
    DamagedKeys,
    DamagedOutbox,
    DamagedIntent,
];
const DIMLS: [State; 5] = [Deserted, Removed, DamagedRecord, DamagedKeys, DamagedOutbox];

#[derive(Debug)]
struct Row {
    kind: GroupKind,
    state: State,
    id: AnyGroupId,
}

/// The client's state is in the file of its name.
pub(crate) async fn open(
    service: &Service,
    name: &str,
    invitations: Invitations,
) -> (App, Arc<FaultyTransport>) {
    let mut store = Store::open(Path::new(name)).unwrap();
    if Identity::load(&store).unwrap().is_none() {
        Identity::create(&mut store, id(name), DEFAULT_CIPHERSUITE).unwrap();
    }
    let (ground, transport) = (service.world.ground(), service.transport(name, 0));
    transport.faults().knows_devices = true;
    transport.faults().has_accounts = true;
    let network = Arc::clone(ground.caller.network());
    let remote = Remote::over(network, &ground.gateways[0], &id(name), &Security::default()).unwrap();
    let options = Options { patience: Duration::from_secs(20), ..Options::default() };
    let client = Client::new(store, transport.clone(), options, service.rng.fork()).unwrap();
    client.publish_key_packages().await.unwrap();
    let mut settings = Settings::default();
    settings.invitations = invitations;
    (App::new(client, remote, settings).unwrap(), transport)
}

async fn person(service: &Service, name: &str) -> App {
    open(service, name, Invitations::Accept).await.0
}

async fn with_ann(creator: &App, kind: GroupKind) -> Group {
    let members = vec![if kind == GroupKind::Dimls { ANN } else { "ann" }.into()];
    creator.create(NewGroup { kind, members, ..NewGroup::default() }).await.unwrap()
}

/// Less than the client's patience.
async fn promptly<T>(what: &str, call: impl Future<Output = T>) -> T {
    timeout(Duration::from_secs(15), call).await.unwrap_or_else(|_| panic!("{what} waits for a group"))
}

/// Brings a group with Eve into each state. Ann's state is closed afterwards.
async fn break_groups(service: &Service, ann: App) -> Vec<Row> {
    let (eve, zed, mut rows) = (person(service, "eve").await, person(service, "zed").await, Vec::new());
    let logged = KINDS.into_iter().flat_map(|kind| LOGGED.map(|state| (kind, state)));
    for (kind, state) in logged.chain(DIMLS.map(|state| (GroupKind::Dimls, state))) {
        let eves = with_ann(&eve, kind).await;
        let anns = ann.handle(eves.id().clone());
        if kind == GroupKind::Dimls {
            eves.flush().await.unwrap();
            ann.join_dimls().await.unwrap();
            until("Eve has added Ann", || eves.state().unwrap().members.len() == 2).await;
        }
        say(&eves, "from eve").await;
        ann.sync().await.unwrap();
        until("Ann has the message", || !texts(&anns).is_empty()).await;
        if state != Unanswered && kind != GroupKind::Dimls {
            anns.accept().unwrap();
        }
        match state {
            Leaving => anns.leave().await.unwrap(),
            Removed => eves.remove(&["ann"]).await.unwrap(),
            Deleted => eves.delete().await.unwrap(),
            _ => {}
        }
        rows.push(Row { kind, state, id: eves.id().clone() });
    }
    ann.stop().await;
    drop(ann);
    for row in rows.iter().filter(|row| row.state == Foreign) {
        eve.handle(row.id.clone()).invite(&["zed"]).await.unwrap();
        zed.sync().await.unwrap();
        zed.handle(row.id.clone()).remove(&["eve"]).await.unwrap();
    }
    eve.stop().await;

    let db = Connection::open(ANN).unwrap();
    for row in &rows {
        let stuck = r#"UPDATE groups SET record = CAST(json_set(CAST(record AS TEXT), '$.status',
            json('{"Stuck":{"seq":2,"reason":"a test"}}')) AS BLOB) WHERE group_id = ?1"#;
        let change = match (row.state, row.kind) {
            (Stuck | Foreign, _) => stuck,
            (DamagedRecord, GroupKind::Dimls) => "UPDATE dimls_records SET value = x'ff' WHERE dgroup = ?1",
            (DamagedRecord, _) => "UPDATE groups SET record = 'no record' WHERE group_id = ?1",
            (DamagedKeys, GroupKind::Dimls) => "UPDATE dimls_records SET value = x'ff' WHERE dgroup = ?1 AND part >= 16",
            (DamagedKeys, GroupKind::Demls) => "UPDATE demls_records SET body = x'ff' WHERE group_id = ?1",
            (DamagedKeys, _) => {
                "UPDATE key_values SET value = x'ff' WHERE namespace IN (SELECT id FROM namespaces WHERE group_id = ?1)"
            }
            // It has expired, so every call that reads timelines tries to erase it.
            (DamagedOutbox, _) => {
                "INSERT INTO outbox (group_id, id, item, expires_ms)
                 SELECT group_id, number, x'ff', iif(number = 90, 1, NULL) FROM conversations, (SELECT 90 AS number UNION SELECT 91)
                 WHERE group_id IN (?1, lower(hex(?1)))"
            }
            (DamagedIntent, _) => "INSERT INTO intents (group_id, id, part, intent) VALUES (?1, 90, 0, x'ff')",
            _ => continue,
        };
        assert!(db.execute(change, [row.id.as_bytes()]).unwrap() > 0, "{row:?}");
    }
    rows
}

fn faults(rows: &[Row]) -> Far {
    let ids = |state| {
        rows.iter().filter(move |row| row.state == state).map(|row| row.id.as_bytes().to_vec().into())
    };
    Far {
        heads: ids(NoQuorum).collect(),
        logs: ids(NoQuorum).collect(),
        group_infos: ids(Stuck).collect(),
        ..Far::default()
    }
}

/// What the manual's handler of a push notification shows of Bob's group.
async fn push(ann: &App, bobs: &Group, text: &str) {
    say(bobs, text).await;
    promptly("sync", ann.sync()).await.unwrap();
    let mut found = ann.take_notifications().unwrap();
    found.retain(|found| found.group_id == bobs.id().to_string());
    assert_eq!(Vec::from_iter(found.iter().map(|found| &found.item.text)), [text]);
}

/// Makes every call that walks over all groups, while there is a group in every state. Then leaves and forgets each of them.
async fn walk(service: &Service, invitations: Invitations, is_running: bool) {
    let (bob, (ann, _)) = (person(service, "bob").await, open(service, ANN, invitations).await);
    let _phone = person(service, "ann;device=phone").await;
    let bobs = with_ann(&bob, GroupKind::Mls).await;
    ann.sync().await.unwrap();
    ann.handle(bobs.id().clone()).accept().unwrap();
    let rows = break_groups(service, ann).await;

    let (ann, transport) = open(service, ANN, invitations).await;
    transport.faults().far = faults(&rows);
    let mut events = ann.events();
    if is_running {
        promptly("start", ann.start()).await.unwrap();
    }
    // One more group, whose Welcome cannot be processed without its quorum.
    let pending = bob.create(NewGroup::default()).await.unwrap();
    transport.faults().far.heads.push(pending.id().as_bytes().to_vec().into());
    pending.invite(&["ann"]).await.unwrap();

    push(&ann, &bobs, "first").await;
    let problems: BTreeSet<_> = std::iter::from_fn(|| events.try_next())
        .filter(|event| matches!(event.kind, EventKind::Problem { .. }))
        .filter_map(|event| Some(event.group?.id().clone()))
        .collect();
    assert!(problems.contains(pending.id()) && !problems.contains(bobs.id()));
    let (groups, conversations) = (ann.groups().unwrap(), ann.conversations().unwrap());
    for row in &rows {
        let group = ann.handle(row.id.clone());
        assert!(groups.contains(&group), "{row:?}");
        assert!(conversations.iter().any(|listed| listed.group_id == row.id.to_string()), "{row:?}");
        group.state().unwrap_or_else(|error| panic!("{row:?}: {error}"));
        let problem = group.problem().unwrap().map(|problem| problem.reason);
        match (row.state, row.kind) {
            (DamagedRecord, _) => {
                assert!(problems.contains(&row.id) && problem == Some(ErrorReason::StateDamaged), "{row:?}")
            }
            (Stuck, _) | (NoQuorum, GroupKind::Mls) => assert!(problems.contains(&row.id), "{row:?}"),
            (Deserted | Unanswered | Leaving | Removed | Deleted, _) => {
                assert!(!problems.contains(&row.id), "{row:?}")
            }
            _ => {}
        }
    }
    let waiting = if invitations == Invitations::Ask { KINDS.len() } else { 0 };
    assert_eq!(ann.invitations().unwrap().len(), waiting);
    assert!(ann.client().groups().unwrap().iter().any(|view| view.group.as_bytes() == bobs.id().as_bytes()));
    ann.waiting_changes().unwrap();
    ann.trim().unwrap();
    assert_eq!(ann.search(&Search::new("first")).unwrap().hits.len(), 1);
    assert!(ann.search(&Search::new("eve")).unwrap().hits.len() >= rows.len() - waiting);
    let archive = ann.export_history(&[7; 32], None).unwrap();
    promptly("joining DiMLS groups", ann.join_dimls()).await.unwrap();
    promptly("a block", ann.set_blocked("eve", true)).await.unwrap();
    promptly("a revocation", ann.revoke_device("phone")).await.unwrap();
    bobs.sync().await.unwrap();
    assert_eq!(bobs.state().unwrap().members, [ANN, "bob"]);
    if is_running {
        promptly("a pause", ann.pause()).await.unwrap();
        promptly("resuming", ann.resume()).await.unwrap();
    }

    let (tablet, of_tablet) = open(service, "ann;device=tablet", invitations).await;
    of_tablet.faults().far.group_infos = faults(&rows).group_infos;
    let joined = promptly("a new device", tablet.join_own_groups()).await.unwrap();
    assert!(joined.iter().any(|group| group.id() == bobs.id()));
    assert!(tablet.import_history(&archive, &[7; 32]).unwrap() > 0);
    tablet.sign_out().await.unwrap();

    for row in &rows {
        let group = ann.handle(row.id.clone());
        if row.state == Deserted && row.kind != GroupKind::Dimls {
            assert_eq!(group.forget().await.unwrap_err().reason, ErrorReason::Member);
        }
        if row.state == NoQuorum {
            assert!(group.leave().await.err().is_none_or(|error| error.is_temporary), "{row:?}");
        } else {
            promptly("leaving", group.leave()).await.unwrap_or_else(|error| panic!("{row:?}: {error}"));
        }
        if row.kind == GroupKind::Dimls || matches!(row.state, Stuck | DamagedRecord | DamagedKeys) {
            assert_eq!(group.state().unwrap().status, GroupStatus::Left, "{row:?}");
            assert_eq!(texts(&group), ["from eve"], "{row:?}");
        }
        group.forget().await.unwrap_or_else(|error| panic!("{row:?}: {error}"));
        assert!(!ann.groups().unwrap().contains(&group) && texts(&group).is_empty(), "{row:?}");
    }
    push(&ann, &bobs, "second").await;

    // No group comes back.
    transport.faults().far = Far::default();
    ann.start().await.unwrap();
    ann.join_own_groups().await.unwrap();
    ann.join_dimls().await.unwrap();
    let bobs_groups = BTreeSet::from([bobs.id().clone(), pending.id().clone()]);
    let stored =
        || BTreeSet::from_iter(ann.client().group_ids().unwrap().into_iter().map(AnyGroupId::Logged));
    until("only Bob's groups are stored", || stored() == bobs_groups).await;
    assert_eq!(ann.groups().unwrap().len(), 2);
}

#[test]
fn no_state_of_a_group_harms_the_others_in_a_running_client() {
    simulate(async |service| walk(service, Invitations::Accept, true).await);
}

#[test]
fn no_state_of_a_group_harms_the_others_in_a_client_that_only_syncs() {
    simulate(async |service| walk(service, Invitations::Ask, false).await);
}

#[test]
fn no_state_of_a_group_prevents_an_import_or_deleting_the_account() {
    simulate(async |service| {
        let rows = break_groups(service, person(service, ANN).await).await;
        let (ann, transport) = open(service, ANN, Invitations::Accept).await;
        transport.faults().far = faults(&rows);
        ann.start().await.unwrap();
        ann.import_history(&ann.export_history(&[7; 32], None).unwrap(), &[7; 32]).unwrap();
        promptly("deleting the account", ann.delete_account()).await.unwrap();
        assert_eq!(ann.groups().unwrap(), []);
    });
}

#[test]
fn a_sync_still_fails_for_what_all_groups_share() {
    simulate(async |service| {
        let (bob, (ann, transport)) =
            (person(service, "bob").await, open(service, ANN, Invitations::Accept).await);
        with_ann(&bob, GroupKind::Mls).await;
        ann.sync().await.unwrap();
        transport.faults().is_offline = true;
        assert_eq!(ann.sync().await.unwrap_err().reason, ErrorReason::Unavailable);
        assert!(ann.client().sync_groups().await.unwrap_err().is_temporary());
        transport.faults().is_offline = false;
        transport.faults().expired = true;
        assert_eq!(ann.sync().await.unwrap_err().reason, ErrorReason::Unauthenticated);
        assert!(ann.client().sync_groups().await.is_err());
    });
}

#[test]
fn a_group_that_is_left_and_forgotten_offline_is_left_after_a_restart() {
    simulate(async |service| {
        let bob = person(service, "bob").await;
        for kind in KINDS {
            let (ann, transport) = open(service, ANN, Invitations::Accept).await;
            let bobs = with_ann(&bob, kind).await;
            say(&bobs, "before").await;
            ann.sync().await.unwrap();
            let anns = ann.handle(bobs.id().clone());
            transport.faults().is_offline = true;
            assert!(anns.leave().await.unwrap_err().is_temporary);
            anns.forget().await.unwrap();
            assert_eq!((ann.groups().unwrap(), ann.conversations().unwrap()), (vec![], vec![]));
            assert_eq!(anns.state().unwrap_err().reason, ErrorReason::NotAMember);
            ann.stop().await;
            drop((anns, ann));

            say(&bobs, "after").await;
            let ann = person(service, ANN).await;
            let mut events = ann.events();
            ann.start().await.unwrap();
            until("nothing is stored", || ann.client().group_ids().unwrap().is_empty()).await;
            assert_eq!(ann.take_notifications().unwrap(), []);
            assert!(
                std::iter::from_fn(|| events.try_next())
                    .all(|event| !matches!(event.kind, EventKind::Message { .. }))
            );
            bobs.sync().await.unwrap();
            bobs.update().await.unwrap();
            assert_eq!(bobs.state().unwrap().members, ["bob"]);
            ann.stop().await;
        }
    });
}

#[test]
fn history_that_is_imported_while_a_forgotten_group_waits_to_be_left_is_kept() {
    simulate(async |service| {
        let (bob, (ann, transport)) =
            (person(service, "bob").await, open(service, ANN, Invitations::Accept).await);
        let bobs = with_ann(&bob, GroupKind::Mls).await;
        say(&bobs, "before").await;
        ann.sync().await.unwrap();
        let (anns, archive) = (ann.handle(bobs.id().clone()), ann.export_history(&[7; 32], None).unwrap());
        transport.faults().is_offline = true;
        assert!(anns.leave().await.unwrap_err().is_temporary);
        anns.forget().await.unwrap();
        assert_eq!(ann.import_history(&archive, &[7; 32]).unwrap(), 1);
        transport.faults().is_offline = false;
        ann.start().await.unwrap();
        until("the group is left", || ann.client().group_ids().unwrap().is_empty()).await;
        assert_eq!(texts(&anns), ["before"]);
        ann.stop().await;
    });
}

#[test]
fn a_rejoin_keeps_a_forgotten_group_that_waits_to_be_left() {
    simulate(async |service| {
        let (bob, (ann, transport)) =
            (person(service, "bob").await, open(service, ANN, Invitations::Accept).await);
        let bobs = with_ann(&bob, GroupKind::Mls).await;
        ann.sync().await.unwrap();
        let anns = ann.handle(bobs.id().clone());
        transport.faults().is_offline = true;
        assert!(anns.leave().await.unwrap_err().is_temporary);
        anns.forget().await.unwrap();
        transport.faults().is_offline = false;
        ann.client().rejoin(&ann.client().group_ids().unwrap()[0]).await.unwrap();
        ann.start().await.unwrap();
        bobs.sync().await.unwrap();
        say(&bobs, "after").await;
        until("Ann has the message", || texts(&anns) == ["after"]).await;
        assert_eq!(ann.groups().unwrap(), [anns]);
        ann.stop().await;
    });
}
