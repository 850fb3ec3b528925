//! The limits of each public call, joined with the descriptors of its request.

use std::sync::{LazyLock, OnceLock};

use concordat_proto::{FILE_DESCRIPTOR_SET, log::v1::Reason};
use foldhash::HashMap;
use group_log::limits::{MAX_DGROUP_MEMBERS, MAX_TURN_MEMBERS, MAX_WELCOME_RECIPIENTS};
use prost::Message as _;
use prost_types::{
    DescriptorProto, FileDescriptorSet,
    field_descriptor_proto::{Label, Type},
};

use crate::{
    limits::{
        ASKED_DECISIONS_MAX, ASKED_INVITEES_MAX, BRANCH_IDS_MAX, CLIENT_MESSAGE_BYTES_MAX,
        KEY_PACKAGES_PER_UPLOAD_MAX, KNOWN_BRANCH_ENTRIES_MAX, LISTEN_GROUPS_MAX, LOG_ENDS_MAX,
        NEWCOMERS_MAX,
    },
    quota::Traffic::{self, Reads, Writes},
};

/// Every service of this package is public, and is authenticated.
const PACKAGE: &str = "concordat.gateway.v1";

const KIB: usize = 1024;
/// Ids, cursors and a URL.
const SMALL: usize = 8 * KIB;
const LARGE: usize = CLIENT_MESSAGE_BYTES_MAX;

/// The longest request message of each call, in bytes, and the quota that it is charged to.
const CALLS: &[(&str, usize, Traffic)] = &[
    ("Gateway/NewGroupId", SMALL, Reads),
    ("Gateway/GetTime", SMALL, Reads),
    ("Gateway/GetCipherSuites", SMALL, Reads),
    ("Gateway/CreateGroup", LARGE, Writes),
    ("Gateway/BeginGroup", LARGE, Writes),
    ("Gateway/Submit", LARGE, Writes),
    ("Gateway/SubmitStream", LARGE, Writes),
    ("Gateway/Subscribe", 256 * KIB, Reads),
    ("Gateway/Listen", LARGE, Reads),
    ("Gateway/ChangeListen", LARGE, Reads),
    ("Gateway/ListGroups", SMALL, Reads),
    ("Gateway/ReadEntries", SMALL, Reads),
    ("Gateway/ReadBranchEntries", 64 * KIB, Reads),
    ("Gateway/OfferBranchEntries", 64 * KIB, Reads),
    ("Gateway/UploadBranchEntries", LARGE, Writes),
    ("Gateway/GetHead", SMALL, Reads),
    ("Gateway/GetLogEnds", 256 * KIB, Reads),
    ("Gateway/GetGroupInfo", SMALL, Reads),
    ("Gateway/GetRatchetTree", SMALL, Reads),
    ("Gateway/ReportCommit", SMALL, Writes),
    ("Gateway/CloseGroup", SMALL, Writes),
    ("Gateway/DeleteGroup", SMALL, Writes),
    ("Gateway/SetPolicy", 256 * KIB, Writes),
    ("Gateway/SetJoinRequests", SMALL, Writes),
    ("Gateway/UploadKeyPackages", 4096 * KIB, Writes),
    ("Gateway/ClaimKeyPackage", SMALL, Reads),
    ("Gateway/ClaimKeyPackages", 32 * KIB, Reads),
    ("Gateway/GetKeyPackageStatus", SMALL, Reads),
    ("Gateway/ListKeyPackages", SMALL, Reads),
    ("Gateway/WatchWelcomes", SMALL, Reads),
    ("Gateway/AckWelcomes", SMALL, Writes),
    ("Gateway/RegisterWakeup", SMALL, Writes),
    ("Gateway/ListWakeups", SMALL, Reads),
    ("Gateway/ForgetWakeup", SMALL, Writes),
    ("People/GetAccount", SMALL, Reads),
    ("People/ListDevices", 32 * KIB, Reads),
    ("People/ListGroupsOfDevice", SMALL, Reads),
    ("People/ListOwnGroups", SMALL, Reads),
    ("People/AnswerGroup", SMALL, Writes),
    ("People/ReadRecords", SMALL, Reads),
    ("People/WriteRecord", 72 * KIB, Writes),
    ("People/RenewDevice", SMALL, Writes),
    ("People/RevokeDevice", SMALL, Writes),
    ("People/SetBlocked", SMALL, Writes),
    ("People/DeleteAccount", SMALL, Writes),
    ("People/ListGoneMembers", SMALL, Reads),
    ("People/SendTransient", SMALL, Writes),
    ("People/WatchInbox", SMALL, Reads),
    ("DimlsGroups/CreateDgroup", 128 * KIB, Writes),
    ("DimlsGroups/DeleteDgroup", SMALL, Writes),
    ("DimlsGroups/ListDgroups", SMALL, Reads),
    ("DimlsGroups/SubmitItem", LARGE, Writes),
    ("DimlsGroups/SubscribeItems", 64 * KIB, Reads),
];

