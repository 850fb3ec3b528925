//! What a call takes at a gateway that is far from its node, in simulated time.

use std::time::Duration;

use mls_client::{Client, Error, GroupKind, NewGroup, Options, Rights, Store};
use tokio::time::{Instant, sleep};

use crate::support::{SITES, gather, seed, simulate_seeds};

const ROUND_TRIP: Duration = Duration::from_millis(100);

async fn timed<T>(call: impl Future<Output = Result<T, Error>>) -> Duration {
    let begun = Instant::now();
    call.await.unwrap();
    begun.elapsed()
}

#[test]
fn a_gateway_that_follows_a_group_submits_in_one_round_trip() {
    simulate_seeds(SITES as u64, seed(), 1, async |service| {
        let member =
            |(site, name)| service.member(Store::in_memory().unwrap(), name, site, Options::default());
        let members = Vec::from_iter(["ann", "bob", "cy"].into_iter().enumerate().map(member));
        let mut groups = Vec::new();
        for kind in [GroupKind::Mls, GroupKind::Demls] {
            for has_roles in [false, true] {
                let group = gather(&members, NewGroup { kind, ..NewGroup::default() }).await;
                if has_roles {
                    members[0].set_member_rights(&group, Rights::ADMINS_ONLY).await.unwrap();
                }
                groups.push((group, kind, has_roles));
            }
        }
        let _running = Vec::from_iter(members.iter().map(|member| member.start()));
        service.delay_uplinks(ROUND_TRIP / 2);
        let mut slow = Vec::new();
        for (group, kind, has_roles) in &groups {
            let epoch = |client: &Client| client.group(group).unwrap().epoch;
            // In the first round a gateway fetches the public state, and learns that the cluster has retention.
            for (round, (site, member)) in
                (0..3).flat_map(|round| members.iter().enumerate().map(move |of| (round, of)))
            {
                while members.iter().any(|other| epoch(other) > epoch(member)) {
                    sleep(Duration::from_millis(1)).await;
                }
                let mut sent = Duration::ZERO;
                if round != 1 {
                    sent = timed(member.send(group, "hello")).await;
                }
                let took = sent.max(timed(member.update(group)).await);
                if round > 0 && took > ROUND_TRIP.mul_f64(1.1) {
                    slow.push(format!(
                        "{kind:?}, roles: {has_roles}, round {round}, site {site}: {sent:?} {took:?}"
                    ));
                }
            }
        }
        assert!(slow.is_empty(), "{slow:#?}");
    });
}
