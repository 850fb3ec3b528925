//! How soon a group continues without its quorum. Time is simulated, so a busy machine cannot fail these tests.

use mls_client::{GroupKind, NewGroup};
use ordering_service::config::Profile;
use service_kit::timing::Timing;
use tokio::time::Instant;

use super::story::{at_three_sites, is_provisional, story};
use crate::support::impatient;

#[test]
fn the_first_commit_on_a_branch_is_accepted_within_two_election_timeouts() {
    at_three_sites(async |service| {
        let (members, settled) = story(service, &["ann", "bob"]).await;
        let cy = service.open("cy", 2, impatient());
        let new = cy.create_group(NewGroup { kind: GroupKind::Demls, ..NewGroup::default() }).await.unwrap();
        let lost = Instant::now();
        let commits = async {
            let (of_settled, of_new) = tokio::join!(members[0].update(&settled), cy.update(&new));
            assert!(is_provisional(&of_settled.unwrap()) && is_provisional(&of_new.unwrap()));
            lost.elapsed()
        };
        let ((), took) = tokio::join!(biased; service.split(&[0, 0, 1], None), commits);
        assert!(took < Timing::of(Profile::Region).election_max * 2, "{took:?}");
    });
}