/// For a field inside a repeated one: as many hashes as fit into a request. Its handler checks each list by itself.
const NESTED: usize = LARGE / 32;

/// The most elements of each repeated field in one whole request, and the reason that more are refused with. A message field that is sent
/// several times is merged, lists included, so counting within each would bound nothing.
pub(super) const COUNTS: &[(&str, usize, Reason)] = &[
    ("BeginGroupRequest.recipients", MAX_WELCOME_RECIPIENTS, Reason::TooLarge),
    ("SubmitRequest.recipients", MAX_WELCOME_RECIPIENTS, Reason::TooLarge),
    ("Turns.order", MAX_TURN_MEMBERS, Reason::PolicyInvalid),
    ("SubscribeRequest.known_branch_entries", KNOWN_BRANCH_ENTRIES_MAX, Reason::Malformed),
    ("ListenRequest.groups", LISTEN_GROUPS_MAX, Reason::Malformed),
    ("ListenGroup.known_branch_entries", NESTED, Reason::Malformed),
    ("ChangeListenRequest.add", LISTEN_GROUPS_MAX, Reason::Malformed),
    ("ChangeListenRequest.drop", LISTEN_GROUPS_MAX, Reason::Malformed),
    ("GetLogEndsRequest.group_ids", LOG_ENDS_MAX, Reason::TooLarge),
    ("InboxCursor.positions", 256, Reason::Malformed),
    ("ReadBranchEntriesRequest.entry_ids", BRANCH_IDS_MAX, Reason::Malformed),
    ("OfferBranchEntriesRequest.entry_ids", BRANCH_IDS_MAX, Reason::Malformed),
    ("UploadBranchEntriesRequest.entries", BRANCH_IDS_MAX, Reason::Malformed),
    ("Commit.recipients", NESTED, Reason::TooLarge),
    ("CommitFacts.removes", NESTED, Reason::TooLarge),
    ("CommitFacts.adds", NESTED, Reason::TooLarge),
    // Only the cluster makes entries with these.
    ("Side.ids", 0, Reason::Malformed),
    ("Side.owed", 0, Reason::Malformed),
    ("Side.owed_leaf_indices", 0, Reason::Malformed),
    ("Late.ids", 0, Reason::Malformed),
    ("Voided.reported_by", 0, Reason::Malformed),
    // Only gateways derive these.
    ("MembershipChange.marked", 0, Reason::Malformed),
    ("MembershipChange.removed", 0, Reason::Malformed),
    ("MembershipChange.entered", 0, Reason::Malformed),
    ("MembershipChange.left", 0, Reason::Malformed),
    ("MembershipChange.expelled", 0, Reason::Malformed),
    ("MembershipChange.lost", 0, Reason::Malformed),
    ("MembershipChange.banned", 0, Reason::Malformed),
    ("LostRemovals.removals", 0, Reason::Malformed),
    ("UploadKeyPackagesRequest.key_packages", KEY_PACKAGES_PER_UPLOAD_MAX, Reason::Malformed),
    ("ClaimKeyPackagesRequest.client_ids", 100, Reason::TooLarge),
    ("ClaimKeyPackagesRequest.cipher_suites", 32, Reason::TooLarge),
    ("ListDevicesRequest.people", 100, Reason::TooLarge),
    ("ListGoneMembersRequest.lost_invitees", NEWCOMERS_MAX, Reason::Malformed),
    ("ListGoneMembersRequest.decisions", ASKED_DECISIONS_MAX, Reason::Malformed),
    ("ListGoneMembersRequest.invitees", ASKED_INVITEES_MAX, Reason::Malformed),
    ("SubscribeItemsRequest.cursor", MAX_DGROUP_MEMBERS, Reason::Malformed),
    // What has no row of its own. A test sees to it that there is nothing of the kind.
    ("a repeated field", 64, Reason::TooLarge),
];

/// One public call.
#[derive(Debug)]
pub struct Call {
    /// As it stands in a request.
    pub path: String,
    /// The longest request message, in bytes.
    pub message_bytes: usize,
    /// It takes any number of request messages.
    pub is_streaming: bool,
    pub(super) traffic: Traffic,
    pub(super) request: MessageType,
    pub(super) counter: OnceLock<metrics::Counter>,
}

