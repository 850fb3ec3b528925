//! The proof: one state for all members of every group, the same log on every node, every message read by everyone entitled.

use std::collections::BTreeSet;

use mls_client::{GroupId, Status};
use testbed::{
    Cluster,
    check::{FinalLogs, Views, agreed_log, check_access, conversation::Order},
};

use crate::{
    messages,
    world::{Group, Member},
};

/// What was proved about one group.
#[derive(Debug)]
pub(crate) struct Proof {
    pub(crate) name: String,
    pub(crate) members: usize,
    pub(crate) epoch: u64,
    pub(crate) authenticator: String,
    pub(crate) entries: usize,
    pub(crate) messages: usize,
    pub(crate) readings: usize,
}

/// Proves everything about one group, or adds what is wrong to `findings`.
pub(crate) async fn prove(
    cluster: &Cluster,
    group: &Group,
    logs: &FinalLogs,
    findings: &mut Vec<String>,
) -> anyhow::Result<Proof> {
    let mut wrong = Vec::new();
    for member in &group.members {
        match member.client.group(&group.id).map(|view| view.status) {
            Ok(Status::Active) => {
                if let Err(error) = member.client.sync(&group.id).await {
                    wrong.push(format!("{} cannot catch up: {error}", member.name));
                }
            }
            Ok(Status::Left(_)) | Err(mls_client::Error::UnknownGroup) => {}
            other => wrong.push(format!("{} is {other:?}", member.name)),
        }
    }
    let views = group.views();
    wrong.extend(access(cluster, &group.id, &views, group.members.iter().map(AsRef::as_ref)).await?);
    let log = agreed_log(logs, &group.id).inspect_err(|why| wrong.push((*why).into())).unwrap_or_default();
    let (timeline, epoch) = (group.roster.timeline(), views.first().map_or(0, |view| view.epoch));
    if timeline.incomplete {
        wrong.push("the founder's list of members has a gap".into());
    }
    if timeline.newest() != Some((epoch, &views.members())) {
        wrong.push("the founder's list of members is not the group's".into());
    }
    let conversation = messages::of_log(group, log, &timeline, &mut wrong);
    let clients = group.members.iter().map(|member| &member.client);
    let verdict = conversation.check_clients(clients, &group.id, Order::Causal);
    wrong.extend(verdict.faults.iter().map(ToString::to_string));
    findings.extend(wrong.iter().map(|what| format!("{}: {what}", group.name)));
    Ok(Proof {
        name: group.name.clone(),
        members: views.0.len(),
        epoch,
        authenticator: views.authenticator(),
        entries: log.len(),
        messages: conversation.said.len(),
        readings: verdict.readings,
    })
}

/// What any gateway answers wrongly to a member, to those of `everybody` who are none, and to callers without a valid token.
pub(crate) async fn access<'a>(
    cluster: &Cluster,
    group: &GroupId,
    views: &Views,
    everybody: impl Iterator<Item = &'a Member>,
) -> anyhow::Result<Vec<String>> {
    let members = views.members();
    let Some(member) = members.first() else { return Ok(Vec::new()) };
    let outsiders: BTreeSet<_> =
        everybody.map(|one| one.id().as_bytes()).filter(|id| !members.contains(*id)).collect();
    check_access(cluster, group, member, &outsiders).await
}
