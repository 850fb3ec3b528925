//! When a chain of certificates begins and ends, and what a revocation does to it.

use std::{fs, time::Duration};

use concordat_certs::{Authority, Issued, Lifetime};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use service_kit::{
    clock::SystemClock,
    net::{Io, tcp_network},
    tls::{ClientProof, Credentials, Role, RoleKind, TlsNetwork, public_client_network},
};
use time::OffsetDateTime;
use tokio::{io::AsyncReadExt, time::timeout};

use crate::tls::{DOMAIN, LOOK, Party, Server, TIMEOUT, hosts, metric, until};

const EXPIRY: &str = "concordat_tls_certificate_expiry_timestamp_seconds";
const NEVER: Duration = Duration::from_secs(3600);

fn root(days: u32) -> Authority {
    Authority::new(DOMAIN, Lifetime::days(days)).unwrap()
}

fn intermediate(root: &Authority, lifetime: Lifetime) -> Authority {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "issuing");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    (params.not_before, params.not_after) = (lifetime.not_before, lifetime.not_after);
    let issuer =
        Issuer::from_ca_cert_pem(root.certificate(), KeyPair::from_pem(root.key()).unwrap()).unwrap();
    let key = KeyPair::generate().unwrap();
    let certificate = params.signed_by(&key, &issuer).unwrap().pem();
    Authority::load(DOMAIN, Issued { certificate, key: key.serialize_pem() }).unwrap()
}

/// A certificate, followed by that of its issuer.
fn chain(issuer: &Authority, role: Role, lifetime: Lifetime) -> Issued {
    let issued = issuer.issue(&role, &hosts(), lifetime).unwrap();
    Issued { certificate: issued.certificate + issuer.certificate(), ..issued }
}

fn beginning_in(seconds: i64) -> Lifetime {
    Lifetime { not_before: OffsetDateTime::now_utc() + time::Duration::seconds(seconds), ..Lifetime::days(2) }
}

async fn assert_closed(io: &mut Io) {
    timeout(TIMEOUT, io.read_u8()).await.expect("the connection ends").unwrap_err();
}

#[tokio::test]
async fn a_renewal_that_is_not_valid_yet_is_taken_when_it_is_and_not_before() {
    let (authority, node) = (root(9), Role::Node(Some(1)));
    let renewals: [&dyn Fn(Lifetime) -> Issued; 3] = [
        &|later| authority.issue(&node, &hosts(), later).unwrap(),
        &|later| chain(&intermediate(&authority, later), node.clone(), Lifetime::days(2)),
        &|later| authority.issue_public(&hosts(), later).unwrap(),
    ];
    let taken = renewals.map(async |renewal| {
        let party = Party::new(&authority, &renewal(Lifetime::days(1)));
        let (credentials, later) = (party.credentials(), beginning_in(3));
        let renewed = credentials.renewal();
        party.replace(&renewal(later), authority.certificate());
        timeout(TIMEOUT, renewed).await.expect("the renewal is taken");
        assert!(OffsetDateTime::now_utc().unix_timestamp() >= later.not_before.unix_timestamp());
    });
    futures::future::join_all(taken).await;
}

#[tokio::test]
async fn a_process_starts_with_a_certificate_that_begins_in_a_moment_and_not_with_tomorrows() {
    let authority = root(9);
    let load = |seconds| {
        let issued = authority.issue(&Role::Node(Some(1)), &hosts(), beginning_in(seconds)).unwrap();
        let party = Party::new(&authority, &issued);
        Credentials::load("internal", party.files.clone(), SystemClock::shared(), NEVER)
    };
    load(30).unwrap();
    assert!(load(86_400).unwrap_err().to_string().contains("not valid for another"));
}

#[tokio::test]
async fn the_metric_of_expiry_is_the_earliest_of_the_chain_and_not_of_other_cas() {
    metric(EXPIRY);
    for (usage, root_days, issuing_days, leaf_days) in
        [("leaf", 9, 8, 2), ("issuing", 9, 2, 8), ("root", 2, 8, 9)]
    {
        let authority = root(root_days);
        let issuing = intermediate(&authority, Lifetime::days(issuing_days));
        let issued = chain(&issuing, Role::Node(Some(1)), Lifetime::days(leaf_days));
        let party = Party::new(&authority, &issued);
        // They have the same name, as CAs have that replace one another.
        party.replace(
            &issued,
            &[root(1).certificate(), authority.certificate(), root(99).certificate()].concat(),
        );
        let _credentials =
            Credentials::load(usage, party.files.clone(), SystemClock::shared(), NEVER).unwrap();
        let left = metric(&format!("{EXPIRY}{{use=\"{usage}\"}}"))
            - OffsetDateTime::now_utc().unix_timestamp() as f64;
        assert_eq!((left / 86_400.0).round(), 2.0, "{usage}");
    }
}

