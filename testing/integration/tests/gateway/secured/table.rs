//! Who may call what. One row for each RPC.

use bytes::Bytes;
use service_kit::tls::RoleKind;

use super::story::{self, Story};

/// Where a service is served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Server {
    /// Nodes, to nodes.
    Peers,
    /// Nodes, to gateways.
    Ordering,
    /// Nodes, to gateways that measure their distance.
    Probe,
    FileExchange,
    /// Nodes, to operators.
    Admin,
    /// Gateways, to gateways.
    Relay,
    /// Gateways, to clients.
    Gateway,
    /// Gateways, to clients, about people.
    People,
    /// Gateways without a cluster, to clients.
    Dimls,
    /// Gateways without a cluster, to gateways.
    Mesh,
}

impl Server {
    /// Who may call.
    pub fn role(self) -> RoleKind {
        match self {
            Self::Peers => RoleKind::Node,
            Self::Ordering | Self::Probe | Self::FileExchange | Self::Relay | Self::Mesh => RoleKind::Gateway,
            Self::Admin => RoleKind::Operator,
            Self::Gateway | Self::People | Self::Dimls => RoleKind::Client,
        }
    }

    /// Whether a token will do in place of a certificate.
    pub fn takes_tokens(self) -> bool {
        matches!(self, Self::Gateway | Self::People | Self::Dimls)
    }

    fn name(self) -> &'static str {
        match self {
            Self::Peers => "concordat.raft.v1.Peers",
            Self::Ordering => "concordat.ordering.v1.Ordering",
            Self::Probe => "concordat.ordering.v1.Probe",
            Self::FileExchange => "concordat.files.v1.FileExchange",
            Self::Admin => "concordat.ordering.v1.Admin",
            Self::Relay => "concordat.relay.v1.Relay",
            Self::Gateway => "concordat.gateway.v1.Gateway",
            Self::People => "concordat.gateway.v1.People",
            Self::Dimls => "concordat.gateway.v1.DimlsGroups",
            Self::Mesh => "concordat.mesh.v1.Mesh",
        }
    }
}

/// One RPC.
#[derive(Debug)]
pub struct Row {
    /// Where it is served, and so who may call it.
    pub server: Server,
    method: &'static str,
    /// What concerns somebody else's group or name: only members, or the owner, may call with it. Absent where a caller can name nothing
    /// that is not its own, and between servers, which vouch for their clients.
    pub foreign: Option<fn(&Story) -> Bytes>,
    /// It takes a right, which in a group with the preset "admins only" no other member has.
    pub takes_a_right: bool,
}

impl Row {
    /// As it stands in a request.
    pub fn path(&self) -> String {
        format!("/{}/{}", self.server.name(), self.method)
    }
}

const fn row(server: Server, method: &'static str) -> Row {
    Row { server, method, foreign: None, takes_a_right: false }
}

const fn foreign(server: Server, method: &'static str, request: fn(&Story) -> Bytes) -> Row {
    Row { server, method, foreign: Some(request), takes_a_right: false }
}

const fn governing(method: &'static str, request: fn(&Story) -> Bytes) -> Row {
    Row { takes_a_right: true, ..foreign(Server::Gateway, method, request) }
}

