//! Concordat's protobuf messages and gRPC services, generated from the `.proto` files in this crate, which
//! document the fields. [`convert`] and [`codec`] are not generated.
#![allow(missing_docs, unreachable_pub, clippy::all)]

#[doc(hidden)]
#[warn(missing_docs, clippy::all)]
pub mod catalogue;
#[warn(missing_docs, clippy::all)]
pub mod codec;
#[warn(missing_docs, clippy::all)]
pub mod convert;
#[warn(missing_docs, clippy::all)]
mod mls_message;
#[doc(hidden)]
#[warn(missing_docs, clippy::all)]
pub mod push;
#[warn(missing_docs, clippy::all)]
mod quorum_state;

/// All `.proto` files as one encoded `FileDescriptorSet`, for gRPC reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// `concordat.log.v1`: the entries of a group's log and the outcomes of a submission.
pub mod log {
    pub mod v1 {
        tonic::include_proto!("concordat.log.v1");
    }
}

/// `concordat.ordering.v1`: the cluster's API for gateways and operators.
pub mod ordering {
    pub mod v1 {
        tonic::include_proto!("concordat.ordering.v1");
    }
}

/// `concordat.gateway.v1`: the public API.
pub mod gateway {
    pub mod v1 {
        tonic::include_proto!("concordat.gateway.v1");
    }
}

/// `concordat.raft.v1`: the protocol between ordering nodes.
pub mod raft {
    pub mod v1 {
        tonic::include_proto!("concordat.raft.v1");
    }
}

/// `concordat.relay.v1`: the protocol between gateways.
pub mod relay {
    pub mod v1 {
        tonic::include_proto!("concordat.relay.v1");
    }
}

/// `concordat.mesh.v1`: replication of DiMLS items between gateways.
pub mod mesh {
    pub mod v1 {
        tonic::include_proto!("concordat.mesh.v1");
    }
}

/// `concordat.files.v1`: attachments between gateways.
pub mod files {
    pub mod v1 {
        tonic::include_proto!("concordat.files.v1");
    }
}
