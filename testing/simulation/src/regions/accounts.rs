//! Devices that are revoked, and KeyPackages that are claimed, in all regions.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use concordat_proto::gateway::v1::{
    ClaimKeyPackageRequest, GetHeadRequest, ListDevicesRequest, RevokeDeviceRequest,
};
use futures::future::try_join_all;
use mls_client::{Client, ClientId, GroupId, Transport};
use parking_lot::Mutex;
use testbed::wait::{eventually, until};
use tokio::time::{Instant, sleep};

use super::{
    Region, SETTLED_WITHIN, Story,
    calls::{Gateway, PAUSE, call, granted, settled},
};

/// Devices that are revoked: before the cut, during the cut, after a cell's backup, while a cell is lost, and in a one-way cut.
pub(super) const DOOMED: [&str; 5] =
    ["rob;device=first", "rob;device=second", "rob;device=third", "rob;device=fourth", "rob;device=fifth"];
/// The device that revokes them.
const KEEPER: &str = "rob;device=kept";
/// The client whose KeyPackages are claimed.
const POPULAR: &str = "kim";
/// More than are claimed while the directory is reachable, so that some are left in every copy.
const ONE_TIME_KEY_PACKAGES: u32 = 16;

/// Less than the shortest round trip between two regions.
const LOCAL_CALL_WITHIN: Duration = Duration::from_millis(15);

/// Registered devices, which do nothing by themselves.
pub(super) struct Devices {
    keeper: Client,
    pub doomed: Vec<Client>,
    /// The one-time KeyPackages that were handed out.
    claimed: Mutex<BTreeSet<Bytes>>,
}

impl Devices {
    pub(super) async fn register(gateway: &Gateway) -> anyhow::Result<Self> {
        let register = async |name, one_time| {
            let client = gateway.client(name, one_time)?;
            // Accounts need a feature level, which a new cluster cannot reach before its nodes have pinged each other.
            let publish = async || client.publish_key_packages().await.ok();
            eventually("KeyPackages to be accepted", SETTLED_WITHIN, publish).await?;
            anyhow::Ok(client)
        };
        register(POPULAR, ONE_TIME_KEY_PACKAGES).await?;
        let keeper = register(KEEPER, 1).await?;
        let doomed = try_join_all(DOOMED.map(|name| register(name, 1))).await?;
        Ok(Self { keeper, doomed, claimed: Mutex::default() })
    }
}

/// A connection of a device to any gateway.
fn connect(gateway: &Gateway, device: &Client) -> anyhow::Result<impl Transport> {
    let transport = gateway.transport(device.id())?;
    transport.set_device(device.identity()?.device_proof());
    Ok(transport)
}

/// Whether a gateway shuts a device out. It is a member of `group`, so any other refusal is a failure.
pub(super) async fn is_shut_out(gateway: &Gateway, device: &Client, group: &GroupId) -> anyhow::Result<bool> {
    let transport = connect(gateway, device)?;
    let request = GetHeadRequest { group_id: group.to_bytes(), linearizable: false };
    match settled("a device's read", || transport.get_head(request.clone())).await? {
        Err(error) if error.is_revoked() => Ok(true),
        answer => Ok(answer.map(|_| false).context("a member's read")?),
    }
}

impl Story {
    pub(super) fn has_revoked(&self) -> bool {
        *self.has_revoked.lock()
    }

    /// The first group of a region. All doomed devices are its members.
    pub(super) fn first_group(&self, region: Region) -> GroupId {
        self.loads[region.index()].groups().remove(0)
    }

    pub(super) async fn revoke(&self, devices: &Devices, device: &Client) -> anyhow::Result<()> {
        *self.has_revoked.lock() = true;
        let main = self.gateway(Region::MAIN);
        // The control for `is_forgotten`.
        ensure!(!self.rows_of(device).is_empty(), "no shard has rows of a member");
        let keeper = connect(main, &devices.keeper)?;
        let request = RevokeDeviceRequest { client_id: device.id().to_bytes() };
        granted("a revocation", || keeper.revoke_device(request.clone())).await?;
        let group = self.first_group(Region::MAIN);
        ensure!(is_shut_out(main, device, &group).await?, "a revocation does not hold where it was made");
        Ok(())
    }

