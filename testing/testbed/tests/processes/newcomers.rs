//! What a site does for people while it is cut off, with TLS, tokens and access control. The simulation's voyage `newcomers` has the conflicts.

use std::{fs, process::Command, sync::Arc};

use concordat_certs::TokenSigner;
use group_log::dimls::Setup;
use links::{Cut, Quality};
use mls_client::{
    Client, ClientId, DEFAULT_CIPHERSUITE, Error, GroupId, GroupKind, GrpcTransport, Identity, KeyPolicy,
    ManualClock, NewGroup, Options, Randomness, Status, Store, SystemClock, Transport, WallClock,
};
use testbed::{
    check::Views,
    find_binary,
    limits::STANDSTILL,
    ship::{Ship, ShipOptions, found_group},
    wait::{eventually, until},
};

fn options() -> ShipOptions {
    ShipOptions { nodes: 1, is_narrow: false, ..ShipOptions::default() }
}

async fn aboard(ship: &Ship, name: &str) -> Client {
    ship.client(name, &ship.aboard(0), Store::in_memory().unwrap()).await.unwrap()
}

async fn ashore(ship: &Ship, name: &str) -> Client {
    ship.client(name, &ship.ashore(), Store::in_memory().unwrap()).await.unwrap()
}

/// What `mls-gateway site` prints, if it succeeds.
fn site(ship: &Ship, command: &[&str]) -> Option<String> {
    let mut program = Command::new(find_binary("mls-gateway").unwrap());
    let output =
        program.args(["site", "--data-dir"]).arg(ship.aboard(0).data_dir()).args(command).output().unwrap();
    output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
}

async fn until_copied(ship: &Ship, person: &str) {
    until("the site to copy an account", STANDSTILL, || {
        site(ship, &["devices", person]).filter(|devices| !devices.is_empty())
    })
    .await
    .unwrap();
}

async fn until_shown(reader: &Client, group: &GroupId, text: &str) {
    let is_shown = || {
        reader
            .messages(group, 0, 1000)
            .ok()?
            .iter()
            .any(|message| message.body == text.as_bytes())
            .then_some(())
    };
    until(format!("{:?} to show {text:?}", reader.id()), STANDSTILL, is_shown).await.unwrap();
}

async fn until_joined(client: &Client, group: &GroupId) {
    until("a Welcome", STANDSTILL, || client.group(group).ok()).await.unwrap();
}

