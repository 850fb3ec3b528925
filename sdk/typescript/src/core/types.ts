// Generated from the Rust types by `make references`. Do not edit.

export type Action = { "type": "join", trustGateway: boolean, } | { "type": "invite", clients: Array<string>, } | { "type": "remove", clients: Array<string>, } | { "type": "update" } | { "type": "send", data: Uint8Array, } | { "type": "messages", after: number, } | { "type": "keys" } | { "type": "sync" } | { "type": "leave" } | { "type": "delete" } | { "type": "forget" } | { "type": "accept" } | { "type": "decline" } | { "type": "rename", name: string, } | { "type": "setRights", rights: Array<string>, } | { "type": "setRole", person: string, role: string, } | { "type": "page", before: number | undefined, limit: number, } | { "type": "sendQuietly", data: Uint8Array, } | { "type": "sendTransient", data: Uint8Array, } | { "type": "queue", data: Uint8Array, isQuiet: boolean, } | { "type": "waiting" } | { "type": "cancel", id: number, } | { "type": "flush" } | { "type": "post", text: string, replyTo: string | undefined, thread: string | undefined, expiresInMs: number | undefined, attachments: Array<Attachment>, files: Array<PostedFile>, } | { "type": "react", id: string, emoji: string, } | { "type": "unreact", id: string, emoji: string, } | { "type": "edit", id: string, text: string, } | { "type": "deleteMessage", id: string, } | { "type": "timeline", anchor: Anchor, limit: number, thread: string | undefined, withQuiet: boolean, withChanges: boolean, } | { "type": "diff", since: string, limit: number, thread: string | undefined, withQuiet: boolean, withChanges: boolean, } | { "type": "retry", id: string, } | { "type": "discard", id: string, } | { "type": "item", id: string, } | { "type": "markRead", upTo: string | undefined, } | { "type": "mute", forMs: number | undefined, } | { "type": "unmute" } | { "type": "mutedUntil" };

export type Anchor = { "type": "newest" } | { "type": "before", id: string, } | { "type": "after", id: string, } | { "type": "around", id: string, } | { "type": "firstUnread" };

/**
 * A reference to an encrypted file. The sender has chosen all of its fields.
 */
export type Attachment = {
/**
 * A suggested file name. Never use it as a path.
 */
filename: string,
/**
 * The media type, such as `image/png`.
 */
contentType: string,
/**
 * The size of the file in bytes, or 0 if it is unknown.
 */
size: number,
/**
 * Where the sender has uploaded the ciphertext. The library never fetches this address.
 */
url: string,
/**
 * The SHA-256 of the ciphertext, which is its name in a store. Empty if the sender has given none.
 */
hash: string,
/**
 * The AES-128-GCM key. Empty if the sender has used another algorithm, or none.
 */
key: Uint8Array,
/**
 * The nonce.
 */
nonce: Uint8Array,
/**
 * The additional authenticated data.
 */
aad: Uint8Array, };

/**
 * Why a call of the host has failed.
 */
export type CallFailure = { error: ErrorInfo,
/**
 * The gRPC status code.
 */
code: number,
/**
 * Whether the reason is the gateway's own, and not derived from the code.
 */
isFromGateway: boolean, };

/**
 * The state of the connection to the gateway.
 */
export type ConnectionState = "connecting" | "online" | "cutOff" | "offline" | "signedOut";

/**
 * An entry in the list of conversations.
 */
export type Conversation = {
/**
 * The group that takes new messages.
 */
groupId: string,
/**
 * All of its groups. A direct conversation has several if both people have begun one at the same time.
 */
groupIds: Array<string>,
/**
 * The kind of the group.
 */
kind: GroupKind,
/**
 * Whether this client is a member.
 */
status: GroupStatus,
/**
 * The name that the members share.
 */
name: string | undefined,
/**
 * The other person, if this is a direct conversation.
 */
peer: string | undefined,
/**
 * Whether it is an invitation that has to be accepted or declined. Its messages are then not listed here.
 */
isInvitation: boolean,
/**
 * The number of unread messages, up to 1000.
 */
unread: number,
/**
 * The newest message that is not quiet, without its reactions.
 */
lastMessage: TimelineItem | undefined,
/**
 * The time of that message, or else when this device first stored the group.
 */
time: number, };