#[tokio::test]
async fn a_revoked_certificate_loses_its_connections_and_gets_no_new_one_and_others_go_on() {
    let (authority, namesake) = (root(1), root(1));
    let issue = |by: &Authority, role| by.issue(&role, &hosts(), Lifetime::days(1)).unwrap();
    let (own, lost) =
        (issue(&authority, Role::Node(Some(1))), issue(&authority, Role::Operator("sam".into())));
    let earlier = issue(&authority, Role::Operator("gone".into()));
    let bundle =
        [authority.certificate(), namesake.certificate(), &authority.revoke(&earlier.certificate).unwrap()]
            .concat();
    let node = Party::new(&authority, &own);
    node.replace(&own, &bundle);
    let server = Server::start(&node.dialer()).await;
    let (thief, kim) = (
        Party::new(&authority, &lost).dialer(),
        Party::role(&authority, Role::Operator("kim".into())).dialer(),
    );
    let (mut cut, mut kept) = (server.dial(&thief).await.unwrap(), server.dial(&kim).await.unwrap());

    // A second list of the same CA, while the node's own renewal is broken.
    let broken = Issued { key: "junk".into(), ..own };
    node.replace(&broken, &(bundle.clone() + &authority.revoke(&lost.certificate).unwrap()));
    assert_closed(&mut cut).await;
    assert!(server.dial(&thief).await.unwrap_err().to_string().contains("Revoked"));
    assert!(timeout(LOOK, kept.read_u8()).await.is_err(), "still open");
    server.dial(&kim).await.unwrap();
    let of_namesake = issue(&namesake, Role::Operator("new".into()));
    let newcomer = Party::new(&namesake, &of_namesake);
    newcomer.replace(&of_namesake, &bundle);
    server.dial(&newcomer.dialer()).await.unwrap();
}

#[tokio::test]
async fn a_server_below_a_revoked_intermediate_is_left_and_not_dialed_again() {
    let authority = root(1);
    let issuing = intermediate(&authority, Lifetime::days(1));
    let node = Party::new(&authority, &chain(&issuing, Role::Node(Some(1)), Lifetime::days(1)));
    let server = Server::start(&node.dialer()).await;
    let gateway = Party::role(&authority, Role::Gateway("g".into()));
    let crl = gateway.files.ca.with_file_name("crl.pem");
    let load = |usage| {
        Credentials::load_with_crl(
            usage,
            gateway.files.clone(),
            Some(crl.clone()),
            SystemClock::shared(),
            LOOK,
        )
    };
    fs::write(&crl, authority.certificate()).unwrap();
    assert!(load("internal").unwrap_err().to_string().contains("no revocation list"));
    let other = authority.issue_public(&hosts(), Lifetime::days(1)).unwrap();
    fs::write(&crl, authority.revoke(&other.certificate).unwrap()).unwrap();
    metric(EXPIRY);
    let dialer =
        TlsNetwork::over(tcp_network(), load("crl").unwrap(), RoleKind::Node, ClientProof::Certificate);
    let mut open = server.dial(&dialer).await.unwrap();

    let list = authority.revoke(issuing.certificate()).unwrap();
    fs::write(&crl, &list).unwrap();
    assert_closed(&mut open).await;
    let refusals = || metric("concordat_tls_reloads_total{use=\"crl\",result=\"refused\"}");
    let before = refusals();
    fs::write(&crl, &list[..list.len() / 2]).unwrap();
    until("half a list is refused", || refusals() > before).await;
    assert!(server.dial(&dialer).await.unwrap_err().to_string().contains("is revoked"));

    let ca = crl.with_file_name("with-list.pem");
    fs::write(&ca, [authority.certificate(), &list].concat()).unwrap();
    let anonymous = public_client_network(tcp_network(), Some(&ca)).unwrap();
    assert!(server.dial(&anonymous).await.unwrap_err().to_string().contains("is revoked"));
}
