//! Compiles the .proto files with protox, so that no system `protoc` is needed.

use std::{env, error::Error, fs, path::PathBuf};

const FILES: [&str; 12] = [
    "concordat/log/v1/log.proto",
    "concordat/ordering/v1/catalogue.proto",
    "concordat/ordering/v1/command.proto",
    "concordat/ordering/v1/ordering.proto",
    "concordat/ordering/v1/admin.proto",
    "concordat/gateway/v1/gateway.proto",
    "concordat/gateway/v1/dimls.proto",
    "concordat/gateway/v1/people.proto",
    "concordat/raft/v1/raft.proto",
    "concordat/relay/v1/relay.proto",
    "concordat/mesh/v1/mesh.proto",
    "concordat/files/v1/files.proto",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=concordat");
    let descriptors = protox::compile(FILES, ["."])?;
    // Kept whole for gRPC reflection.
    let out = PathBuf::from(env::var("OUT_DIR")?).join("descriptors.bin");
    fs::write(out, prost::Message::encode_to_vec(&descriptors))?;
    let has_sockets = !env::var("CARGO_CFG_TARGET_FAMILY")?.contains("wasm");
    // Message bytes are sliced out of the frame they came in, not copied.
    tonic_prost_build::configure()
        .build_server(has_sockets)
        .build_transport(has_sockets)
        .bytes(".")
        // Few submissions have one, and each is moved several times.
        .boxed(".concordat.ordering.v1.GroupSubmission.roster")
        .boxed(".concordat.ordering.v1.GroupSubmission.attachments")
        .boxed(".concordat.log.v1.CommitFacts.membership")
        .boxed(".concordat.log.v1.CommitFacts.removals")
        .boxed(".concordat.log.v1.Entry.attachments")
        .boxed(".concordat.log.v1.Entry.omitted")
        .codec_path("crate::codec::SizedCodec")
        .compile_fds(descriptors)?;
    Ok(())
}
