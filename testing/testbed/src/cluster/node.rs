//! The two kinds of processes of a cluster.

use std::path::{Path, PathBuf};

use concordat_proto::{
    catalogue::{MAIN_CELL, region_of},
    ordering::v1::NodeAddress,
};
use service_kit::tls::Role;

use super::{AdminClient, Certificates, CertificatesError, ClusterError, ClusterOptions, Dialer, Member};
use crate::process::{Service, Spec};

/// What a process is laid out on.
pub(super) struct Ground<'a> {
    pub(super) binary: &'a Path,
    /// The folder of the cluster.
    pub(super) dir: &'a Path,
    pub(super) options: &'a ClusterOptions,
    /// Absent: everything is plaintext.
    pub(super) certificates: Option<&'a Certificates>,
}

impl Ground<'_> {
    /// The arguments by which a process that listens at `address` is secured, or said not to be.
    fn security(&self, role: Role, address: &str) -> Result<Vec<String>, CertificatesError> {
        let Some(certificates) = self.certificates else { return Ok(strings(["--insecure-dev"])) };
        certificates.arguments(role, address)
    }

    fn operator(&self) -> Result<Dialer, CertificatesError> {
        match self.certificates {
            Some(certificates) => certificates.dialer(&Role::Operator("testbed".into())),
            None => Ok(Dialer::plaintext()),
        }
    }

    fn service(&self, name: String, admin: String, args: Vec<String>) -> Service {
        Service::new(Spec {
            log: self.dir.join(format!("{name}.log")),
            name,
            binary: self.binary.to_owned(),
            args,
            env: self.options.env.clone(),
            admin,
        })
    }
}

/// One `ordering-service` process.
#[derive(Debug)]
pub struct Node {
    id: u64,
    cell: String,
    address: String,
    peer_address: String,
    site: String,
    data_dir: PathBuf,
    operator: Dialer,
    service: Service,
}

impl Node {
    pub(super) fn lay_out(
        id: u64,
        cell: &str,
        site: String,
        ground: &Ground<'_>,
        [address, peer_address, admin]: [String; 3],
    ) -> Result<Self, ClusterError> {
        let name = format!("node-{id}");
        let data_dir = ground.dir.join(&name);
        let mut args = strings(["serve", "--node-id", &id.to_string()]);
        args.extend(ground.security(Role::Node(Some(id)), &address)?);
        args.extend(strings([
            "--data-dir",
            &data_dir.to_string_lossy(),
            "--listen",
            &address,
            "--peer-listen",
            &peer_address,
            "--admin-listen",
            &admin,
        ]));
        // The default needs no flags, and released programs do not know them.
        if let Some((region, number)) = cell.split_once('/').filter(|_| cell != MAIN_CELL) {
            args.extend(strings(["--region", region, "--cell", number]));
        }
        args.extend(ground.options.node_args.iter().cloned());
        let service = ground.service(name, admin, args);
        let operator = ground.operator()?;
        Ok(Self { id, cell: cell.to_owned(), address, peer_address, site, data_dir, operator, service })
    }

    pub fn id(&self) -> u64 {
        self.id
    }

    /// REGION/NUMBER.
    pub fn cell(&self) -> &str {
        &self.cell
    }

    pub fn region(&self) -> &str {
        region_of(&self.cell)
    }

    /// host:port of its ordering API.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// host:port where other nodes connect.
    pub fn peer_address(&self) -> &str {
        &self.peer_address
    }

    /// The name of its site; empty if the cluster has none.
    pub fn site(&self) -> &str {
        &self.site
    }

    /// Its data folder.
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Its process.
    pub fn service(&self) -> &Service {
        &self.service
    }

    /// A client of its administrative API.
    pub fn admin(&self) -> AdminClient {
        AdminClient::new(&self.address, &self.operator)
    }

    /// What load and checks know of it.
    pub fn member(&self) -> Member {
        let (name, address) = (self.service.name(), self.address.clone());
        Member { id: self.id, name, address, admin: self.admin() }
    }

    /// Its addresses, as the administrative API takes them.
    pub(crate) fn wire_address(&self) -> NodeAddress {
        NodeAddress {
            node_id: self.id,
            peer_address: self.peer_address.clone(),
            address: self.address.clone(),
            site: self.site.clone(),
        }
    }
}

/// One `mls-gateway` process.
#[derive(Debug)]
pub struct Gateway {
    address: String,
    relay: String,
    site: String,
    data_dir: PathBuf,
    service: Service,
}

impl Gateway {
    pub(super) fn lay_out(
        number: u64,
        site: String,
        ordering: &[String],
        ground: &Ground<'_>,
        [address, admin, relay]: [String; 3],
    ) -> Result<Self, ClusterError> {
        let name = format!("gateway-{number}");
        let mut args = strings(["serve", "--listen", &address, "--admin-listen", &admin]);
        args.extend(ground.security(Role::Gateway(number.to_string()), &address)?);
        let data_dir = ground.dir.join(&name);
        // Only where the network can split do gateways keep branches.
        if !site.is_empty() {
            args.extend(strings(["--site", &site]));
            args.extend(strings(["--relay-listen", &relay, "--data-dir", &data_dir.to_string_lossy()]));
        }
        for node in ordering {
            args.extend(strings(["--ordering", node]));
        }
        args.extend(ground.options.gateway_args.iter().cloned());
        let service = ground.service(name, admin, args);
        Ok(Self { address, relay, site, data_dir, service })
    }

    /// The name of its site; empty if the cluster has none.
    pub fn site(&self) -> &str {
        &self.site
    }

    /// host:port of its API.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Exists only if it has a site.
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// host:port where other gateways connect.
    pub fn relay(&self) -> &str {
        &self.relay
    }

    /// Its process.
    pub fn service(&self) -> &Service {
        &self.service
    }
}

fn strings<const N: usize>(args: [&str; N]) -> Vec<String> {
    args.map(str::to_owned).to_vec()
}
