//! What operators do about people and their devices.

use bytes::Bytes;
use concordat_proto::{
    log::v1::Device,
    ordering::v1::{
        ErasePersonRequest, ListDevicesRequest, ListDevicesResponse, RevokeDeviceRequest,
        admin_client::AdminClient,
    },
};
use group_log::person::person_of;
use service_kit::{
    channel::Channel,
    clock::{SystemClock, WallClock},
};

use super::admin::told;

type Admin = AdminClient<Channel>;

const CHECK_THE_ID: &str = "check that the id matches the one in their tokens";

async fn devices(client: &mut Admin, person: &[u8]) -> anyhow::Result<ListDevicesResponse> {
    let request = ListDevicesRequest { person: Bytes::copy_from_slice(person) };
    Ok(client.list_devices(request).await.map_err(told)?.into_inner())
}

pub(super) async fn list(client: &mut Admin, person: &str) -> anyhow::Result<()> {
    let ListDevicesResponse { devices, has_account } = devices(client, person.as_bytes()).await?;
    let why = if has_account { "all of them were revoked or erased" } else { CHECK_THE_ID };
    anyhow::ensure!(!devices.is_empty(), "this person has no known devices: {why}");
    print(devices);
    Ok(())
}

fn print(devices: Vec<Device>) {
    let now = SystemClock.now_ms() / 1000;
    for Device { client_id, seen_at } in devices {
        let seen = if seen_at == 0 {
            String::new()
        } else {
            format!("  registered {} days ago", now.saturating_sub(seen_at) / 86_400)
        };
        println!("{}{seen}", String::from_utf8_lossy(&client_id).escape_debug());
    }
}

pub(super) async fn revoke(client: &mut Admin, device: &str) -> anyhow::Result<()> {
    let listed = devices(client, person_of(device.as_bytes())).await.map_err(|error| {
        anyhow::anyhow!(
            "{error:#}. In a region that is cut off, revoke the device with `mls-gateway site revoke`"
        )
    })?;
    let listed = listed.devices;
    anyhow::ensure!(
        listed.iter().any(|listed| listed.client_id == device),
        "no such device is listed: see `devices PERSON`"
    );
    client.revoke_device(RevokeDeviceRequest { client_id: device.to_owned().into() }).await.map_err(told)?;
    println!("the device is revoked");
    Ok(())
}

pub(super) async fn erase(
    client: &mut Admin,
    person: &str,
    unregistered: bool,
    yes: bool,
) -> anyhow::Result<()> {
    anyhow::ensure!(
        person_of(person.as_bytes()) == person.as_bytes(),
        "that is a device id: use `revoke` for a device, or specify the person's id"
    );
    let ListDevicesResponse { devices, has_account } = devices(client, person.as_bytes()).await?;
    // An account outlives its last device, with its block list and its records.
    anyhow::ensure!(
        unregistered || has_account || !devices.is_empty(),
        "this person has no known devices: {CHECK_THE_ID}, or add --unregistered if they have only uploaded attachments"
    );
    let count = devices.len();
    print(devices);
    anyhow::ensure!(
        yes,
        "nothing was erased. This person's {count} devices would be revoked, their account would be deleted, and their groups would remove them: add --yes to confirm"
    );
    client.erase_person(ErasePersonRequest { person: person.to_owned().into() }).await.map_err(told)?;
    println!("the person is erased, with {count} devices");
    Ok(())
}