/**
 * How far a message has come.
 */
export type Delivery = "sending" | "provisional" | "sent";

/**
 * A device of this client's person.
 */
export type Device = {
/**
 * Its client id, such as `ann;device=phone`.
 */
id: string,
/**
 * Its name, such as `phone`, unless it is the person's unnamed device.
 */
name: string | undefined,
/**
 * Whether it is this client.
 */
isThis: boolean,
/**
 * When it was last active, in milliseconds since 1970, or 0 if that is unknown.
 */
seenAt: number, };

/**
 * A file that is ready to be uploaded.
 */
export type EncryptedFile = {
/**
 * The reference for a post. Set its `url` after the upload.
 */
attachment: Attachment,
/**
 * The bytes to upload.
 */
ciphertext: Uint8Array, };

/**
 * The fields of a `ConcordatError`.
 */
export type ErrorInfo = { reason: string, message: string, facts: Readonly<Record<string, string>>, isTemporary: boolean, retryAfterMs: number, };

/**
 * Why a call has failed. In text it is written like `NOT_A_MEMBER`.
 */
export type ErrorReason = "UNAVAILABLE" | "UNAUTHENTICATED" | "DEVICE_REVOKED" | "PERMISSION_DENIED" | "NOT_A_MEMBER" | "MEMBER" | "LEAVING" | "STUCK" | "FOREIGN_STATE" | "CONTENTION" | "OUTBOX_FULL" | "CANNOT_REMOVE_SELF" | "UNKNOWN_DEVICE" | "UNKNOWN_MESSAGE" | "KEY_PACKAGES_EXHAUSTED" | "GROUP_NOT_FOUND" | "GROUP_EXISTS" | "GROUP_CLOSED" | "WRONG_KIND" | "TOO_LARGE" | "MALFORMED" | "QUOTA" | "OVERLOADED" | "NO_QUORUM" | "MAY_NOT_FORK" | "OUTCOME_UNKNOWN" | "PUSH_SERVICE_NOT_ALLOWED" | "ATTACHMENT_UNAVAILABLE" | "ATTACHMENT_INVALID" | "ARCHIVE_INVALID" | "STATE_IN_USE" | "STATE_UNKNOWN" | "STATE_DAMAGED" | "STATE_UNWRITABLE" | "STATE_KEY_MISSING" | "STATE_KEY_WRONG" | "CANCELED" | "UNSUPPORTED" | "INTERNAL" | "MESSAGE_REFUSED" | "CHANGE_FAILED" | "UNREADABLE" | "WELCOME_UNUSABLE" | "LOG_REJECTED" | "NOT_FOLLOWED" | "LAGGED" | "KEY_PACKAGE_QUOTA" | "POLICY_INVALID" | "UNKNOWN_COMMAND" | "STORAGE" | "GROUP_INFO_BEHIND" | "INVALID_COMMIT" | "WRONG_MESSAGE_TYPE" | "WRONG_SHARD" | "NOT_REGISTERED" | "NOT_LISTENING" | "NOT_YOUR_TURN" | "RECONCILING" | "EPOCH_AHEAD" | "EPOCH_TOO_OLD" | "WRONG_STATE" | "WENT_BACK" | "BRANCH_GAP" | "BELOW_PROMISE" | "DEAD_BRANCH" | "NOT_A_LEAF" | "NOT_VOIDABLE" | "PRUNED" | "CURSOR_AHEAD" | "CURSOR_MISMATCH";

/**
 * What has happened. Everything is stored before its event is emitted.
 */
