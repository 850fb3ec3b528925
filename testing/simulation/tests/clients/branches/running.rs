//! Clients at work in the background.

use mls_client::{Options, Status};

use super::story::{at_three_sites, story_with};
use crate::support::{id, texts, until};

#[test]
fn running_clients_go_through_a_split_and_heal_by_themselves() {
    at_three_sites(async |service| {
        let (members, group) = story_with(service, &["ann", "bob", "cy", "dan"], Options::default()).await;
        let ([ann, bob, cy, dan], group) = (&members[..], &group) else { unreachable!() };
        let running: Vec<_> = members.iter().map(|member| member.client.start()).collect();
        service.split(&[0, 0, 1], Some(0)).await;
        bob.update(group).await.unwrap();
        bob.send(group, "with a quorum").await.unwrap();
        cy.remove(group, &[id("ann")]).await.unwrap();
        cy.send(group, "without one").await.unwrap();
        until("dan reads the branch", || texts(dan, group).len() == 1).await;
        service.heal().await;
        until("ann is gone, and the others are in one settled state", || {
            let views: Vec<_> = [bob, cy, dan].iter().map(|member| member.group(group).unwrap()).collect();
            let agree = views.iter().all(|view| view.epoch_authenticator == views[0].epoch_authenticator);
            let quiet = views.iter().all(|v| !v.provisional && !v.repairing && v.retained_states == 1);
            matches!(ann.group(group).unwrap().status, Status::Left(_)) && agree && quiet
        })
        .await;
        for member in [bob, cy, dan] {
            until("all is read", || texts(member, group).len() == 2).await;
        }
        for running in running {
            running.stop().await;
        }
    });
}