    /// Waits until every gateway refuses a revoked device, and no data shard has its rows.
    pub(super) async fn is_forgotten(&self, device: &Client) -> anyhow::Result<()> {
        let deadline = Instant::now() + SETTLED_WITHIN;
        for at in Region::ALL {
            while !is_shut_out(self.gateway(at), device, &self.first_group(at)).await? {
                ensure!(Instant::now() < deadline, "{at} still serves a revoked device");
                sleep(PAUSE).await;
            }
        }
        let within = deadline.saturating_duration_since(Instant::now()).min(Duration::from_secs(20));
        if until("", within, || self.rows_of(device).is_empty().then_some(())).await.is_err() {
            bail!("these nodes and shards still have rows of a revoked device: {:?}", self.rows_of(device));
        }
        Ok(())
    }

    /// The nodes and data shards that have a Welcome or a membership of this device.
    fn rows_of(&self, device: &Client) -> Vec<(u64, u32)> {
        let client = device.id().as_bytes();
        self.replicas_where(|reader| {
            let has_joined = !reader.joined(client, None, 1).is_ok_and(|groups| groups.is_empty());
            has_joined || !reader.inbox(client, 0, 1).is_ok_and(|welcomes| welcomes.is_empty())
        })
    }

    /// Somebody new claims a KeyPackage. Returns whether it is a one-time one, which nobody else may have got.
    pub(super) async fn claim(&self, devices: &Devices, at: Region) -> anyhow::Result<bool> {
        let (claimer, claim_id) = (format!("claimer-{}", self.draw(u64::MAX)), self.own_id().to_bytes());
        let request = ClaimKeyPackageRequest { client_id: POPULAR.into(), claim_id };
        let claim = || call!(self.gateway(at), &claimer, claim_key_package, request.clone());
        let claimed =
            granted(&format!("a claim in {at}"), claim).await?.key_package.context("no KeyPackage")?;
        let is_new = claimed.last_resort || devices.claimed.lock().insert(claimed.key_package_ref);
        ensure!(is_new, "{at} hands out a one-time KeyPackage that another claim has got");
        Ok(!claimed.last_resort)
    }

    /// An inviter lists devices within its region, but a person whom the region's copy lacks is looked up in the directory.
    pub(super) async fn lists_devices_nearby(&self) -> anyhow::Result<()> {
        let region = self.plan.added[self.draw(2) as usize];
        let inviter = self.gateway(region).transport(&ClientId::new("inviter".to_owned())?)?;
        let list = async |person: &'static str| {
            let request = ListDevicesRequest { people: vec![person.into()], allow_stale: true };
            anyhow::Ok(granted("ListDevices", || inviter.list_devices(request.clone())).await?.client_ids)
        };
        // The first call connects.
        list("rob").await?;
        let begun = Instant::now();
        ensure!(list("rob").await?.contains(&Bytes::from(KEEPER)), "{region} does not list a device");
        ensure!(begun.elapsed() < LOCAL_CALL_WITHIN, "{region} lists devices in {:?}", begun.elapsed());

        self.cut_entries_to(region);
        self.gateway(Region::MAIN).client("new;device=1", 1)?.publish_key_packages().await?;
        let (listed, ()) = tokio::join!(list("new"), async {
            sleep(PAUSE).await;
            self.mend();
        });
        ensure!(
            listed? == [Bytes::from("new;device=1")],
            "{region} takes a person who has just signed up for unknown"
        );
        Ok(())
    }

    /// While the directory is reachable, claims in every region get one-time KeyPackages.
    pub(super) async fn claim_everywhere(&self, devices: &Devices) -> anyhow::Result<()> {
        let got = try_join_all(Region::ALL.map(|at| self.claim(devices, at))).await?;
        ensure!(got == [true; 3], "not every region hands out one-time KeyPackages: {got:?}");
        Ok(())
    }
}
