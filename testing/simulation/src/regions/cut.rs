//! A region is cut off, loses its power meanwhile, and is connected again.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use concordat_proto::gateway::v1::{GetHeadRequest, ListenGroup, ListenRequest, listen_response::Event};
use futures::{TryFutureExt, future::try_join_all};
use mls_client::{Client, Committed, GroupId, GroupKind, NewGroup};
use testbed::{check::conversation::history, wait::until};
use tokio::time::{Instant, sleep};

use super::{
    Region, SETTLED_WITHIN, Story,
    accounts::{Devices, is_shut_out},
    calls::{Gateway, PAUSE, by, call, granted},
    load::AUTHOR,
};
use crate::{
    people::People,
    wire::{CLIENTS, Party, site_of},
    world::{End, gateway_party},
};

/// A region serves its clients within this time after it was cut off or restarted.
pub(super) const SERVED_WITHIN: Duration = Duration::from_secs(10);
/// Groups of other regions on one stream: several times as many as a gateway opens at once.
const FAR_GROUPS: usize = 200;
/// The number of a region's second gateway is so much higher.
const SECOND_GATEWAY: u64 = 10;

/// Real clients in the region that is cut off.
struct Locals {
    host: Client,
    guest: Client,
}

impl Story {
    /// Returns how many messages the people have read who talked across the cut.
    pub(super) async fn cut_and_heal(&self, devices: &Devices) -> anyhow::Result<usize> {
        let (region, talk) = (self.plan.cut, self.plan.talk);
        self.act("people gather");
        let gateways: Vec<_> =
            [talk].into_iter().chain(talk.others()).map(|at| self.gateway(at).address.clone()).collect();
        let network = self.world.ground().caller.network().clone();
        let people = People::gather(&network, &gateways, self.plan.kind, self.world.common().seed).await?;
        let [host, guest] = ["hal;device=1", "gus;device=1"].map(|name| self.gateway(region).client(name, 2));
        let locals = Locals { host: host?, guest: guest? };
        try_join_all([&locals.host, &locals.guest].map(Client::publish_key_packages)).await?;
        let running = [&locals.host, &locals.guest].map(Client::start);
        self.claim_everywhere(devices).await?;

        // As the last change before the cut, this one is the least likely to be in a snapshot.
        self.revoke(devices, &devices.doomed[0]).await?;
        let revoked_at = self.directory_indexes(Region::MAIN).into_iter().max().flatten();
        let has_applied = || self.directory_indexes(region).iter().all(|at| *at >= revoked_at).then_some(());
        until("the region to apply a revocation", SETTLED_WITHIN, has_applied).await?;

        self.act(&format!("{region} is cut off"));
        self.cut_off(region);
        if self.plan.fails_at_once {
            // A node needs one sync of its own for that.
            sleep(3 * self.plan.sync_takes).await;
            self.restart(region).await?;
        }
        tokio::try_join!(self.is_served(&locals, devices), self.others_go_on(devices))
            .context("in the cut")?;
        self.act(&format!("{region} loses its power"));
        self.restart(region).await?;
        tokio::try_join!(
            self.is_served(&locals, devices),
            self.revocation_holds(&devices.doomed[0]),
            self.lists_are_whole_or_fail()
        )
        .context("after a restart in the cut")?;

        self.act("the cut heals");
        self.mend();
        let healed = async {
            self.settle().await?;
            try_join_all(devices.doomed[..2].iter().map(|device| self.is_forgotten(device))).await?;
            self.claim_everywhere(devices).await?;
            people.part().await
        };
        let read = healed.await.context("after the cut")?;
        for running in running {
            running.stop().await;
        }
        Ok(read)
    }

    pub(super) fn cut_off(&self, region: Region) {
        let mut parties = self.world.parties();
        parties.push(gateway_party(region.0 + SECOND_GATEWAY));
        let is_inside = |party: Party| u64::from(site_of(party)) == region.0;
        for (from, to) in parties.iter().flat_map(|from| parties.iter().map(move |to| (*from, *to))) {
            if is_inside(from) != is_inside(to) || (self.plan.cuts_all && site_of(from) != site_of(to)) {
                self.world.wire().cut(from, to);
            }
        }
    }

    /// All machines of a region lose their power at once, and come back in a drawn order.
    async fn restart(&self, region: Region) -> anyhow::Result<()> {
        let nodes = self.world.nodes_in(region.name());
        nodes.iter().try_for_each(|node| self.world.end_node(*node, End::PowerLost))?;
        self.world.end_gateway(region.0, End::PowerLost)?;
        let start = async |node: Option<u64>| {
            self.dawdle(1_500).await;
            node.map_or_else(|| self.world.start_gateway(region.0), |node| self.world.start_again(node))
        };
        try_join_all(nodes.into_iter().map(Some).chain([None]).map(start)).await?;
        // An idle client would notice only with its next keepalive, which takes as long as the region has for everything.
        self.world.wire().break_off(CLIENTS, gateway_party(region.0));
        Ok(())
    }

