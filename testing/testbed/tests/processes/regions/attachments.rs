//! A file is stored in its group's region only, and is read from everywhere.

use links::Cut;
use mls_client::{GroupKind, NewGroup};
use testbed::files::{Caller, File};

use super::{
    until,
    world::{SHIP, Setup, World, strings},
};
use crate::attachments::{count, refused, until_got};

#[tokio::test(flavor = "multi_thread")]
async fn a_file_is_stored_in_its_groups_region_and_a_stalled_region_holds_up_no_other() {
    let world = World::prepare(Setup { has_ship: true, ..Setup::default() });
    world.gateway(SHIP).service().add_args(strings(["--away-days", "1"]));
    world.launch().await;
    let new = NewGroup { kind: GroupKind::Demls, ..NewGroup::default() };
    let group = hex::encode(world.client("ann", "eu").await.create_group(new).await.unwrap());
    let [main, eu, ship] =
        ["main", "eu", SHIP].map(|site| Caller::new(&world.cluster, &world.gateway(site), "ann").unwrap());
    let stored = || ["main", "eu"].map(|site| count(&world.gateway(site), "files"));
    let [far, from_sea, near, late, later] = [(); 5].map(|()| File::random(1_200_000));
    let (to_eu, ship_to_eu) = (main.with("concordat-group", &group), ship.with("concordat-group", &group));
    until("an upload to the other region", async || to_eu.put(&far).await.is_ok()).await;
    assert_eq!(
        to_eu.put(&File { hash: near.hash.clone(), ..far.clone() }).await,
        refused("400 HASH_MISMATCH")
    );
    until("an upload at the site", async || ship_to_eu.put(&from_sea).await.is_ok()).await;
    assert_eq!(main.put(&near).await, Ok(201));
    for (reader, file) in [(&main, &far), (&main, &from_sea), (&eu, &near), (&ship, &far)] {
        until_got(reader, file, Ok(())).await;
    }
    assert_eq!(stored(), [1, 2]);

    world.cluster.cut_off("eu", Cut::Stall).unwrap();
    assert_eq!((ship_to_eu.put(&late).await, ship.put(&later).await), (Ok(201), Ok(201)));
    assert_eq!((main.put(&File::random(16)).await, eu.put(&File::random(16)).await), (Ok(201), Ok(201)));
    assert_eq!((main.get(&far).await, eu.get(&far).await), (refused("503 STORE_UNAVAILABLE"), Ok(())));
    until_got(&main, &later, Ok(())).await;
    world.cluster.heal();
    until_got(&main, &late, Ok(())).await;
    assert_eq!(stored(), [3, 4]);
}
