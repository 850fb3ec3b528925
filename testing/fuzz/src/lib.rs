//! What the fuzzers run: this project's parsers, on bytes that anybody may have written. The gateway's test `memory` includes this file.

use bytes::Bytes;
use concordat_proto::{gateway::v1 as pb, log::v1 as log};
use group_log::dimls::Setup;
use mls_gateway::{
    admission::{calls::Call, counts},
    mls::{self, PublicState},
};
use prost::Message;

/// Panics at a fault. Returns whether any parser accepted the input.
pub type Target = fn(&[u8]) -> bool;

/// MLS messages of every kind, and the public state that a GroupInfo describes.
pub fn mls(input: &[u8]) -> bool {
    let bytes = Bytes::copy_from_slice(input);
    mls::is_self_remove(input);
    let results = [
        mls::message(&bytes).map(drop),
        mls::group_info(&bytes).map(|info| _ = PublicState::build(&info)),
        mls::welcome(&bytes).map(drop),
        mls::key_package(&bytes, 0).map(drop),
    ];
    for error in results.iter().filter_map(|result| result.as_ref().err()) {
        assert!(error.to_string().len() < 1024, "an error repeats its input");
    }
    let accepted = results.iter().filter(|result| result.is_ok()).count();
    assert!(accepted <= 1, "one message is of two kinds");
    accepted == 1
}

/// A request to the public call that the first byte numbers. What passes the counts is decoded, and must be within them.
pub fn request(input: &[u8]) -> bool {
    let (calls, Some((number, message))) = (Call::all(), input.split_first()) else { return false };
    let call = calls[usize::from(*number) % calls.len()];
    if counts::check(call, message).is_err() {
        return false;
    }
    let message = Bytes::copy_from_slice(message);
    let is_within = match call.path.rsplit('/').next() {
        Some("SubmitStream") => pb::SubmitStreamRequest::decode(message)
            .map(|of| of.request.is_none_or(|of| of.recipients.len() <= 1024)),
        Some("Listen") => pb::ListenRequest::decode(message).map(|of| of.groups.len() <= 10_000),
        Some("UploadBranchEntries") => {
            pb::UploadBranchEntriesRequest::decode(message).map(|of| of.entries.len() <= 1024)
        }
        Some("ClaimKeyPackages") => pb::ClaimKeyPackagesRequest::decode(message)
            .map(|of| of.client_ids.len() <= 100 && of.cipher_suites.len() <= 32),
        _ => Ok(true),
    };
    assert_ne!(is_within, Ok(false), "prost reads more elements than were counted");
    is_within.is_ok()
}

/// The encodings of the rules, and their conversion from the wire.
pub fn records(input: &[u8]) -> bool {
    let setup =
        Setup::decode(input).inspect(|setup| assert_eq!(setup.encode(), input, "a setup has two encodings"));
    let bytes = Bytes::copy_from_slice(input);
    [
        setup.is_ok(),
        group_log::Head::decode(&bytes).is_ok(),
        group_log::Record::decode(&bytes).is_ok(),
        group_log::CommitRef::decode(&bytes).is_ok(),
        group_log::key_package::KeyPackage::read(input).is_ok(),
        log::Entry::decode(input).is_ok_and(|entry| group_log::Entry::try_from(entry).is_ok()),
        log::BranchEntry::decode(input)
            .is_ok_and(|entry| group_log::fork::BranchEntry::try_from(entry).is_ok()),
        log::Cursor::decode(input).is_ok_and(|cursor| group_log::Cursor::try_from(cursor).is_ok()),
    ]
    .contains(&true)
}
