//! What the node needs to know about a replicated command before it looks inside: one row for each, in [`Spec::of`].
//!
//! The match has no wildcard, so a new command does not compile until it has its row here and its arm in `storage::state::apply`.

use std::slice::from_ref;

use bytes::Bytes;
use concordat_proto::ordering::v1::command::Command;

use crate::{
    feature_level::{
        CELLS, DELETIONS, KEY_PACKAGE_LIFETIMES, MEMBERSHIP, OFFLINE_CHANGES, PEOPLE, ROSTERS, VOIDS, WAKEUPS,
    },
    types::{DIRECTORY, ShardId},
};

/// The properties of a command.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Spec<'a> {
    /// Its label in metrics.
    pub(crate) name: &'static str,
    pub(crate) shard: ShardKind,
    /// The feature level that introduced it. Below that level it is refused as unknown, as older nodes refuse it.
    pub(crate) since: u32,
    pub(crate) principal: Principal<'a>,
}

/// The shards that a command may be applied in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ShardKind {
    Directory,
    Data,
    Any,
}

/// For whom a command speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Principal<'a> {
    /// The cluster itself. Gateways may not submit it.
    Node,
    /// The gateway that submits it, and no client.
    Gateway,
    /// The clients in both lists. The gateway must be allowed to speak for each of them (`gateway_clients`).
    Clients(&'a [Bytes], &'a [Bytes]),
}

impl<'a> Spec<'a> {
    pub(crate) fn of(command: &'a Command) -> Self {
        use Command as C;
        use Principal::{Clients, Gateway, Node};
        use ShardKind::{Any, Data, Directory};
        let client = |id: &'a Bytes| Clients(from_ref(id), &[]);
        let (name, shard, since, principal) = match command {
            C::Group(c) => ("group", Data, 0, client(&c.author)),
            C::AckWelcomes(c) => ("ack_welcomes", Data, 0, client(&c.client_id)),
            C::ReportCommit(c) => ("report_commit", Data, VOIDS, client(&c.client_id)),
            C::SetJoinRequests(c) => ("set_join_requests", Data, ROSTERS, client(&c.client_id)),
            C::DeleteGroup(c) => ("delete_group", Data, DELETIONS, client(&c.client_id)),
            C::AssignGroup(_) => ("assign_group", Any, 0, Gateway),
            C::ReplaceCatalogue(_) => ("replace_catalogue", Directory, CELLS, Node),
            C::UploadKeyPackages(c) => ("upload_key_packages", Directory, 0, client(&c.client_id)),
            // The owners of the KeyPackages may be clients of any gateway.
            C::ClaimKeyPackage(c) => ("claim_key_package", Directory, 0, client(&c.claimer)),
            C::ClaimKeyPackages(c) => {
                ("claim_key_packages", Directory, KEY_PACKAGE_LIFETIMES, client(&c.claimer))
            }
            C::RegisterWakeup(c) => ("register_wakeup", Directory, WAKEUPS, client(&c.client_id)),
            C::ForgetWakeup(c) => ("forget_wakeup", Directory, WAKEUPS, client(&c.client_id)),
            // `others` are woken by other gateways.
            C::TakeWakeups(c) => ("take_wakeups", Directory, WAKEUPS, Clients(&c.client_ids, &[])),
            C::NoteWakeups(c) => ("note_wakeups", Directory, WAKEUPS, Clients(&c.woken, &c.came)),
            // A report also carries entries that other gateways accepted from their own clients.
            C::ReportBranches(_) => ("report_branches", Data, 0, Gateway),
            C::AckPosition(_) => ("ack_position", Data, 0, Gateway),
            C::RegisterGateway(_) => ("register_gateway", Data, 0, Gateway),
            C::ReleaseGateway(_) => ("release_gateway", Data, 0, Gateway),
            C::CloseCollection(_) => ("close_collection", Data, 0, Node),
            C::EvictGateway(_) => ("evict_gateway", Data, 0, Node),
            C::NoteGateways(_) => ("note_gateways", Data, 0, Node),
            C::PruneGroup(_) => ("prune_group", Data, 0, Node),
            C::EraseGroup(_) => ("erase_group", Data, DELETIONS, Node),
            C::ChangeAccount(c) => ("change_account", Directory, PEOPLE, client(&c.client_id)),
            C::Depart(_) => ("depart", Directory, PEOPLE, Node),
            C::ForgetDevice(_) => ("forget_device", Any, PEOPLE, Node),
            C::ForgetDevices(_) => ("forget_devices", Any, MEMBERSHIP, Node),
            C::WriteRecord(c) => {
                let device = c.device.as_ref().map_or(&[][..], |device| from_ref(&device.client_id));
                ("write_record", Directory, MEMBERSHIP, Clients(device, &[]))
            }
            C::AnswerGroup(c) => ("answer_group", Data, MEMBERSHIP, client(&c.client_id)),
            C::ReportAccount(c) => ("report_account", Directory, OFFLINE_CHANGES, client(&c.person)),
            C::UseRules(_) => ("use_rules", Any, 0, Node),
        };
        Spec { name, shard, since, principal }
    }
}

impl ShardKind {
    pub(crate) fn includes(self, shard: ShardId) -> bool {
        match self {
            ShardKind::Directory => shard == DIRECTORY,
            ShardKind::Data => shard != DIRECTORY,
            ShardKind::Any => true,
        }
    }
}
