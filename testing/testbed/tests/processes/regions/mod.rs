//! A cluster with regions, set up and repaired through the operator's command lines.

mod attachments;
mod operator;
mod outage;
mod people;
#[path = "../../../../integration/tests/gateway/support/push.rs"]
pub mod push;
mod recovery;
mod site;
mod world;

use std::{fs, time::Duration};

use concordat_proto::ordering::v1::{ClientGroup, ListOwnGroupsRequest};
use mls_client::GroupId;
use testbed::{
    Cluster, Service,
    cluster::{ClusterError, Node},
    ordering::request,
    wait::eventually,
};

/// Far beyond what a busy machine needs.
const TIMEOUT: Duration = Duration::from_secs(60);

async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    eventually(what, TIMEOUT, async || holds().await.then_some(())).await.unwrap();
}

/// A command has failed, and has said all of `words`.
#[track_caller]
pub fn assert_refused(answer: Result<String, ClusterError>, words: &[&str]) {
    match answer {
        Err(ClusterError::Command { said, .. }) => {
            assert!(words.iter().all(|word| said.contains(word)), "expected {words:?} in: {said}");
        }
        other => panic!("expected a refusal with {words:?}, got {other:?}"),
    }
}

/// Waits until a process has logged a line with all of `words`.
pub async fn logs(service: &Service, words: &[&str]) {
    let has_logged = async || {
        let log = fs::read_to_string(service.log_path()).ok()?;
        log.lines().any(|line| words.iter().all(|word| line.contains(word))).then_some(())
    };
    if eventually("a line in the log", TIMEOUT, has_logged).await.is_err() {
        panic!("{} has not logged {words:?}:\n{}", service.name(), service.log_tail());
    }
}

/// The groups that the shards of `node` list for a client.
pub async fn groups_at(cluster: &Cluster, node: &Node, client: &str) -> Vec<GroupId> {
    let mut wire = cluster.ordering_client().unwrap().wire(node.address());
    let catalogue = node.admin().status().await.unwrap().catalogue.unwrap();
    let mut groups = Vec::new();
    for shard in catalogue.shards_of(node.cell()) {
        let after = Some(ClientGroup { shard, ..Default::default() });
        let asked = ListOwnGroupsRequest { client_id: client.to_owned().into(), after, last_shard: shard };
        let list = async || wire.list_own_groups(request(asked.clone())).await.ok();
        let listed = eventually("a list of groups", TIMEOUT, list).await.unwrap().into_inner().groups;
        groups.extend(listed.into_iter().map(|group| GroupId::new(group.group_id.to_vec()).unwrap()));
    }
    groups
}