    /// Everything that a region promises while it is cut off.
    async fn is_served(&self, locals: &Locals, devices: &Devices) -> anyhow::Result<()> {
        let (region, deadline) = (self.plan.cut, Instant::now() + SERVED_WITHIN);
        let creating = async {
            let group = self.begin_group(region, region, self.new_id(region, region).await?).await?;
            self.welcomes_arrive(&[region], std::slice::from_ref(&group), SERVED_WITHIN).await?;
            Ok(group)
        };
        let head = GetHeadRequest { group_id: self.first_group(region).to_bytes(), linearizable: true };
        let reading = granted("GetHead", || call!(self.gateway(region), AUTHOR, get_head, head.clone()));
        let claiming = try_join_all([(); 2].map(|()| self.claim(devices, region)));
        let (group, ..) = tokio::try_join!(
            by(deadline, "a new group with its Welcome", creating),
            locals.converse(self.plan.kind, deadline),
            by(deadline, "a stream with groups of other regions", self.catch_up(region)),
            by(deadline, "a claim", claiming),
            by(deadline, "a linearizable read", reading),
        )?;
        self.is_not_denied(&group).await
    }

    /// Listens to many groups of other regions and, last of all, to one of this region.
    async fn catch_up(&self, region: Region) -> anyhow::Result<()> {
        let far: Vec<GroupId> =
            region.others().flat_map(|other| self.loads[other.index()].groups()).collect();
        let ids = far.into_iter().cycle().take(FAR_GROUPS).chain([self.first_group(region)]);
        let listened = |(number, id): (u64, GroupId)| ListenGroup {
            number,
            group_id: id.to_bytes(),
            ..Default::default()
        };
        let groups: Vec<_> = (1..).zip(ids).map(listened).collect();
        let near = groups.len() as u64;
        let request = ListenRequest { groups, welcomes: Some(Default::default()), ..Default::default() };
        loop {
            // The gateway, or the group's shard, may still be starting.
            if let Ok(mut events) = call!(self.gateway(region), AUTHOR, listen, request.clone()).await {
                let mut has_near = false;
                while let Ok(Some(response)) = events.message().await {
                    match response.event {
                        Some(Event::CaughtUp(_)) if response.number == near => has_near = true,
                        Some(Event::AllCaughtUp(_)) if has_near => return Ok(()),
                        Some(Event::Ended(_)) if response.number == near => break,
                        _ => {}
                    }
                }
            }
            sleep(PAUSE).await;
        }
    }

    /// The directory's side revokes a device, and creates a group in a new shard. The cut-off region hears of neither.
    async fn others_go_on(&self, devices: &Devices) -> anyhow::Result<()> {
        let main = Region::MAIN;
        self.revoke(devices, &devices.doomed[1]).await?;
        ensure!(self.claim(devices, main).await?, "main hands out no one-time KeyPackage");
        let shard = self.add_shard(main, &[main]).await?;
        let group = self.begin_group(main, main, self.id_in(shard)?).await?;
        tokio::try_join!(self.is_not_denied(&group), self.lists_are_whole_or_fail()).map(drop)
    }

    /// Also at a gateway with an empty disk, which has only the nodes' copies of the directory to go by.
    async fn revocation_holds(&self, device: &Client) -> anyhow::Result<()> {
        let (region, group) = (self.plan.cut, self.first_group(self.plan.cut));
        let number = region.0 + SECOND_GATEWAY;
        self.world.start_gateway(number)?;
        for (which, gateway) in [("its", self.gateway(region)), ("a new", &Gateway::new(&self.world, number))]
        {
            if !is_shut_out(gateway, device, &group).await? {
                bail!("{region} had applied a revocation, and {which} gateway serves the device again");
            }
        }
        Ok(self.world.remove_gateway(number)?)
    }
}

impl Locals {
    /// The host creates a group and invites the guest, who reads a message.
    async fn converse(&self, kind: GroupKind, deadline: Instant) -> anyhow::Result<()> {
        let (Self { host, guest }, guests) = (self, [self.guest.id().person()]);
        let create = host.create_group(NewGroup { kind, ..NewGroup::default() }).err_into();
        let group = by(deadline, "a real client's create", create).await?;
        let invited = by(deadline, "an invitation", host.invite(&group, &guests).err_into()).await?;
        ensure!(!matches!(invited, Committed::Provisional { .. }), "the invitation is not final");
        by(deadline, "a message", host.send(&group, "hello").err_into()).await?;
        let left = deadline.saturating_duration_since(Instant::now());
        until("the guest to read a message", left, || history(guest, &group).ok()?.pop()).await?;
        Ok(())
    }
}