export type EventKind = { "type": "changed",
/**
 * Whether the members, name, roles or status may have changed, and not only the timeline.
 */
hasNewState: boolean, } | { "type": "connection",
/**
 * The new state.
 */
state: ConnectionState, } | { "type": "message",
/**
 * The message.
 */
message: MessageInfo,
/**
 * The number of its entry, if the log has it on the main chain.
 */
entry: number | undefined, } | { "type": "itemChanged",
/**
 * The id of the message.
 */
id: string, } | { "type": "transient",
/**
 * The client id of the device that has sent it.
 */
sender: string,
/**
 * The author.
 */
person: string,
/**
 * The name of that device, if it has one.
 */
device: string | undefined,
/**
 * Whether this client's person is the author.
 */
isOwn: boolean,
/**
 * The bytes.
 */
data: Uint8Array,
/**
 * The bytes as UTF-8.
 */
text: string, } | { "type": "settled",
/**
 * The number of the message on this device.
 */
seq: number, } | { "type": "reordered" } | { "type": "joined" } | { "type": "invited",
/**
 * The person who has invited, or empty if that is not known.
 */
inviter: string, } | { "type": "left",
/**
 * `left`, `removed`, `closed` or `refused`.
 */
reason: GroupStatus,
/**
 * The client id of the member who has removed this client or closed the group, or empty.
 */
by: string, } | { "type": "forgotten" } | { "type": "memberAdded",
/**
 * The client id of the device.
 */
member: string, } | { "type": "memberRemoved",
/**
 * The client id of the device.
 */
member: string, } | { "type": "newDevice",
/**
 * The client id of the device.
 */
member: string,
/**
 * Its owner.
 */
person: string,
/**
 * Its name, if it has one.
 */
device: string | undefined, } | { "type": "renamed",
/**
 * The client id of the member who did it.
 */
by: string,
/**
 * The name. Empty if the log has rejected the group's only name.
 */
name: string, } | { "type": "rolesChanged" } | { "type": "notice",
/**
 * One sentence for the user.
 */
message: string, } | { "type": "keyChanged",
/**
 * The client id of the device.
 */
member: string,
/**
 * The new key.
 */
signatureKey: Uint8Array,
/**
 * The number of the entry in the log.
 */
seq: number, } | { "type": "keysKeptLonger",
/**
 * How many.
 */
pastEpochs: number, } | { "type": "overstepped",
/**
 * The client id of the member who did it.
 */
by: string,
/**
 * The rule that it breaks.
 */
reason: string, } | { "type": "removedAsGone",
/**
 * The client id of the member who did it.
 */
by: string,
/**
 * The client id of the device.
 */
member: string, } | { "type": "conflict",
/**
 * `invitedTwice`, `invitationWithdrawn` or `notCreated`.
 */
reason: string,
/**
 * The invited device, or empty.
 */
member: string,
/**
 * One sentence for the user.
 */
message: string, } | { "type": "commit",
/**
 * The number of its entry, or 0 if it has none.
 */
seq: number,
/**
 * The new epoch.
 */
epoch: number,
/**
 * The client id of the member who did it.
 */
by: string,
/**
 * The devices that have joined.
 */
added: Array<string>,
/**
 * The devices that have left.
 */
removed: Array<string>,
/**
 * The id of the new state, in hex. Empty in a DiMLS group.
 */
state: string,
/**
 * Whether a gateway without a quorum has accepted it.
 */
isProvisional: boolean, } | { "type": "superseded",
/**
 * The number of the entry in the log.
 */
seq: number,
/**
 * The client id of the member who did it.
 */
by: string, } | { "type": "wentBack",
/**
 * The id of the state that it has left.
 */
from: string,
/**
 * The id of the state that it is in now, unless it waits to be added again.
 */
to: string | undefined, } | { "type": "quorum",
/**
 * Whether it has one.
 */
isThere: boolean, } | { "type": "missed",
/**
 * The number of the first.
 */
first: number,
/**
 * The number of the last.
 */
last: number, } | { "type": "unreadable",
/**
 * The number of the entry in the log.
 */
seq: number,
/**
 * The client id of the device that has submitted it.
 */
author: string,
/**
 * The cause.
 */
error: Failure, } | { "type": "changeFailed",
/**
 * The change.
 */
change: QueuedChange,
/**
 * The cause.
 */
error: Failure, } | { "type": "problem",
/**
 * The cause.
 */
error: Failure, } | { "type": "lagged",
/**
 * How many.
 */
events: number, };

