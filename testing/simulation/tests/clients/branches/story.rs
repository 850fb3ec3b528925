//! A DeMLS group whose members are at three sites.

use std::time::Duration;

use mls_client::{Committed, Error, GroupId, GroupKind, NewGroup, Options, Status};
use tokio::time::sleep;

use crate::support::{Member, QUIET, SITES, Service, gather, impatient, simulate_seeds};

pub(crate) fn at_three_sites(test: impl AsyncFnOnce(&Service)) {
    simulate_seeds(SITES as u64, 1, 1, test);
}

/// Each member is at a site of its own, or shares the last one.
pub(crate) async fn story(service: &Service, names: &[&str]) -> (Vec<Member>, GroupId) {
    story_with(service, names, impatient()).await
}

pub(crate) async fn story_with(
    service: &Service,
    names: &[&str],
    options: Options,
) -> (Vec<Member>, GroupId) {
    let open = |(site, name): (usize, &&str)| service.open(name, site.min(SITES - 1), options.clone());
    let members: Vec<_> = names.iter().enumerate().map(open).collect();
    let group = gather(&members, NewGroup { kind: GroupKind::Demls, ..NewGroup::default() }).await;
    service.stable(&group).await;
    (members, group)
}

/// Failures that belong to what was tried, not to how it was done.
pub(crate) fn is_fair(error: &Error) -> bool {
    matches!(error, Error::NotMember(_) | Error::UnknownGroup | Error::RemovalsFirst | Error::Call(_))
}

/// A member reads what there is, and finishes what it has begun or owes.
pub(crate) async fn finish(member: &Member, group: &GroupId) {
    for outcome in [
        member.sync(group).await.map(drop),
        member.join_waiting(QUIET).await.map(drop),
        member.resume(group).await,
        member.flush(group).await,
    ] {
        assert!(outcome.as_ref().err().is_none_or(is_fair), "{:?}: {outcome:?}", member.id());
    }
}

/// The network heals, and all promises are checked.
pub(crate) async fn heal_and_check(service: &Service, group: &GroupId, members: &[Member]) {
    heal(service, group, members).await;
    service.check(group, members);
}

/// The network heals, and members take turns until nothing happens any more.
pub(crate) async fn heal(service: &Service, group: &GroupId, members: &[Member]) {
    service.heal().await;
    for _ in 0..10 {
        let before = service.log(group).len();
        for member in members {
            finish(member, group).await;
        }
        sleep(Duration::from_secs(1)).await;
        let mut views = members.iter().filter_map(|member| member.group(group).ok());
        let rest = views.all(|view| {
            view.status != Status::Active || !(view.provisional || view.commit_pending || view.repairing)
        });
        if rest && service.is_stable(group) && service.log(group).len() == before {
            break;
        }
    }
}

pub(crate) fn is_provisional(committed: &Committed) -> bool {
    matches!(committed, Committed::Provisional { .. })
}