fn is_revoked<T>(answer: Result<T, Error>) -> bool {
    matches!(answer, Err(Error::Call(error)) if error.is_revoked())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sites_issuer_signs_up_its_own_names_only_and_the_operator_revokes_at_sea() {
    let (ship, issuer) = (Ship::prepare(options()).unwrap(), TokenSigner::new().unwrap());
    let (keys, gateway) = (ship.cluster.dir().join("issuer-aboard.pem"), ship.aboard(0));
    fs::write(&keys, issuer.public_key()).unwrap();
    gateway.service().add_args(
        ["--site-token-keys", keys.to_str().unwrap(), "--site-token-name", "*@aurora"].map(str::to_owned),
    );
    ship.cluster.launch().await.unwrap();
    let signed_in_aboard = |name: &str| {
        let (id, mut store) = (ClientId::new(name.to_owned()).unwrap(), Store::in_memory().unwrap());
        Identity::create(&mut store, id.clone(), DEFAULT_CIPHERSUITE).unwrap();
        let (url, mut security) = ship.cluster.clients().connection(&id, gateway.address()).unwrap();
        let token = security.token.insert(ship.cluster.dir().join(format!("{name}.jwt")));
        fs::write(token, issuer.sign(name, "concordat", 3600).unwrap()).unwrap();
        let transport = Arc::new(GrpcTransport::secured(&url, &id, &security).unwrap());
        Client::new(store, transport, Options::default(), Randomness::from_os()).unwrap()
    };
    let (ann, phone, cid) =
        (aboard(&ship, "ann").await, aboard(&ship, "bob;device=phone").await, ashore(&ship, "cid").await);
    let _running = [ann.start(), phone.start(), cid.start()];
    let group = found_group(&[&ann, &phone, &cid]).await.unwrap();
    until_copied(&ship, "cid").await;

    ship.line.cut(Cut::Stall).unwrap();
    gateway.service().kill().await.unwrap();
    gateway.service().start().unwrap();
    gateway.service().wait_serving().await.unwrap();
    let refused = signed_in_aboard("cid").publish_key_packages().await;
    assert!(
        matches!(&refused, Err(Error::Call(error)) if error.code == tonic::Code::Unauthenticated),
        "{refused:?}"
    );
    let guest = signed_in_aboard("guest@aurora");
    guest.publish_key_packages().await.unwrap();
    let _guest = guest.start();
    ann.invite(&group, &[guest.id().clone()]).await.unwrap();
    until_joined(&guest, &group).await;
    guest.send(&group, "rescued").await.unwrap();
    until_shown(&ann, &group, "rescued").await;

    site(&ship, &["revoke", "bob;device=phone"]).unwrap();
    assert!(is_revoked(phone.devices().await));
    let pending = site(&ship, &["pending"]).unwrap();
    assert!(
        pending.contains("guest@aurora uploads") && pending.contains("the operator revokes bob;device=phone"),
        "{pending}"
    );

    cid.update(&group).await.unwrap();
    ship.line.up(Quality::default()).unwrap();
    until_shown(&cid, &group, "rescued").await;
    let is_settled = || Views::of([&ann, &guest, &cid], &group).disagreements().is_empty().then_some(());
    until("the guest to be a member in place of the phone", STANDSTILL, is_settled).await.unwrap();
    cid.send(&group, "welcome").await.unwrap();
    until_shown(&guest, &group, "welcome").await;
    assert!(cid.claim_key_package(phone.id()).await.is_err());
    until("everything to be reported", STANDSTILL, || {
        site(&ship, &["pending"]).filter(|text| text.starts_with("nothing"))
    })
    .await
    .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_device_that_needs_a_fresh_sign_in_learns_that_its_owner_has_lost_the_group() {
    let ship = Ship::start(options()).await.unwrap();
    let (ann, cid) = (aboard(&ship, "ann").await, ashore(&ship, "cid").await);
    let phone = ashore(&ship, "bob;device=phone").await;
    let _running = [ann.start(), phone.start(), cid.start()];
    let group = found_group(&[&ann, &phone, &cid]).await.unwrap();
    until_copied(&ship, "bob").await;

    ship.line.cut(Cut::Reset).unwrap();
    let pad = aboard(&ship, "bob;device=pad").await;
    let running = pad.start();
    until_joined(&pad, &group).await;
    running.stop().await;
    phone.sign_out().await.unwrap();
    cid.send(&group, "without the phone").await.unwrap();

    ship.line.up(Quality::default()).unwrap();
    until_shown(&cid, &group, "without the phone").await;
    let is_settled = || {
        let is_repaired = [&ann, &cid].iter().all(|member| !member.group(&group).unwrap().repairing);
        (is_repaired && Views::of([&ann, &cid], &group).disagreements().is_empty()).then_some(())
    };
    until("the members to stop waiting for the pad", STANDSTILL, is_settled).await.unwrap();
    let sign_in = async || {
        ship.cluster.certificates().unwrap().sign_in_again("bob").unwrap();
        pad.publish_key_packages().await.ok()
    };
    eventually("a fresh sign-in", STANDSTILL, sign_in).await.unwrap();
    let _running = pad.start();
    let is_out = || matches!(pad.group(&group).ok()?.status, Status::Left(_)).then_some(());
    until("the pad to learn that it is out", STANDSTILL, is_out).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_site_holds_no_stranger_no_erased_person_and_no_one_time_key_package() {
    let ship = Ship::start(options()).await.unwrap();
    let (ann, cid, dee) =
        (aboard(&ship, "ann").await, ashore(&ship, "cid").await, ashore(&ship, "dee").await);
    let stranger = ashore(&ship, "stranger").await;
    let _running = [ann.start(), cid.start(), dee.start()];
    let group = found_group(&[&ann, &cid, &dee]).await.unwrap();
    until_copied(&ship, "cid").await;
    until_copied(&ship, "dee").await;
    assert_eq!(site(&ship, &["devices", "stranger"]), None);

    dee.delete_account().await.unwrap();
    let is_gone = || site(&ship, &["devices", "dee"]).is_none_or(|devices| devices.is_empty()).then_some(());
    until("the erasure to reach the site", STANDSTILL, is_gone).await.unwrap();

    ship.line.cut(Cut::Reset).unwrap();
    let last_resort = ann.claim_key_package(cid.id()).await.unwrap();
    assert_eq!(ann.claim_key_package(cid.id()).await.unwrap(), last_resort);
    assert_ne!(stranger.claim_key_package(cid.id()).await.unwrap(), last_resort);
    assert!(ann.claim_key_package(dee.id()).await.is_err());
    let refused = ann.invite(&group, &[stranger.id().clone()]).await;
    assert!(
        matches!(&refused, Err(Error::Call(error)) if error.is_cut_off() && error.message.contains("cut off")),
        "{refused:?}"
    );
}

async fn demls_group(founder: &Client) -> GroupId {
    founder.create_group(NewGroup { kind: GroupKind::Demls, ..NewGroup::default() }).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_block_holds_between_people_who_first_call_the_site_while_it_is_cut_off() {
    let ship = Ship::start(options()).await.unwrap();
    let (ann, cid, eve) =
        (aboard(&ship, "ann").await, ashore(&ship, "cid").await, ClientId::new("eve").unwrap());
    cid.block(&eve).await.unwrap();
    let _running = [ann.start(), cid.start()];
    found_group(&[&ann, &cid]).await.unwrap();
    until_copied(&ship, "cid").await;
    // The site does not know Dee. She has blocked Eve ashore, and comes aboard with that state.
    let state = ship.cluster.dir().join("dee.state");
    let dee = ship.client("dee", &ship.ashore(), Store::open(&state).unwrap()).await.unwrap();
    dee.block(&eve).await.unwrap();
    let id = dee.id().clone();
    drop(dee);

    ship.line.cut(Cut::Reset).unwrap();
    let (clients, gateway) = (ship.cluster.clients(), ship.aboard(0));
    let eve = aboard(&ship, "eve").await;
    let group = demls_group(&eve).await;
    eve.invite(&group, &[ann.id().clone()]).await.unwrap();
    assert!(eve.invite(&group, &[cid.id().clone()]).await.is_err());

    let remote = |id: &ClientId| clients.remote(id, gateway.address()).unwrap();
    let [wanted, unwanted] = [&ann, &eve]
        .map(|founder| Setup::new([1; 16], [founder.id().clone(), cid.id().clone()], [1], 32).unwrap());
    remote(ann.id()).create(&wanted).await.unwrap();
    remote(eve.id()).create(&unwanted).await.unwrap();
    assert_eq!(remote(cid.id()).list().await.unwrap(), [wanted]);

    let (url, security) = clients.connection(&id, gateway.address()).unwrap();
    let transport = Arc::new(GrpcTransport::secured(&url, &id, &security).unwrap());
    let dee = Client::new(Store::open(&state).unwrap(), transport, Options::default(), Randomness::from_os())
        .unwrap();
    assert_eq!(dee.blocked().await.unwrap(), [eve.id().clone()]);
    let unwanted = Setup::new([2; 16], [eve.id().clone(), id], [1], 32).unwrap();
    assert_eq!(dee.without_blocked(vec![unwanted]).await.unwrap(), []);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invitation_at_sea_does_not_reach_who_has_meanwhile_blocked_the_inviter_ashore() {
    let ship = Ship::start(options()).await.unwrap();
    let (eve, cid, dee) =
        (aboard(&ship, "eve").await, ashore(&ship, "cid").await, ashore(&ship, "dee").await);
    let running = [eve.start(), cid.start(), dee.start()];
    found_group(&[&eve, &cid, &dee]).await.unwrap();
    until_copied(&ship, "cid").await;
    until_copied(&ship, "dee").await;
    // No running client removes the leaf, so only the cluster can keep the invitation from Cid.
    for running in running {
        running.stop().await;
    }

    ship.line.cut(Cut::Reset).unwrap();
    cid.block(eve.id()).await.unwrap();
    let group = demls_group(&eve).await;
    eve.invite(&group, &[cid.id().clone(), dee.id().clone()]).await.unwrap();
    ship.line.up(Quality::default()).unwrap();

    // Both invitations would come with one entry of the log.
    let is_invited = async |client: &Client| {
        let (url, security) =
            ship.cluster.clients().connection(client.id(), ship.ashore().address()).unwrap();
        let transport = GrpcTransport::secured(&url, client.id(), &security).unwrap();
        let groups = transport.list_own_groups(Default::default()).await.unwrap().groups;
        groups.iter().any(|own| own.group_id == group.as_bytes())
    };
    eventually("Dee's invitation", STANDSTILL, async || is_invited(&dee).await.then_some(())).await.unwrap();
    assert!(!is_invited(&cid).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_invitation_does_not_reach_a_new_account_under_the_invitees_name() {
    let ship = Ship::start(options()).await.unwrap();
    let (ann, cid) = (aboard(&ship, "ann").await, ashore(&ship, "cid").await);
    let (dee, eve) = (aboard(&ship, "dee;device=old").await, aboard(&ship, "eve").await);
    let _running = [ann.start(), cid.start()];
    let group = found_group(&[&ann, &cid]).await.unwrap();
    until_copied(&ship, "dee").await;
    until_copied(&ship, "eve").await;

    ship.line.cut(Cut::Reset).unwrap();
    ann.invite(&group, &[dee.id().clone(), eve.id().clone()]).await.unwrap();
    cid.update(&group).await.unwrap();
    ashore(&ship, "dee;device=laptop").await.delete_account().await.unwrap();
    // A token from the second of the erasure is refused.
    let sign_up = async || {
        ship.cluster.certificates().unwrap().sign_in_again("dee").unwrap();
        ship.client("dee;device=new", &ship.ashore(), Store::in_memory().unwrap()).await.ok()
    };
    eventually("a new account", STANDSTILL, sign_up).await.unwrap();
    ship.line.up(Quality::default()).unwrap();

    let is_repaired = || cid.group(&group).ok().filter(|view| view.members.len() > 2 && !view.repairing);
    let mut members = until("the repair", STANDSTILL, is_repaired).await.unwrap().members;
    members.sort();
    assert_eq!(members, ["ann", "cid", "eve"].map(str::as_bytes));
}

#[tokio::test(flavor = "multi_thread")]
async fn people_are_invited_at_a_site_with_the_longest_lease() {
    let ship = Ship::prepare(ShipOptions { has_lease: false, ..options() }).unwrap();
    ship.aboard(0).service().add_args(["--away-days", "365"].map(str::to_owned));
    ship.cluster.launch().await.unwrap();
    let (ann, bob) = (aboard(&ship, "ann").await, aboard(&ship, "bob").await);
    until_copied(&ship, "bob").await;
    ship.line.cut(Cut::Reset).unwrap();
    let (group, _running) = (demls_group(&ann).await, bob.start());
    ann.invite(&group, &[bob.id().clone()]).await.unwrap();
    until_joined(&bob, &group).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_device_that_has_not_run_for_90_days_is_left_out_if_its_person_has_another() {
    let ship = Ship::start(options()).await.unwrap();
    for (name, days) in [("cy;device=old", 92), ("cy;device=new", 88)] {
        let (id, mut store) = (ClientId::new(name).unwrap(), Store::in_memory().unwrap());
        Identity::create(&mut store, id.clone(), DEFAULT_CIPHERSUITE).unwrap();
        let (url, security) = ship.cluster.clients().connection(&id, ship.ashore().address()).unwrap();
        let transport = Arc::new(GrpcTransport::secured(&url, &id, &security).unwrap());
        let then = Arc::new(ManualClock::at_ms(SystemClock.now_ms() - days * 86_400_000));
        let (rng, keys) = (Randomness::from_os(), KeyPolicy::default());
        let device = Client::with_key_policy(store, transport, Options::default(), rng, keys, then);
        device.unwrap().publish_key_packages().await.unwrap();
    }
    let ann = ashore(&ship, "ann").await;
    let group = demls_group(&ann).await;
    ann.invite(&group, &[ClientId::new("cy").unwrap()]).await.unwrap();
    assert_eq!(ann.group(&group).unwrap().members, [&b"ann"[..], b"cy;device=new"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_released_client_is_invited_at_sea_and_goes_on_after_that_branch_has_lost() {
    let Some(old) = crate::released_reader::programs() else { return };
    let ship = Ship::start(options()).await.unwrap();
    let released =
        async |args: &[&str]| crate::released_reader::run(&old, &ship, &ship.aboard(0), "dan", args).await;
    released(&["identity", "dan"]).await;
    let (ann, cid) = (aboard(&ship, "ann").await, ashore(&ship, "cid").await);
    let _running = [ann.start(), cid.start()];
    let group = found_group(&[&ann, &cid]).await.unwrap();
    until_copied(&ship, "dan").await;

    ship.line.cut(Cut::Reset).unwrap();
    ann.invite(&group, &[ClientId::new("dan").unwrap()]).await.unwrap();
    ann.send(&group, "at-sea").await.unwrap();
    released(&["join", "--wait", "2"]).await;
    assert!(released(&["history"]).await.contains("at-sea"));

    cid.update(&group).await.unwrap();
    ship.line.up(Quality::default()).unwrap();
    until("dan to be added again", STANDSTILL, || {
        (cid.group(&group).unwrap().members.len() == 3).then_some(())
    })
    .await
    .unwrap();
    cid.send(&group, "in-port").await.unwrap();
    let history = eventually("dan to read on", STANDSTILL, async || {
        released(&["join", "--wait", "1"]).await;
        Some(released(&["history"]).await).filter(|history| history.contains("in-port"))
    });
    assert_eq!(history.await.unwrap().matches("at-sea").count(), 1);
}

/// `CONCORDAT_NEWCOMERS` makes the crew larger.
#[tokio::test(flavor = "multi_thread")]
async fn a_crew_that_invites_one_another_at_sea_is_added_again_without_the_first_inviter() {
    let count = std::env::var("CONCORDAT_NEWCOMERS").map_or(6, |count| count.parse().unwrap());
    let ship = Ship::start(options()).await.unwrap();
    let (ann, cid) = (aboard(&ship, "ann").await, ashore(&ship, "cid").await);
    let (of_ann, _of_cid) = (ann.start(), cid.start());
    let group = found_group(&[&ann, &cid]).await.unwrap();
    until_copied(&ship, "cid").await;

    ship.line.cut(Cut::Reset).unwrap();
    let (mut crew, mut running) = (Vec::<Client>::new(), Vec::new());
    for number in 0..count {
        let new = aboard(&ship, &format!("new-{number}")).await;
        running.push(new.start());
        let inviter = if number == 0 { &ann } else { &crew[number / 3] };
        inviter.invite(&group, &[new.id().clone()]).await.unwrap();
        until_joined(&new, &group).await;
        new.send(&group, format!("I am {number}")).await.unwrap();
        crew.push(new);
    }
    of_ann.stop().await;

    cid.update(&group).await.unwrap();
    ship.line.up(Quality::default()).unwrap();
    let is_in = |client: &Client| {
        client.group(&group).is_ok_and(|view| !view.provisional && view.members.len() == count + 2)
    };
    until("the crew to be added again", STANDSTILL, || crew.iter().chain([&cid]).all(is_in).then_some(()))
        .await
        .unwrap();
    cid.send(&group, "welcome").await.unwrap();
    for (number, member) in crew.iter().enumerate() {
        until_shown(&cid, &group, &format!("I am {number}")).await;
        until_shown(member, &group, "welcome").await;
        until_shown(member, &group, &format!("I am {}", count - 1)).await;
    }
}