/**
 * An error that no call was waiting for, or the reason why a message was not sent.
 */
export type Failure = {
/**
 * What a program can branch on.
 */
reason: ErrorReason,
/**
 * The cause and the remedy, for a person.
 */
message: string, };

/**
 * A message with its conversation.
 */
export type FoundItem = {
/**
 * The group of the conversation that takes new messages.
 */
groupId: string,
/**
 * The message, without its reactions.
 */
item: TimelineItem, };

/**
 * The kind of a group. It never changes.
 */
export type GroupKind = "mls" | "demls" | "dimls";

/**
 * Who may do what in a group.
 */
export type GroupRoles = {
/**
 * The people who have all permissions.
 */
admins: Array<string>,
/**
 * The people who cannot be added.
 */
banned: Array<string>,
/**
 * The permissions of the other members.
 */
memberRights: Array<"add" | "remove" | "policy" | "close" | "roles">, };

/**
 * A group as this client has it.
 */
export type GroupState = {
/**
 * Its id, in hex.
 */
id: string,
/**
 * Its kind.
 */
kind: GroupKind,
/**
 * The name of its cipher suite, which is that of this device.
 */
cipherSuite: string,
/**
 * Whether this client is a member.
 */
status: GroupStatus,
/**
 * The MLS epoch. In a DiMLS group, that of this client's own Send Group.
 */
epoch: number,
/**
 * The number of the last entry that was applied.
 */
seq: number,
/**
 * The id of the group that succeeds this one.
 */
next: string | undefined,
/**
 * The client ids of the members, sorted. In a DiMLS group, those who can read this client's next message.
 */
members: Array<string>,
/**
 * Equal at all members that agree on the epoch (RFC 9420 section 8.7). Empty in a DiMLS group.
 */
authenticator: Uint8Array,
/**
 * The new signature keys that have appeared under known client ids, oldest first.
 */
keyChanges: Array<KeyChange>,
/**
 * The name that the members share.
 */
name: string | undefined,
/**
 * The roles, if the group has any and this client is a member.
 */
roles: GroupRoles | undefined,
/**
 * The client id of the member who has invited this client.
 */
inviter: string | undefined,
/**
 * The other person, if this is a direct conversation.
 */
peer: string | undefined,
/**
 * Whether the user has never accepted the invitation.
 */
isUnaccepted: boolean,
/**
 * Whether the invitation still waits for an answer.
 */
isInvitation: boolean,
/**
 * Whether this state was reached without a quorum, or the log has yet to carry out the removal that `status` shows.
 */
isProvisional: boolean,
/**
 * How many items wait in the outbox.
 */
outbox: number, };

/**
 * Whether this client is in a group.
 */
export type GroupStatus = "joining" | "member" | "left" | "removed" | "closed" | "refused";

/**
 * Work whose duration depends on the size of the history. It runs in short steps, and continues after a restart.
 */
export type HistoryTask = "migration" | "forget" | "import" | "trim" | "expiry";

export type Input = { "type": "open", number: number, settings: Settings, } | { "type": "request", number: number, request: Request, } | { "type": "answer", call: number, message: Uint8Array, } | { "type": "end", call: number, failure: CallFailure | undefined, };

/**
 * An item that may be new, changed, moved or gone.
 */
