//! The concordat-certs command.

use std::{path::PathBuf, process::ExitCode};

use anyhow::Context;
use clap::{Parser, Subcommand};
use concordat_certs::{Folder, Lifetime, Plan, Release};
use service_kit::tls::Role;

/// A certificate authority (CA) for trying out Concordat with TLS. One command creates the certificates for
/// all components.
///
/// Not for production: the CA's private key is stored unencrypted in the directory.
#[derive(Debug, Parser)]
#[command(version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Create a CA, certificates for nodes, gateways and an operator, and a signing key for client tokens.
    Init {
        /// Output directory. It must not contain a CA yet.
        dir: PathBuf,
        /// Trust domain. Components connect only to others in the same domain. Allowed characters: lower-case
        /// letters, digits, `-`, `.` and `_`.
        #[arg(long, default_value = "dev.concordat")]
        domain: String,
        /// Number of ordering node certificates to create, numbered from 1.
        #[arg(long, default_value_t = 3)]
        nodes: u64,
        /// Number of gateway certificates to create, numbered from 1.
        #[arg(long, default_value_t = 1)]
        gateways: u64,
        /// DNS names and IP addresses of the nodes and gateways, to include in their certificates.
        #[arg(long = "host", value_name = "HOST", default_values_t = [String::from("localhost"), "127.0.0.1".into(), "::1".into()])]
        hosts: Vec<String>,
        /// Validity period of the certificates, in days.
        #[arg(long, default_value_t = 30)]
        days: u32,
    },
    /// Issue a certificate, or replace an existing one. A running process reloads it automatically.
    Issue {
        /// Directory created by `init`.
        dir: PathBuf,
        /// Identity to issue the certificate for: node/3 (or node/any), gateway/east, operator/ann or
        /// client/ID.
        #[arg(value_parser = role)]
        role: Role,
        /// DNS names and IP addresses to include in the certificate.
        #[arg(long = "host", value_name = "HOST", default_values_t = [String::from("localhost"), "127.0.0.1".into(), "::1".into()])]
        hosts: Vec<String>,
        /// Validity period of the certificate, in days.
        #[arg(long, default_value_t = 30)]
        days: u32,
    },
    /// Revoke a certificate by appending a revocation list to ca.pem, which running processes reload
    /// automatically. Revoke the old certificate before you issue its replacement.
    Revoke {
        /// Directory created by `init`.
        dir: PathBuf,
        /// Identity whose certificate to revoke: node/3, gateway/east, operator/ann or client/ID.
        #[arg(value_parser = role)]
        role: Role,
    },
    /// Issue new certificates and print them as the Kubernetes Secrets that the Helm chart needs without
    /// cert-manager (tls.mode=secrets). Pipe the output to `kubectl apply -f -`.
    Secrets {
        /// Directory created by `init`.
        dir: PathBuf,
        /// Name of the Helm release.
        #[arg(long, default_value = "concordat")]
        release: String,
        /// Namespace of the Helm release.
        #[arg(long, short, default_value = "default")]
        namespace: String,
        /// DNS domain of the Kubernetes cluster.
        #[arg(long, default_value = "cluster.local")]
        cluster_domain: String,
        /// Additional DNS names and IP addresses that clients use to reach the gateways.
        #[arg(long = "host", value_name = "HOST")]
        hosts: Vec<String>,
        /// Validity period of the certificates, in days.
        #[arg(long, default_value_t = 30)]
        days: u32,
    },
    /// Print an access token for a client (a JWT signed with EdDSA).
    Token {
        /// Directory created by `init`.
        dir: PathBuf,
        /// Client id to issue the token for.
        client: String,
        /// Audience (aud) that the gateways expect.
        #[arg(long, default_value = "concordat")]
        audience: String,
        /// Lifetime of the token, in seconds.
        #[arg(long, default_value_t = 24 * 60 * 60)]
        seconds: u32,
    },
}

fn main() -> ExitCode {
    match run(Cli::parse().command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("concordat-certs: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(command: Command) -> anyhow::Result<()> {
    match command {
        Command::Init { dir, domain, nodes, gateways, hosts, days } => {
            Folder::create(&dir, &Plan { domain, nodes, gateways, hosts, days })?;
            println!(
                "{}: CA, {nodes} nodes, {gateways} gateways, an operator, a key for tokens",
                dir.display()
            );
        }
        Command::Issue { dir, role, hosts, days } => {
            if let Role::Client(id) = &role {
                check_person(id)?;
            }
            let path = opened(&dir)?.issue(&role, &hosts, Lifetime::days(days))?;
            println!("{0}.pem and {0}.key", path.display());
        }
        Command::Revoke { dir, role } => {
            println!(
                "{}: distribute this file to every node and gateway",
                opened(&dir)?.revoke(&role)?.display()
            );
        }
        Command::Secrets { dir, release, namespace, cluster_domain, hosts, days } => {
            let release = Release { name: release, namespace, cluster_domain, gateway_hosts: hosts };
            print!("{}", release.secrets(opened(&dir)?.authority(), Lifetime::days(days))?);
        }
        Command::Token { dir, client, audience, seconds } => {
            check_person(client.as_bytes())?;
            println!("{}", opened(&dir)?.tokens().sign(&client, &audience, seconds.into())?);
        }
    }
    Ok(())
}

/// Gateways would reject the token or certificate.
fn check_person(id: &[u8]) -> anyhow::Result<()> {
    anyhow::ensure!(
        !String::from_utf8_lossy(id).contains(";device="),
        "a person's id must not contain `;device=`: name the person, whose devices all use the same token or certificate"
    );
    Ok(())
}

fn opened(dir: &std::path::Path) -> anyhow::Result<Folder> {
    Folder::open(dir)
        .with_context(|| format!("create the directory first with: concordat-certs init {}", dir.display()))
}

fn role(text: &str) -> Result<Role, String> {
    Role::from_path(text).ok_or_else(|| {
        "expected node/NUMBER or node/any, gateway/NAME, operator/NAME or client/ID (write bytes other than letters, digits, `-`, `.` and `_` as %XX)".into()
    })
}
