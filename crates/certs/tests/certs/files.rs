//! Certificates, keys and CAs are read from files as people have them.

use std::{fs, time::Duration};

use concordat_certs::{Authority, Issued, Lifetime};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use service_kit::{
    clock::SystemClock,
    net::tcp_network,
    tls::{ClientProof, Credentials, Files, Role, RoleKind, TlsNetwork},
};
use tempfile::TempDir;

const LATER: Duration = Duration::from_secs(3600);

fn hosts() -> Vec<String> {
    vec!["127.0.0.1".into()]
}

/// The files of somebody whose CA file is `ca`.
fn load(certificate: &[u8], key: &[u8], ca: &[u8]) -> Result<(Credentials, TempDir), String> {
    let dir = TempDir::new().unwrap();
    let put = |name: &str, bytes: &[u8]| {
        let path = dir.path().join(name);
        fs::write(&path, bytes).unwrap();
        path
    };
    let files = Files { certificate: put("cert", certificate), key: put("key", key), ca: put("ca", ca) };
    let loaded = Credentials::load("internal", files, SystemClock::shared(), LATER);
    loaded.map(|credentials| (credentials, dir)).map_err(|error| error.to_string())
}

/// A text as it is saved, edited and joined.
fn forms(text: &str) -> Vec<(&'static str, Vec<u8>)> {
    let utf16 = |text: &str| -> Vec<u8> {
        std::iter::once(0xfeff).chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect()
    };
    let windows = text.replace('\n', "\r\n");
    vec![
        ("as it is", text.into()),
        ("with a byte-order mark", [b"\xef\xbb\xbf", text.as_bytes()].concat()),
        ("with line ends of Windows", windows.clone().into()),
        ("in UTF-16, as Windows saves it", utf16(&windows)),
        ("with comments", format!("# for Zoë\nsubject=/CN=x\n\n{text}\n# the end").into()),
        ("with a comment in Latin-1", [b"# for Zo\xeb\n", text.as_bytes()].concat()),
        ("indented", text.lines().flat_map(|line| ["    ", line, "\n"]).collect::<String>().into()),
        ("without a last line end", text.trim_end().into()),
    ]
}

#[tokio::test]
async fn files_mean_the_same_however_they_were_saved() {
    let authority = Authority::new("d", Lifetime::days(1)).unwrap();
    let Issued { certificate, key } =
        authority.issue(&Role::Node(Some(1)), &hosts(), Lifetime::days(1)).unwrap();
    let ca = authority.certificate();
    for ((form, certificate), ((_, key), (_, ca))) in
        forms(&certificate).into_iter().zip(forms(&key).into_iter().zip(forms(ca)))
    {
        load(&certificate, &key, &ca).unwrap_or_else(|error| panic!("{form}: {error}"));
    }
    let der = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap().to_vec();
    let key_der = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
    load(&der(&certificate), key_der.secret_der(), &der(ca)).unwrap();
    // One file with everything.
    let all = format!("{key}{certificate}{ca}");
    load(all.as_bytes(), all.as_bytes(), ca.as_bytes()).unwrap();
}

/// Whoever is left out of a file of CAs is refused, and nobody knows why.
#[tokio::test]
async fn of_several_cas_in_a_file_each_one_is_trusted() {
    let authorities = [(); 3].map(|()| Authority::new("d", Lifetime::days(1)).unwrap());
    let node = |authority: &Authority, ca: &[u8]| {
        let issued = authority.issue(&Role::Node(Some(1)), &hosts(), Lifetime::days(1)).unwrap();
        let (credentials, dir) = load(issued.certificate.as_bytes(), issued.key.as_bytes(), ca).unwrap();
        (TlsNetwork::over(tcp_network(), credentials, RoleKind::Node, ClientProof::Certificate), dir)
    };
    let joined = authorities.each_ref().map(|authority| authority.certificate().trim_end()).concat();
    for (form, ca) in forms(&joined) {
        let (caller, _dir) = node(&authorities[0], &ca);
        for authority in &authorities {
            let (server, _dir) = node(authority, &ca);
            let mut incoming = server.listen("127.0.0.1:0".into()).await.unwrap();
            let address = incoming.local_addr().to_string();
            let accepting =
                tokio::spawn(async move { futures::StreamExt::next(&mut incoming).await.is_some() });
            caller.dial(address).await.unwrap_or_else(|error| panic!("{form}: {error}"));
            assert!(accepting.await.unwrap(), "{form}");
        }
    }
}

#[tokio::test]
async fn what_is_wrong_with_a_file_is_said_in_words() {
    let authority = Authority::new("d", Lifetime::days(1)).unwrap();
    let Issued { certificate, key } =
        authority.issue(&Role::Node(Some(1)), &hosts(), Lifetime::days(1)).unwrap();
    let ca = authority.certificate();
    let encrypted = key.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY");
    let cases: [(&str, &str, &str, &str); 6] = [
        ("", &key, ca, "it contains no certificate"),
        (&certificate, &certificate, ca, "it contains no private key"),
        (&certificate, &encrypted, ca, "openssl pkey"),
        (&certificate, &key, "# later", "CA file"),
        (&certificate[..200], &key, ca, "-----END CERTIFICATE----- is missing"),
        (&certificate.replace("MII", "M!!"), &key, ca, "it is damaged"),
    ];
    for (certificate, key, ca, words) in cases {
        let error = load(certificate.as_bytes(), key.as_bytes(), ca.as_bytes()).err().unwrap();
        assert!(error.contains(words), "expected {words:?}, got {error:?}");
    }
}