export type ItemDiff = {
/**
 * Its id.
 */
id: string,
/**
 * Absent if the timeline has no such item.
 */
item: TimelineItem | undefined,
/**
 * The id of the item in front of it.
 */
previous: string | undefined, };

/**
 * A new signature key under a known client id.
 */
export type KeyChange = {
/**
 * The client id, which may be this client's own.
 */
member: string,
/**
 * The new key.
 */
signatureKey: Uint8Array,
/**
 * The entry from which this client has learnt of it.
 */
seq: number, };

/**
 * The signature key of another member.
 */
export type MemberKey = {
/**
 * The member's client id.
 */
member: string,
/**
 * The key, for the app's own authentication service.
 */
signatureKey: Uint8Array,
/**
 * A short form of the key, for people to compare.
 */
fingerprint: string,
/**
 * The other member sees the same number if both have each other's real key.
 */
safetyNumber: string,
/**
 * Whether the key was verified, and no new key has appeared under its name since.
 */
isVerified: boolean, };

/**
 * A message in the order of arrival, without its reactions. An edited one has its current content.
 */
export type MessageInfo = {
/**
 * Its number on this device. It rises from message to message, with gaps.
 */
seq: number,
/**
 * The MLS epoch in which it was sent.
 */
epoch: number,
/**
 * The client id of the device that has sent it.
 */
sender: string,
/**
 * The author.
 */
person: string,
/**
 * The name of the sending device, if it has one.
 */
device: string | undefined,
/**
 * Whether this client's person is the author.
 */
isOwn: boolean,
/**
 * For a message of this device: the number that it had in the outbox.
 */
id: number | undefined,
/**
 * Its id in the timeline. Some messages that an older version has stored have none.
 */
messageId: string | undefined,
/**
 * When the service accepted it, once this client has read that in the log. A DiMLS group has no log.
 */
acceptedAt: number | undefined,
/**
 * The bytes as they were sent. For a post, they are MIMI content.
 */
data: Uint8Array,
/**
 * The text of a post, or the bytes of a plain message as UTF-8.
 */
text: string,
/**
 * Whether a gateway without a quorum has accepted it.
 */
isProvisional: boolean,
/**
 * Whether it was sent without a push notification.
 */
isQuiet: boolean, };

export type Output = { "type": "call", call: number, path: string, message: Uint8Array, timeoutMs: number | undefined,
/**
 * The value of the header `concordat-device`.
 */
device: string | undefined, } | { "type": "cancel", call: number, } | { "type": "consumed", call: number, messages: number, } | { "type": "reply", number: number, value: unknown, } | { "type": "failed", number: number, failure: ErrorInfo, } | { "type": "view", view: GroupState, } | { "type": "event", group: string | undefined, event: EventKind, } | { "type": "progress", progress: TaskProgress, };

/**
 * What a timeline needs to lay out a picture before it is downloaded. The sender has chosen all of its fields.
 */
export type Picture = {
/**
 * In pixels, from 1 to 65535.
 */
width: number,
/**
 * In pixels, from 1 to 65535.
 */
height: number,
/**
 * A small image of up to 4000 bytes, or empty.
 */
preview: Uint8Array,
/**
 * `image/jpeg`, `image/png`, `image/webp` or `image/gif`. Empty without a preview.
 */
previewType: string, };

export type PostedFile = { data: Uint8Array, filename: string, contentType: string, picture: Picture | undefined, };

/**
 * A change that is stored and has not completed.
 */
export type QueuedChange = {
/**
 * Its group, unless it changes the account.
 */
groupId: string | undefined,
/**
 * Identifies the call within its group. A call that names several people has one change for each.
 */
id: number,
/**
 * `create`, `invite`, `remove`, `ban`, `role`, `rights`, `update`, `rename`, `leave`, `block`, `unblock` or `revoke`.
 */
kind: string,
/**
 * The person or device, the group's new name, or empty.
 */
subject: string,
/**
 * `queued`, or `submitted` if a gateway may have it and it cannot be cancelled.
 */
state: string, };

