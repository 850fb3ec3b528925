//! Groups that nobody uses.

use std::time::Duration;

use simulation::machine;
use tokio::time::sleep;

use super::story::{at_three_sites, is_provisional, story};
use crate::support::{DATA_SHARD, until};

/// Longer than a gateway keeps a group that nobody uses.
const IDLE: Duration = Duration::from_secs(25 * 3600);

#[test]
fn a_gateway_with_a_branch_does_not_let_go_before_the_branch_is_stable() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob"]).await;
        let bob = &members[1];
        service.split(&[0, 0, 0], None).await;
        assert!(is_provisional(&bob.update(&group).await.unwrap()));
        // Gateways look for idle groups at once when they go on.
        machine::stand_still(IDLE);
        sleep(Duration::from_secs(1)).await;
        assert!(is_provisional(&bob.update(&group).await.unwrap()), "the gateway may still fork");

        service.heal().await;
        let state = || service.shard(DATA_SHARD).fork_state(group.as_bytes()).unwrap();
        service.stable(&group).await;
        machine::stand_still(IDLE);
        until("the cluster waits for no gateway", || state().gateways.is_empty()).await;
        machine::stand_still(IDLE);
        let forgotten = || service.world.stores().iter().all(|store| store.groups().unwrap().is_empty());
        until("all gateways have forgotten the group", forgotten).await;
        let (head, view) = (service.log(&group).pop().unwrap(), bob.group(&group).unwrap());
        assert_eq!(head.state_id, view.state_id, "the branch is canonical");
        assert!(state().pending_marks.is_empty());
        assert_eq!(state().stable_epoch, view.epoch, "everything became stable before");
    });
}
