// The reasons of errors. sdk/apps includes this file, and docs/reference/errors.md is generated from it: the first line of each comment is
// the cause, and the second the remedy.

/// Why a call has failed. In text it is written like `NOT_A_MEMBER`.
#[cfg_attr(uniffi, uniffi::remote(Enum))]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum ErrorReason {
    /// The gateway cannot be reached.
    /// Check the gateway's address and the network. Queued messages and changes are sent later.
    Unavailable,
    /// The token or certificate is missing, invalid or expired.
    /// Give the client a new token.
    Unauthenticated,
    /// This device was revoked, or its account was deleted.
    /// Delete the state, and sign in as a new device.
    DeviceRevoked,
    /// The group's roles or the service do not allow this.
    /// Ask a member who has the permission.
    PermissionDenied,
    /// This client is not a member of the group.
    /// Ask a member for an invitation.
    NotAMember,
    /// This client is still a member of the group, or has already accepted the invitation.
    /// Leave the group first.
    Member,
    /// This client has asked to leave the group.
    /// Wait until another member has removed it.
    Leaving,
    /// This client cannot process the group's log any further.
    /// A running client resyncs by itself. Otherwise call `rejoin`.
    Stuck,
    /// No known member has signed the state that the gateway offers, so it may be forged.
    /// If all members have changed, call `rejoin` and trust the gateway, or ask for a new invitation.
    ForeignState,
    /// Other members kept committing first.
    /// Retry later.
    Contention,
    /// Too many messages of this group wait to be sent.
    /// Wait until the gateway is reachable.
    OutboxFull,
    /// A member cannot remove or ban themselves.
    /// Call `leave`.
    CannotRemoveSelf,
    /// This person has no device with that name.
    /// Pass a name that `devices` lists.
    UnknownDevice,
    /// The timeline has no message with that id, or the message was deleted.
    /// Pass the id of an item in this group's timeline.
    UnknownMessage,
    /// The invited person has no device that can be added, or has blocked this person.
    /// Check the name, and retry after that person has connected.
    KeyPackagesExhausted,
    /// The service has no group with this id.
    /// Check the id and the gateway's address.
    GroupNotFound,
    /// The group id is taken.
    /// Choose another id, or let the library choose.
    GroupExists,
    /// The group was closed or deleted.
    /// Continue in its successor, or create a new group.
    GroupClosed,
    /// This kind of group does not support the call.
    /// Use a group of the kind that the message names.
    WrongKind,
    /// A message, attachment, archive or list exceeds its limit.
    /// Send less. The message names the limit.
    TooLarge,
    /// An argument is invalid, or a response cannot be decoded.
    /// Correct what the message names.
    Malformed,
    /// The client or the group has exceeded a quota.
    /// Retry after the retry delay. If there is none, the message names the quota: delete groups, or wait until older files expire.
    Quota,
    /// A server has reached one of its limits.
    /// Retry after the retry delay.
    Overloaded,
    /// The gateway reaches no quorum of the cluster.
    /// Wait. A DeMLS group would continue without one.
    NoQuorum,
    /// The gateway has no quorum, and did not serve this DeMLS group before it lost it.
    /// Wait, or use a gateway that has served the group.
    MayNotFork,
    /// The call may or may not have taken effect.
    /// Check the group before you repeat the call.
    OutcomeUnknown,
    /// The operator has not allowed this push service.
    /// Ask the operator to allow it, or use another one.
    PushServiceNotAllowed,
    /// The attachment store cannot be reached, rejects the request, or does not have the file.
    /// Check the store's address and token, and retry if the error is temporary.
    AttachmentUnavailable,
    /// The file does not match its hash or authentication tag, or uses an unsupported algorithm.
    /// Ask the sender to send it again.
    AttachmentInvalid,
    /// The archive is damaged, or belongs to another key, another person or a newer version.
    /// Pass the key that it was exported with, or export it again.
    ArchiveInvalid,
    /// Another process or tab uses the state.
    /// Close the other client, or give each client its own state.
    StateInUse,
    /// The state belongs to another client, another program or a newer version, or it is plain although encryption is required.
    /// Choose another state, or upgrade the library.
    StateUnknown,
    /// The state cannot be opened or read.
    /// Check the path and the disk. Restore the state, or sign in as a new device.
    StateDamaged,
    /// The state cannot be written: the disk is full, or the client is paused.
    /// Free some disk space, and the client continues by itself. Resume a paused one.
    StateUnwritable,
    /// The state is encrypted, and no key was given.
    /// Pass the state key.
    StateKeyMissing,
    /// The state is encrypted with another key.
    /// Pass the key that it was encrypted with.
    StateKeyWrong,
    /// The client was closed.
    /// Connect again. Queued messages and changes are sent then.
    Canceled,
    /// This platform, or the TypeScript client on ts-mls, lacks the feature.
    /// On ts-mls, connect with a new state and without `engine`. In a browser, serve the page over https.
    Unsupported,
    /// The library has met an unexpected condition.
    /// Connect again, and report the message as a bug.
    Internal,
    /// The service has permanently rejected a queued message.
    /// Show the error, and let the user send the message again.
    MessageRefused,
    /// A queued change, such as an invitation, has permanently failed.
    /// Show the error.
    ChangeFailed,
    /// A message cannot be decrypted, or its sender is not authentic.
    /// Show a placeholder. The group continues.
    Unreadable,
    /// An invitation cannot be used.
    /// Ask the inviter to invite this person again.
    WelcomeUnusable,
    /// The gateway shows a log that contradicts the one seen before.
    /// A running client resyncs if the cluster was restored. Otherwise notify the operator.
    LogRejected,
    /// A DiMLS group is not being received.
    /// Correct what the message names. The client retries by itself.
    NotFollowed,
    /// The app has read events too slowly, and some were dropped.
    /// Load the conversations and timelines again. No message is lost.
    Lagged,
    /// The client tries to publish more KeyPackages than the service allows.
    /// Lower the option for the number of KeyPackages.
    KeyPackageQuota,
    /// A value of the group's policy is out of range.
    /// Correct the policy.
    PolicyInvalid,
    /// Some servers are too old for this call.
    /// Ask the operator to finish the upgrade.
    UnknownCommand,
    /// A server has lost its data.
    /// Use another gateway, and notify the operator.
    Storage,
    /// The group's last commit published no GroupInfo to join from.
    /// Ask a member to update their keys, or to invite this client.
    GroupInfoBehind,
    /// The gateway found that no member could process the commit.
    /// Retry, and report the message as a bug if the error persists.
    InvalidCommit,
    /// The group does not accept this type of MLS message.
    /// Turn off private handshakes.
    WrongMessageType,
    /// The gateway sent the request to the wrong shard.
    /// Retry, and notify the operator if the error persists.
    WrongShard,
    /// The gateway is not registered for the DeMLS group.
    /// Retry, and notify the operator if the error persists.
    NotRegistered,
    /// The gateway has lost this client's stream.
    /// Retry. The client opens a new stream by itself.
    NotListening,
    /// It is another member's turn to commit.
    /// Retry after the retry delay.
    NotYourTurn,
    /// The branches of a DeMLS group are being merged.
    /// Retry after the retry delay.
    Reconciling,
    /// The gateway lags behind this client's state.
    /// Retry. If the error persists, call `rejoin`.
    EpochAhead,
    /// The group has left the epoch of the message.
    /// Call `sync`, and retry.
    EpochTooOld,
    /// This client's state is not the one that the log has.
    /// Call `sync`, and retry.
    WrongState,
    /// A commit was voided.
    /// Call `sync`, and retry.
    WentBack,
    /// The gateway lacks part of this client's branch.
    /// Call `sync`, and retry.
    BranchGap,
    /// No branch can start from this client's state any more.
    /// Call `sync`, and retry.
    BelowPromise,
    /// This client's branch has lost.
    /// Call `sync`, and retry.
    DeadBranch,
    /// Another commit already follows this state on the branch.
    /// Call `sync`, and retry.
    NotALeaf,
    /// A commit that this client cannot process stays in the log.
    /// Call `rejoin`.
    NotVoidable,
    /// Retention has deleted entries that this client has not read.
    /// Call `rejoin`. A running client does so by itself.
    Pruned,
    /// The log is shorter than this client has seen: the gateway lags, or the cluster was restored.
    /// Retry. If the error persists, call `rejoin`.
    CursorAhead,
    /// The log is not the one that this client has seen: the cluster was restored.
    /// Call `rejoin`. A running client does so by itself.
    CursorMismatch,
}
