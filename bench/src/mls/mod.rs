//! The commits and messages of the load: real ones, made with OpenMLS as `mls-client` makes them.

mod chain;
mod filled;
mod group;
mod signatures;

use openmls::prelude::{
    MIXED_PLAINTEXT_WIRE_FORMAT_POLICY, PURE_CIPHERTEXT_WIRE_FORMAT_POLICY, WireFormatPolicy,
};
use serde::Serialize;
use testbed::ClusterOptions;

pub(crate) use self::{
    chain::{Authors, Chain, Chains, Wanted},
    filled::{Filled, Kind},
    group::{Group, Made, SUITE, client_capabilities, copath, credential, key_package, name, people},
    signatures::Signatures,
};

/// What is sent, and to what kind of deployment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Path {
    /// Public handshakes with GroupInfos and Welcomes; TLS, tokens, validation and access control.
    Real,
    /// Private handshakes without a GroupInfo, to processes that run with `--insecure-dev`.
    Bare,
}

impl Path {
    /// By the flag `--bare`.
    pub(crate) fn of(bare: bool) -> Self {
        if bare { Self::Bare } else { Self::Real }
    }

    /// How handshakes travel.
    pub(crate) fn wire_format(self) -> WireFormatPolicy {
        match self {
            Self::Real => MIXED_PLAINTEXT_WIRE_FORMAT_POLICY,
            Self::Bare => PURE_CIPHERTEXT_WIRE_FORMAT_POLICY,
        }
    }

    /// The deployment: three nodes, unless more is said.
    pub(crate) fn cluster(self) -> ClusterOptions {
        ClusterOptions { secured: self == Self::Real, ..ClusterOptions::default() }
    }
}