/**
 * A message in the outbox.
 */
export type QueuedMessage = {
/**
 * Its number in the outbox, which `cancel` takes.
 */
id: number,
/**
 * The bytes that will be sent.
 */
data: Uint8Array,
/**
 * The text of a post, or the bytes of a plain message as UTF-8.
 */
text: string,
/**
 * `submitted` if a gateway may have it, so that it cannot be cancelled.
 */
state: "queued" | "submitted", };

/**
 * The beginning of the message that a reply refers to.
 */
export type Quote = {
/**
 * The author of that message.
 */
person: string,
/**
 * Up to 200 characters of its current text.
 */
text: string, };

/**
 * The people who have reacted to a message with the same text.
 */
export type Reaction = {
/**
 * The text, usually one emoji.
 */
emoji: string,
/**
 * The people, in the order of their reactions.
 */
people: Array<string>,
/**
 * Whether this client's person is among them.
 */
isOwn: boolean, };

export type Request = { "type": "start" } | { "type": "stop" } | { "type": "groups" } | { "type": "create", kind: GroupKind, id: string | undefined, members: Array<string>, name: string | undefined, rights: Array<string> | undefined, region: string | undefined, } | { "type": "createSuccessor", after: string, members: Array<string>, } | { "type": "direct", person: string, kind: GroupKind, } | { "type": "connection" } | { "type": "conversations", groups: Array<string> | undefined, } | { "type": "search", group: string | undefined, text: string, limit: number, cursor: string | undefined, } | { "type": "takeNotifications" } | { "type": "encryptAttachment", data: Uint8Array, filename: string, contentType: string, } | { "type": "decryptAttachment", attachment: Attachment, ciphertext: Uint8Array, } | { "type": "queuedFile", attachment: Attachment, } | { "type": "deviceHeader" } | { "type": "storeAddress", store: string, attachment: Attachment, } | { "type": "exportHistory", key: Uint8Array, groups: Array<string> | undefined, } | { "type": "importHistory", archive: Uint8Array, key: Uint8Array, } | { "type": "joinDimls" } | { "type": "syncAll" } | { "type": "networkChanged" } | { "type": "sendWhatIsLeft" } | { "type": "wakeupKey" } | { "type": "registerWakeup", endpoint: string, publicKey: Uint8Array, authSecret: Uint8Array, } | { "type": "forgetWakeup", endpoint: string, } | { "type": "setVerified", member: string, signatureKey: Uint8Array, isVerified: boolean, } | { "type": "devices" } | { "type": "revokeDevice", client: string, } | { "type": "joinOwnGroups" } | { "type": "deleteAccount" } | { "type": "signOut" } | { "type": "lostGroups" } | { "type": "dismissLostGroup", group: string, } | { "type": "setBlocked", person: string, isBlocked: boolean, } | { "type": "blocked" } | { "type": "waitingChanges" } | { "type": "cancelChange", group: string | undefined, id: number, } | { "type": "inGroup", group: string, action: Action, };

/**
 * A part of the results of a search.
 */
export type SearchPage = {
/**
 * The messages, newest first.
 */
hits: Array<FoundItem>,
/**
 * The cursor for older hits, if there may be any.
 */
next: string | undefined,
/**
 * False while stored messages are still being indexed, so that some are not found yet.
 */
isComplete: boolean, };

export type Settings = { id: Uint8Array, cipherSuite: string | undefined, patienceMs: number, keyPackages: number, keyLifetimeMs: number | undefined, keptMessages: number,
/**
 * Invitations wait to be accepted.
 */
asks: boolean, accountKey: Uint8Array | undefined, };

export type Step = {
/**
 * What this step has overwritten in the state must not stay readable.
 */
erases: boolean, outputs: Array<Output>,
/**
 * When to step again, if nothing comes before.
 */
timerMs: number | undefined, };

/**
 * How far a task has come. The last report of a task has `done` equal to `total`.
 */
