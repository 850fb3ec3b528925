//! KeyPackages: once each, in the whole cluster.

use std::collections::BTreeSet;

use bytes::Bytes;
use concordat_proto::gateway::v1::{
    ClaimKeyPackageRequest, ClaimKeyPackagesRequest, GetKeyPackageStatusRequest, ListKeyPackagesRequest,
    UploadKeyPackagesRequest,
};
use futures::future::join_all;
use mls_gateway::mls::key_package;
use service_kit::clock::SystemClock;
use tonic::Code;

use crate::support::{RealCluster, assert_refused, client, gateway, member::Member, until};

fn claim(client_id: &'static [u8], claim_id: &'static [u8]) -> ClaimKeyPackageRequest {
    ClaimKeyPackageRequest {
        client_id: Bytes::from_static(client_id),
        claim_id: Bytes::from_static(claim_id),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_is_handed_out_once_over_two_gateways_at_the_same_time_and_the_last_resort_again_and_again() {
    const COUNT: usize = 12;
    let cluster = RealCluster::start().await;
    let (east, west) = (gateway(&cluster.addresses()).await, gateway(&cluster.addresses()).await);
    let bob = Member::new("bob");
    let mut key_packages: Vec<Bytes> = (0..COUNT).map(|_| bob.key_package(false)).collect();
    key_packages.push(bob.key_package(true));
    let mut bobs = client(&east, b"bob");
    let upload = UploadKeyPackagesRequest { key_packages, replace: false };
    for _ in 0..2 {
        let stored = bobs.upload_key_packages(upload.clone()).await.unwrap().into_inner();
        assert_eq!(
            (stored.one_time_left, stored.has_last_resort),
            (COUNT as u32, true),
            "the same upload changes nothing"
        );
    }

    let claims =
        (0..COUNT + 3).map(|n| {
            let mut calls = client(if n % 2 == 0 { &east } else { &west }, b"alice");
            async move {
                calls.claim_key_package(claim(b"bob", b"")).await.unwrap().into_inner().key_package.unwrap()
            }
        });
    let claimed = join_all(claims).await;
    let (last_resort, once): (Vec<_>, Vec<_>) = claimed.into_iter().partition(|k| k.last_resort);
    let distinct: BTreeSet<_> = once.iter().map(|k| k.key_package_ref.clone()).collect();
    assert_eq!((once.len(), distinct.len(), last_resort.len()), (COUNT, COUNT, 3));

    let status = bobs.get_key_package_status(GetKeyPackageStatusRequest {}).await.unwrap().into_inner();
    assert_eq!((status.one_time_left, status.has_last_resort), (0, true));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_same_claim_again_gets_the_same_key_package_and_an_empty_shelf_says_so() {
    let cluster = RealCluster::start().await;
    let (east, west) = (gateway(&cluster.addresses()).await, gateway(&cluster.addresses()).await);
    let bob = Member::new("bob");
    let (mut bobs, mut alices) = (client(&east, b"bob"), client(&west, b"alice"));
    let key_packages = vec![bob.key_package(false), bob.key_package(false)];
    bobs.upload_key_packages(UploadKeyPackagesRequest { key_packages, replace: false }).await.unwrap();
    let first =
        alices.claim_key_package(claim(b"bob", b"0123456789abcdef")).await.unwrap().into_inner().key_package;
    // After a lost reply the same client asks again, at another gateway.
    let mut at_east = client(&east, b"alice");
    let again =
        at_east.claim_key_package(claim(b"bob", b"0123456789abcdef")).await.unwrap().into_inner().key_package;
    assert_eq!(first, again);
    alices.claim_key_package(claim(b"bob", b"another id here.")).await.unwrap();
    let error = alices.claim_key_package(claim(b"bob", b"")).await.unwrap_err();
    assert_refused(&error, Code::ResourceExhausted, "KEY_PACKAGES_EXHAUSTED");
    let replacing = UploadKeyPackagesRequest { key_packages: vec![bob.key_package(false)], replace: true };
    assert_eq!(bobs.upload_key_packages(replacing).await.unwrap().into_inner().one_time_left, 1);
}

#[test]
fn a_key_package_is_taken_until_it_ends_and_also_when_its_owners_clock_is_ahead() {
    const DAY: u64 = 24 * 3600;
    let (package, now) = (Member::new("bob").key_package(false), SystemClock::shared().now_ms() / 1000);
    for (at, is_taken) in
        [(now - 10 * DAY, true), (now, true), (now + 83 * DAY, true), (now + 85 * DAY, false)]
    {
        assert_eq!(key_package(&package, at).is_ok(), is_taken, "at {at}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_owner_uploads_a_key_package() {
    let cluster = RealCluster::start().await;
    let gateway = gateway(&cluster.addresses()).await;
    let (bob, mallory) = (Member::new("bob"), Member::new("mallory"));
    let mut mallorys = client(&gateway, b"mallory");
    // One that is another's, hidden among one's own: none is stored.
    let key_packages = vec![mallory.key_package(false), bob.key_package(false)];
    let error = mallorys
        .upload_key_packages(UploadKeyPackagesRequest { key_packages, replace: false })
        .await
        .unwrap_err();
    assert_refused(&error, Code::PermissionDenied, "PERMISSION_DENIED");
    for owner in [&b"bob"[..], b"mallory"] {
        let status = client(&gateway, owner).get_key_package_status(GetKeyPackageStatusRequest {}).await;
        assert_eq!(status.unwrap().into_inner().one_time_left, 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_gets_the_cipher_suite_of_the_group_also_beside_ones_that_nobody_knows_here() {
    const STRANGE: u16 = 0x0a0a;
    let cluster = RealCluster::start().await;
    let gateway = gateway(&cluster.addresses()).await;
    let bob = Member::new("bob");
    let (mut bobs, mut alices) = (client(&gateway, b"bob"), client(&gateway, b"alice"));
    let usual = bob.key_package(false);
    // The same of a cipher suite without a meaning: its number stands after the version.
    let mut strange = bob.key_package(false).to_vec();
    strange[6..8].copy_from_slice(&STRANGE.to_be_bytes());
    let key_packages = vec![strange.into(), usual.clone()];
    bobs.upload_key_packages(UploadKeyPackagesRequest { key_packages, replace: false }).await.unwrap();

    let wanted = |all_or_none, cipher_suite: u16| ClaimKeyPackagesRequest {
        client_ids: vec![Bytes::from_static(b"ghost"), Bytes::from_static(b"bob")],
        cipher_suites: vec![cipher_suite.into()],
        version: 1,
        all_or_none,
        ..ClaimKeyPackagesRequest::default()
    };
    // Nodes that have just met do not know yet what the others know.
    until("the newer rules", async || alices.claim_key_packages(wanted(true, 1)).await.is_ok()).await;
    let none = alices.claim_key_packages(wanted(true, 1)).await.unwrap().into_inner();
    assert_eq!((none.claimed.len(), &none.without[..]), (0, &[Bytes::from_static(b"ghost")][..]));
    let listed = bobs.list_key_packages(ListKeyPackagesRequest {}).await.unwrap().into_inner().key_packages;
    let suites: Vec<_> = listed.iter().map(|package| package.cipher_suite).collect();
    assert_eq!(suites, [STRANGE.into(), 1], "nothing was taken in vain");
    assert!(listed.iter().all(|package| package.not_after - package.not_before > 84 * 24 * 3600));

    let some = alices.claim_key_packages(wanted(false, 1)).await.unwrap().into_inner();
    assert_eq!(some.without, none.without);
    assert_eq!(some.claimed[0].key_package.as_ref().unwrap().key_package, usual);
    let again = alices.claim_key_packages(wanted(false, 1)).await.unwrap().into_inner();
    assert_eq!(again.without.len(), 2, "the other one is of no use");
    let other = alices.claim_key_packages(wanted(false, STRANGE)).await.unwrap().into_inner();
    assert_eq!(other.claimed.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_claimer_leaves_one_time_key_packages_to_the_others_and_goes_on_with_the_last_resort() {
    let cluster = RealCluster::start().await;
    let gateway = gateway(&cluster.addresses()).await;
    for (name, has_last_resort) in [("bob", true), ("cid", false)] {
        let owner = Member::new(name);
        let mut key_packages: Vec<Bytes> = (0..20).map(|_| owner.key_package(false)).collect();
        key_packages.extend(has_last_resort.then(|| owner.key_package(true)));
        let upload = UploadKeyPackagesRequest { key_packages, replace: false };
        client(&gateway, name.as_bytes()).upload_key_packages(upload).await.unwrap();
    }
    let mut mals = client(&gateway, b"mal");
    // All at once.
    let claims =
        (0..40).map(|_| {
            let mut mals = mals.clone();
            async move {
                mals.claim_key_package(claim(b"bob", b"")).await.unwrap().into_inner().key_package.unwrap()
            }
        });
    let one_time = join_all(claims).await.iter().filter(|package| !package.last_resort).count();
    assert!((8..=10).contains(&one_time), "{one_time}");

    // One after the other, and for several.
    let both = |all_or_none| ClaimKeyPackagesRequest {
        client_ids: vec![Bytes::from_static(b"cid"), Bytes::from_static(b"bob")],
        all_or_none,
        ..ClaimKeyPackagesRequest::default()
    };
    until("the newer rules", async || mals.claim_key_packages(both(true)).await.is_ok()).await;
    for _ in 1..10 {
        let claimed = mals.claim_key_packages(both(true)).await.unwrap().into_inner().claimed;
        assert!(claimed.iter().map(|of| &of.client_id).eq(&both(true).client_ids));
    }
    let none = mals.claim_key_packages(both(true)).await.unwrap().into_inner();
    assert_eq!((none.claimed.len(), &none.without[..]), (0, &[Bytes::from_static(b"cid")][..]));
    let some = mals.claim_key_packages(both(false)).await.unwrap().into_inner();
    assert!(some.without == none.without && some.claimed[0].key_package.as_ref().unwrap().last_resort);
    let error = mals.claim_key_package(claim(b"cid", b"")).await.unwrap_err();
    assert_refused(&error, Code::ResourceExhausted, "KEY_PACKAGES_EXHAUSTED");

    for owner in [&b"bob"[..], b"cid"] {
        let claimed =
            client(&gateway, b"ann").claim_key_package(claim(owner, b"")).await.unwrap().into_inner();
        assert_eq!((claimed.key_package.unwrap().last_resort, claimed.one_time_left), (false, 9));
    }
}
