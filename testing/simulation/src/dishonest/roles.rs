//! A dishonest member without any right, in a group with roles. Zed has three devices, and tries to outvote the others, to end the group
//! and to outlast a ban. Ben's phone is stolen, and his new one has the same name.

use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use concordat_proto::gateway::v1::{self as pb, SubmitRequest};
use group_log::roles::{Rights, Role};
use mls_client::{Change, ClientId, GroupId, GroupKind, NewGroup, Transport};
use testbed::wait::eventually;

use super::{BACK_WITHIN, Device, answer, denied, is_denied};
use crate::world::{End, World};

/// Fails if the dishonest member, or the thief, gets anywhere.
pub(super) async fn play(world: &World, kind: GroupKind) -> anyhow::Result<()> {
    let (amy, phone, cy) =
        (open(world, "amy").await?, open(world, "ben;device=phone").await?, open(world, "cy").await?);
    let zed = open(world, "zed;device=1").await?;
    let group = amy.client.create_group(NewGroup { kind, ..NewGroup::default() }).await?;
    amy.client.invite(&group, &[&phone, &cy, &zed].map(|device| device.client.id().clone())).await?;
    amy.client.set_member_rights(&group, Rights::ADMINS_ONLY).await?;
    for device in [&phone, &cy, &zed] {
        let joined = async || device.client.join_waiting(Duration::from_millis(300)).await.ok()?.pop();
        eventually("a Welcome", BACK_WITHIN, joined).await?;
    }
    let mut zeds = vec![zed];
    for name in ["zed;device=2", "zed;device=3"] {
        let device = open(world, name).await?;
        device.client.rejoin(&group).await?;
        zeds.push(device);
    }
    let play = Play { world, group, amy, cy, zeds };
    play.end_the_group().await?;
    let ben = play.reuse_a_name().await.context("after the theft")?;
    if kind == GroupKind::Mls {
        play.outvote().await?;
    }
    play.outlast_a_ban(&ben, kind).await.context("after the ban")
}

/// A device that is registered.
async fn open(world: &World, name: &'static str) -> anyhow::Result<Device> {
    let device = Device::new(world, name, None)?;
    device.client.publish_key_packages().await?;
    Ok(device)
}

struct Play<'w> {
    world: &'w World,
    group: GroupId,
    amy: Device,
    cy: Device,
    zeds: Vec<Device>,
}

impl Play<'_> {
    async fn end_the_group(&self) -> anyhow::Result<()> {
        let zed = &self.zeds[0];
        let epoch = zed.client.sync(&self.group).await?.epoch;
        let commit = zed.commit(&self.group, Change::new().update()).await?;
        let treeless = SubmitRequest { group_info: Bytes::new(), ..commit };
        self.restart_the_gateway()?;
        let close = pb::CloseGroupRequest { group_id: self.group.to_bytes(), epoch };
        denied("closing", answer(|| zed.wire.close_group(close.clone())).await?)?;
        denied("a commit without a tree", answer(|| zed.wire.submit(treeless.clone())).await?)
    }

    /// Returns Ben's new phone.
    async fn reuse_a_name(&self) -> anyhow::Result<Device> {
        let laptop = open(self.world, "ben;device=laptop").await?;
        let revoke = pb::RevokeDeviceRequest { client_id: "ben;device=phone".into() };
        answer(|| laptop.wire.revoke_device(revoke.clone())).await??;
        // A sign-in counts if it is a second later than the revocation.
        let phone = async || open(self.world, "ben;device=phone").await.ok();
        let phone = eventually("a new phone", BACK_WITHIN, phone).await?;
        self.restart_the_gateway()?;
        let request = pb::ListGoneMembersRequest { group_id: self.group.to_bytes(), ..Default::default() };
        let due = answer(|| self.cy.wire.list_gone_members(request.clone())).await??.due_leaves;
        ensure!(due.len() == 1, "the stolen phone's leaf is not the one that is due: {due:?}");
        phone.client.rejoin(&self.group).await?;
        Ok(phone)
    }

    async fn outvote(&self) -> anyhow::Result<()> {
        self.amy.client.update(&self.group).await?;
        let void_seq = self.report(self.zeds.iter()).await?;
        ensure!(void_seq == 0, "one person's three devices have voided a commit");
        Ok(())
    }

    /// In an `mls` group the honest members void the ban's commit, as they would if they could not process it.
    async fn outlast_a_ban(&self, ben: &Device, kind: GroupKind) -> anyhow::Result<()> {
        let zed = &self.zeds[1];
        zed.client.sync(&self.group).await?;
        let mut commit = zed.commit(&self.group, Change::new().update()).await?;
        let message = zed.wire.submission_of(zed.client.send(&self.group, "still here")).await?;
        self.amy.client.set_role(&self.group, &ClientId::new("zed")?, Role::Banned).await?;
        if kind == GroupKind::Mls {
            commit.after_void = self.report([ben, &self.cy].into_iter()).await?;
            ensure!(commit.after_void > 0, "two of three people have not voided a commit");
            self.restart_the_gateway()?;
            denied("his commit", answer(|| zed.wire.submit(commit.clone())).await?)?;
        }
        denied("his message", answer(|| zed.wire.submit(message.clone())).await?)?;
        let joined = open(self.world, "zed;device=4").await?.client.rejoin(&self.group).await;
        ensure!(joined.as_ref().is_err_and(is_denied), "his fourth device's external commit is {joined:?}");
        Ok(())
    }

    /// Reports the last commit. Returns the number of the entry that voids it, or 0.
    async fn report(&self, devices: impl Iterator<Item = &Device>) -> anyhow::Result<u64> {
        let request = pb::ReadEntriesRequest { group_id: self.group.to_bytes(), ..Default::default() };
        let entries = answer(|| self.cy.wire.read_entries(request.clone())).await??.entries;
        let commit_seq = entries.iter().rfind(super::is_commit).context("no commit")?.seq;
        let (report, mut void_seq) =
            (pb::ReportCommitRequest { group_id: self.group.to_bytes(), commit_seq }, 0);
        for device in devices {
            void_seq = void_seq.max(answer(|| device.wire.report_commit(report.clone())).await??.void_seq);
            if void_seq > 0 {
                break;
            }
        }
        Ok(void_seq)
    }

    /// So that it has nothing in memory.
    fn restart_the_gateway(&self) -> anyhow::Result<()> {
        self.world.end_gateway(1, End::Killed)?;
        Ok(self.world.start_gateway(1)?)
    }
}