/// Every RPC.
pub const ROWS: &[Row] = &[
    row(Server::Peers, "Identify"),
    row(Server::Peers, "Join"),
    row(Server::Peers, "Admit"),
    row(Server::Peers, "Replicate"),
    row(Server::Peers, "Heartbeat"),
    row(Server::Peers, "Vote"),
    row(Server::Peers, "TransferLeader"),
    row(Server::Peers, "InstallSnapshot"),
    row(Server::Peers, "ReadIndex"),
    row(Server::Peers, "Administer"),
    row(Server::Peers, "Submit"),
    row(Server::Peers, "FindListeners"),
    row(Server::Peers, "Ping"),
    row(Server::Peers, "Repeat"),
    row(Server::Ordering, "Submit"),
    row(Server::Ordering, "Subscribe"),
    row(Server::Ordering, "ReadEntries"),
    row(Server::Ordering, "GetHead"),
    row(Server::Ordering, "Locate"),
    row(Server::Ordering, "ReadInbox"),
    row(Server::Ordering, "ReadBranchEntries"),
    row(Server::Ordering, "ReadPrunedEntries"),
    row(Server::Ordering, "ReadPiece"),
    row(Server::Ordering, "StagePiece"),
    row(Server::Ordering, "GetKeyPackageStatus"),
    row(Server::Ordering, "CheckSignatureKeys"),
    row(Server::Ordering, "ListGroups"),
    row(Server::Ordering, "GetWakeups"),
    row(Server::Ordering, "FindSleepers"),
    row(Server::Ordering, "ReadAccounts"),
    row(Server::Ordering, "ListOwnGroups"),
    row(Server::Ordering, "ReadRecords"),
    row(Server::Ordering, "ReadRestrictions"),
    row(Server::Ordering, "WatchDirectory"),
    row(Server::Ordering, "SendSignal"),
    row(Server::Ordering, "WatchQuorum"),
    row(Server::Probe, "Echo"),
    row(Server::Admin, "Bootstrap"),
    row(Server::Admin, "AddLearner"),
    row(Server::Admin, "Promote"),
    row(Server::Admin, "Remove"),
    row(Server::Admin, "TransferLeader"),
    row(Server::Admin, "ListGateways"),
    row(Server::Admin, "EvictGateway"),
    row(Server::Admin, "DeleteGroup"),
    row(Server::Admin, "DescribeGroup"),
    row(Server::Admin, "ListDevices"),
    row(Server::Admin, "RevokeDevice"),
    row(Server::Admin, "ErasePerson"),
    row(Server::Admin, "Backup"),
    row(Server::Admin, "RecordBackup"),
    row(Server::Admin, "GetStatus"),
    row(Server::Admin, "Drain"),
    row(Server::Admin, "Examine"),
    row(Server::Admin, "DigestLogs"),
    row(Server::Admin, "SetLogFilter"),
    row(Server::Admin, "AddShards"),
    row(Server::Admin, "GiveUpCell"),
    row(Server::Admin, "MoveShard"),
    row(Server::Admin, "RetireCell"),
    row(Server::Relay, "Link"),
    row(Server::Relay, "Sequence"),
    row(Server::Relay, "Store"),
    row(Server::Relay, "FetchBranch"),
    row(Server::Relay, "FetchLog"),
    row(Server::Relay, "Forward"),
    row(Server::Relay, "CheckKeys"),
    row(Server::Relay, "ShareResidents"),
    row(Server::Relay, "AskStore"),
    row(Server::Relay, "ForwardFile"),
    row(Server::Relay, "FetchRestrictions"),
    row(Server::FileExchange, "Serve"),
    row(Server::FileExchange, "Forward"),
    foreign(Server::Gateway, "CreateGroup", story::create_group),
    foreign(Server::Gateway, "BeginGroup", story::begin_group),
    foreign(Server::Gateway, "Submit", story::submit),
    foreign(Server::Gateway, "SubmitStream", story::submit_stream),
    foreign(Server::Gateway, "Subscribe", story::subscribe),
    foreign(Server::Gateway, "ReadEntries", story::read_entries),
    foreign(Server::Gateway, "ReadBranchEntries", story::read_branch_entries),
    foreign(Server::Gateway, "OfferBranchEntries", story::offer_branch_entries),
    foreign(Server::Gateway, "UploadBranchEntries", story::upload_branch_entries),
    foreign(Server::Gateway, "GetHead", story::get_head),
    foreign(Server::Gateway, "GetGroupInfo", story::get_group_info),
    foreign(Server::Gateway, "GetRatchetTree", story::get_ratchet_tree),
    foreign(Server::Gateway, "ReportCommit", story::report_commit),
    governing("CloseGroup", story::close_group),
    governing("SetPolicy", story::set_policy),
    governing("SetJoinRequests", story::set_join_requests),
    foreign(Server::People, "ListGoneMembers", story::list_gone_members),
    foreign(Server::People, "SendTransient", story::send_transient),
    // The last that names the group: it is gone once its creator has called.
    governing("DeleteGroup", story::delete_group),
    foreign(Server::Gateway, "UploadKeyPackages", story::upload_key_packages),
    // Each group of these three calls is judged by itself.
    row(Server::Gateway, "GetLogEnds"),
    row(Server::Gateway, "Listen"),
    row(Server::Gateway, "ChangeListen"),
    row(Server::Gateway, "ListGroups"),
    row(Server::Gateway, "NewGroupId"),
    row(Server::Gateway, "GetTime"),
    row(Server::Gateway, "GetCipherSuites"),
    row(Server::Gateway, "ClaimKeyPackage"),
    row(Server::Gateway, "ClaimKeyPackages"),
    row(Server::Gateway, "ListKeyPackages"),
    row(Server::Gateway, "GetKeyPackageStatus"),
    row(Server::Gateway, "WatchWelcomes"),
    row(Server::Gateway, "AckWelcomes"),
    row(Server::Gateway, "RegisterWakeup"),
    row(Server::Gateway, "ListWakeups"),
    row(Server::Gateway, "ForgetWakeup"),
    foreign(Server::People, "ListGroupsOfDevice", story::list_groups_of_device),
    foreign(Server::People, "RevokeDevice", story::revoke_device),
    row(Server::People, "GetAccount"),
    row(Server::People, "ListDevices"),
    row(Server::People, "ListOwnGroups"),
    row(Server::People, "AnswerGroup"),
    row(Server::People, "ReadRecords"),
    row(Server::People, "WriteRecord"),
    row(Server::People, "RenewDevice"),
    row(Server::People, "SetBlocked"),
    row(Server::People, "DeleteAccount"),
    row(Server::People, "WatchInbox"),
    foreign(Server::Dimls, "CreateDgroup", story::create_dgroup),
    row(Server::Dimls, "ListDgroups"),
    foreign(Server::Dimls, "SubmitItem", story::submit_item),
    foreign(Server::Dimls, "SubscribeItems", story::subscribe_items),
    foreign(Server::Dimls, "DeleteDgroup", story::delete_dgroup),
    row(Server::Mesh, "Watch"),
    row(Server::Mesh, "Fetch"),
];