export type TaskProgress = {
/**
 * The task.
 */
task: HistoryTask,
/**
 * The work that is done and stored, in the unit of `total`.
 */
done: number,
/**
 * An estimate of all work. It grows if more is added.
 */
total: number, };

/**
 * A change of a group's members or name.
 */
export type TimelineChange = {
/**
 * What has changed.
 */
kind: TimelineChangeKind,
/**
 * The person, or the new name.
 */
subject: string, };

/**
 * What has changed in a group.
 */
export type TimelineChangeKind = "joined" | "left" | "removed" | "renamed";

/**
 * The result of `Group::diff`.
 */
export type TimelineDiff = {
/**
 * For the next call.
 */
version: string,
/**
 * Absent if the caller has to load its items again.
 */
changes: Array<ItemDiff> | undefined, };

/**
 * A message in a timeline, with its edits, deletion and reactions applied.
 */
export type TimelineItem = {
/**
 * The id, which is the same at all members and does not change with edits.
 */
id: string,
/**
 * The client id of the device that has sent it.
 */
sender: string,
/**
 * The author.
 */
person: string,
/**
 * Whether this client's person is the author.
 */
isOwn: boolean,
/**
 * When the service accepted it. Until that is known, and in a DiMLS group, when this device stored it.
 */
time: number,
/**
 * How far it has come.
 */
delivery: Delivery,
/**
 * The text, which is empty if the message is deleted. Show it as text, never as HTML.
 */
text: string,
/**
 * The media type of `data`. Empty for a plain message.
 */
contentType: string,
/**
 * The bytes of a plain message, or of the first inline part.
 */
data: Uint8Array,
/**
 * The attached files.
 */
attachments: Array<Attachment>,
/**
 * The id of the message that this one replies to.
 */
replyTo: string | undefined,
/**
 * The beginning of that message, unless it is deleted or not on this device.
 */
quote: Quote | undefined,
/**
 * The thread that it belongs to: the id of the thread's first message.
 */
thread: string | undefined,
/**
 * The number of replies in the thread that begins with this message, up to 10 000.
 */
threadReplies: number,
/**
 * The reactions, in the order of their first use.
 */
reactions: Array<Reaction>,
/**
 * Whether its author has edited it.
 */
isEdited: boolean,
/**
 * Whether its author or an admin has deleted it.
 */
isDeleted: boolean,
/**
 * Whether it was sent without a push notification. It is then never unread.
 */
isQuiet: boolean,
/**
 * Whether this person has yet to read it.
 */
isUnread: boolean,
/**
 * When it expires and leaves the timeline.
 */
expiresAt: number | undefined,
/**
 * Why this message, or this device's edit, deletion or reaction of it, was not sent. It stays so until `retry` or `discard`.
 */
failure: Failure | undefined,
/**
 * Set if the item is no message. `sender` and `person` are then who has made the change, or empty if that is not known.
 */
change: TimelineChange | undefined,
/**
 * For each of `attachments`, in the same order: its size in pixels and its preview, if the sender has given them.
 */
pictures: Array<Picture | undefined>,
/**
 * Set while a post with queued files is in the outbox.
 */
upload: UploadProgress | undefined, };

/**
 * A part of a timeline.
 */
export type TimelinePage = {
/**
 * The messages, oldest first.
 */
items: Array<TimelineItem>,
/**
 * Whether there are older messages. Pass the id of the first item as `before` to load them.
 */
hasOlder: boolean,
/**
 * Whether there are newer messages. Pass the id of the last item as `after` to load them.
 */
hasNewer: boolean,
/**
 * Whether a limit has deleted older messages from this device. Only the oldest page says so.
 */
isTrimmed: boolean, };

/**
 * How far the files of a post are uploaded.
 */
export type UploadProgress = {
/**
 * The bytes that were sent.
 */
done: number,
/**
 * The bytes of all its files.
 */
total: number, };