/// The fields of a message that hold other messages or are repeated. No request contains its own type, so this is a finite tree.
#[derive(Debug, Default)]
pub(super) struct MessageType(pub(super) Vec<Field>);

#[derive(Debug)]
pub(super) struct Field {
    pub(super) number: u64,
    /// Its row in [`COUNTS`], if it is repeated.
    pub(super) row: Option<usize>,
    pub(super) content: Content,
}

#[derive(Debug)]
pub(super) enum Content {
    Numbers,
    Bytes,
    Message(MessageType),
}

static BY_PATH: LazyLock<HashMap<String, Call>> = LazyLock::new(|| {
    let Ok(set) = FileDescriptorSet::decode(FILE_DESCRIPTOR_SET) else {
        unreachable!("the build has encoded the descriptors")
    };
    let mut types = HashMap::default();
    for file in &set.file {
        types.extend(file.message_type.iter().map(|of| (format!(".{}.{}", file.package(), of.name()), of)));
    }
    let services = set.file.iter().filter(|file| file.package() == PACKAGE).flat_map(|file| &file.service);
    let methods = services.flat_map(|service| service.method.iter().map(move |method| (service, method)));
    let calls = methods.map(|(service, method)| {
        let name = format!("{}/{}", service.name(), method.name());
        let row = CALLS.iter().find(|(of, ..)| *of == name);
        let (message_bytes, traffic) = row.map_or((SMALL, Writes), |(_, bytes, traffic)| (*bytes, *traffic));
        let (path, request) = (format!("/{PACKAGE}.{name}"), message_type(&types, method.input_type()));
        let (is_streaming, counter) = (method.client_streaming(), OnceLock::new());
        (path.clone(), Call { path, message_bytes, is_streaming, traffic, request, counter })
    });
    calls.collect()
});

fn message_type(types: &HashMap<String, &DescriptorProto>, name: &str) -> MessageType {
    let Some(message) = types.get(name) else { return MessageType::default() };
    let fields = message.field.iter().map(|field| {
        let name = format!("{}.{}", message.name(), field.name());
        let row = || COUNTS.iter().position(|(of, ..)| *of == name).unwrap_or(COUNTS.len() - 1);
        let content = match field.r#type() {
            Type::Message => Content::Message(message_type(types, field.type_name())),
            Type::Bytes | Type::String => Content::Bytes,
            _ => Content::Numbers,
        };
        let number = field.number().unsigned_abs().into();
        Field { number, row: (field.label() == Label::Repeated).then(row), content }
    });
    MessageType(fields.filter(|of| of.row.is_some() || matches!(of.content, Content::Message(_))).collect())
}

impl Call {
    /// The public call at this path, if there is one.
    pub fn at(path: &str) -> Option<&'static Call> {
        BY_PATH.get(path)
    }

    /// All public calls, ordered by path.
    pub fn all() -> Vec<&'static Call> {
        let mut calls: Vec<_> = BY_PATH.values().collect();
        calls.sort_by_key(|call| &call.path);
        calls
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_public_call_has_one_row() {
        let described: Vec<_> = Call::all().iter().map(|call| call.path.clone()).collect();
        let mut rows: Vec<_> = CALLS.iter().map(|(name, ..)| format!("/{PACKAGE}.{name}")).collect();
        rows.sort();
        assert_eq!(rows, described, "each call needs one row in CALLS");
    }

    #[test]
    fn every_repeated_field_of_a_request_has_a_row() {
        fn gather(message: &MessageType, path: &str, rows: &mut BTreeSet<usize>) {
            for field in &message.0 {
                let path = format!("{path}, field {}", field.number);
                assert_ne!(field.row, Some(COUNTS.len() - 1), "{path} needs a row in COUNTS");
                rows.extend(field.row);
                if let Content::Message(inner) = &field.content {
                    gather(inner, &path, rows);
                }
            }
        }
        let mut rows = BTreeSet::new();
        Call::all().iter().for_each(|call| gather(&call.request, &call.path, &mut rows));
        let unused: Vec<_> =
            (0..COUNTS.len() - 1).filter(|row| !rows.contains(row)).map(|row| COUNTS[row]).collect();
        assert_eq!(unused, [], "rows of fields that no request has");
    }

    /// `refusals` answers in the format of this one.
    #[test]
    fn only_submit_stream_takes_a_stream() {
        let streaming: Vec<_> = Call::all().into_iter().filter(|call| call.is_streaming).collect();
        assert!(matches!(streaming[..], [call] if call.path.ends_with("/SubmitStream")));
    }
}
