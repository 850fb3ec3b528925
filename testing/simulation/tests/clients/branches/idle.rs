//! Groups that nobody uses.

use std::time::Duration;

use simulation::machine;
use tokio::time::sleep;

use super::story::{at_three_sites, heal_and_check, is_provisional, story};
use crate::support::{DATA_SHARD, texts, until};

/// Longer than a gateway that needs the room keeps a group that nobody uses.
const IDLE: Duration = Duration::from_secs(25 * 3600);

/// Gateways look for idle groups at once when they go on.
async fn let_a_day_pass() {
    machine::stand_still(IDLE);
    sleep(Duration::from_secs(10)).await;
}

#[test]
fn a_group_that_was_quiet_for_days_continues_without_a_quorum() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob"]).await;
        let bob = &members[1];
        for _ in 0..3 {
            let_a_day_pass().await;
        }
        service.split(&[0, 0, 0], None).await;
        assert!(is_provisional(&bob.update(&group).await.unwrap()));
        let_a_day_pass().await;
        bob.send(&group, "still here").await.unwrap();
        heal_and_check(service, &group, &members).await;
        assert_eq!(texts(&members[0], &group), ["still here"]);
    });
}

#[test]
fn gateways_release_a_closed_group() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob"]).await;
        members[0].close_group(&group).await.unwrap();
        let_a_day_pass().await;
        let state = || service.shard(DATA_SHARD).fork_state(group.as_bytes()).unwrap();
        until("the cluster waits for no gateway", || state().gateways.is_empty()).await;
        let_a_day_pass().await;
        let forgotten = || service.world.stores().iter().all(|store| store.groups().unwrap().is_empty());
        until("all gateways have forgotten the group", forgotten).await;
    });
}
