import type { NewFile } from "./attachments.js"
import type { Attachment, GroupKind, MemberKey, QueuedChange, QueuedMessage, SearchPage, TimelineItem, TimelinePage } from "./core/types.js"
import type { ChatMessage, KeyChange } from "./events.js"
import type { Rights, Role, Roles } from "./people.js"
import type { Snapshot } from "./snapshot.js"

export type { GroupKind }

/** Whether this client is in a group. */
export type GroupStatus = "joining" | "member" | "left" | "removed" | "closed"

/** The signature key of another member. */
export interface MemberSignatureKey extends Readonly<MemberKey> {}

/** The options of `client.create`. */
export interface NewGroup {
  /** Default: `mls`. */
  readonly kind?: GroupKind
  /** In hex. Default: a random one. The id of a DiMLS group is derived from its members. */
  readonly id?: string
  /** The people to invite at once. A DiMLS group has no other members, and they join with `joinDimls`. */
  readonly members?: readonly string[]
  /** The id of a DiMLS group that this one succeeds. Its members receive a message, and find the new id in `next`. */
  readonly after?: string
  /** The name that the members share. */
  readonly name?: string
  /** Sets roles before anybody is invited: this person is the admin, and the other members have these permissions. */
  readonly rights?: Rights
  /** The region that stores the group, such as `eu`. Default: the gateway's. Not with `id`. Without a connection, the call fails and is not queued. */
  readonly region?: string
}

/** The options of `send` and `queue`. */
export interface SendOptions {
  /** Sends no push notification, and the message is never unread. */
  readonly quiet?: boolean
}

/** The options of `post`. */
export interface PostOptions {
  /** The id of the message that this one replies to. */
  readonly replyTo?: string | undefined
  /** The id of the first message of a thread. */
  readonly thread?: string | undefined
  /** All members delete the message after this time. */
  readonly expiresInMs?: number | undefined
  /** Files that were uploaded before. */
  readonly attachments?: readonly Attachment[] | undefined
  /** Files for the gateway's store. They wait in the outbox with the post, whose `upload` shows the progress. */
  readonly files?: readonly (NewFile | Blob)[] | undefined
}

/** Which part of a timeline to load. Pass at most one of `before`, `after`, `around` and `firstUnread`. The default is the newest page. */
export interface TimelineOptions {
  /** The page ends in front of the item with this id. */
  readonly before?: string | undefined
  /** The page begins behind the item with this id. */
  readonly after?: string | undefined
  /** The page has the item with this id in its middle. */
  readonly around?: string | undefined
  /** The page has the first unread message in its middle. If all are read, it is the newest page. */
  readonly firstUnread?: boolean | undefined
  /** Default: 50. At most 1000. */
  readonly limit?: number | undefined
  /** Loads only the replies in this thread. */
  readonly thread?: string | undefined
  /** `false` leaves out quiet messages. Default: `true`. */
  readonly quiet?: boolean | undefined
  /** `true` adds items for who joined, left or was removed, and for renames. They have a `change`. Default: `false`. */
  readonly changes?: boolean | undefined
}

/** A part of a timeline that stays current. At first it is one page, of `limit` items. */
export interface TimelineSnapshot extends Snapshot<TimelinePage> {
  /** Extends the snapshot by a page of older items, while it has a subscriber. */
  readonly loadOlder: () => Promise<void>
  /** Extends the snapshot by a page of newer items, while it has a subscriber and `hasNewer` is set. */
  readonly loadNewer: () => Promise<void>
}

/** The options of `search`. */
export interface SearchOptions {
  /** The number of hits. Default: 50. At most 1000. */
  readonly limit?: number | undefined
  /** The `next` of an earlier result for the same text. */
  readonly cursor?: string | undefined
}

/** The options of `page`. */
export interface Page {
  /** The `seq` of the oldest message that is already loaded. Default: the page ends with the newest message. */
  readonly before?: number | undefined
  /** Default: 50. */
  readonly limit?: number
}

/** A message in the outbox. It keeps its `id` when it is sent. */
export interface WaitingMessage extends Readonly<QueuedMessage> {}

/** A change that is stored and has not completed. */
export interface WaitingChange extends Readonly<QueuedChange> {
  /** What it changes. */
  readonly kind: "create" | "invite" | "remove" | "ban" | "role" | "rights" | "update" | "rename" | "leave" | "block" | "unblock" | "revoke"
  /** `submitted` if a gateway may have it, so that it cannot be cancelled. */
  readonly state: "queued" | "submitted"
}

/** A group that this client is in, is joining, or was in. Its lists stay the same arrays until they change. */
export interface Group {
  /** Its id, in hex. */
  readonly id: string
  /** Its kind, which never changes. */
  readonly kind: GroupKind
  /** The name of its cipher suite, which is that of this device, such as `x25519`. */
  readonly cipherSuite: string
  /** Whether this client is a member. */
  readonly status: GroupStatus
  /** The MLS epoch. In a DiMLS group, that of this client's own Send Group. */
  readonly epoch: number
  /** The number of the last entry that was applied. */
  readonly seq: number
  /** The id of the group that succeeds this one. This client joins it by itself, or with `joinDimls` if it is a DiMLS group. */
  readonly next: string | undefined
  /** The client ids of the members, sorted. In a DiMLS group, those who can read this client's next message. */
  readonly members: string[]
  /** Equal at all members that agree on the epoch (RFC 9420 section 8.7). Empty if this client is not a member. */
  readonly authenticator: Uint8Array
  /** The new signature keys that have appeared under known client ids, oldest first. */
  readonly keyChanges: KeyChange[]
  /** Whether this client's state of a DeMLS group was reached without a quorum, or the removal that `status` shows is not final. */
  readonly isProvisional: boolean
  /** The people whose devices are members, sorted. */
  readonly people: string[]
  /** The name that the members share. No server can read it. */
  readonly name: string | undefined
  /** The other person, if this is a direct conversation. */
  readonly peer: string | undefined
  /** The roles, if the group has any and this client is a member. Without roles, every member may do everything. */
  readonly roles: Roles | undefined
  /** The person who has invited this client. */
  readonly inviter: string | undefined
  /** Whether it waits for `accept` or `decline`. */
  readonly isInvitation: boolean

  /** Puts a message into the outbox, and returns its id. The timeline shows it at once, and `flush` waits until it is sent. */
  post(text: string, options?: PostOptions): Promise<string>
  /** Adds a reaction of this person to a message. */
  react(id: string, emoji: string): Promise<void>
  /** Takes a reaction of this person back. */
  unreact(id: string, emoji: string): Promise<void>
  /** Replaces the text of one of this person's messages. Its attachments stay. */
  edit(id: string, text: string): Promise<void>
  /** Deletes a message for all members. Its author and the admins can do that. */
  deleteMessage(id: string): Promise<void>
  /** A page of messages with their edits and reactions, in the order of the log. Provisional messages and the outbox come last. */
  timeline(options?: TimelineOptions): Promise<TimelinePage>
  /** The same as a snapshot that stays current. Calls with the same options return the same object. */
  watchTimeline(options?: TimelineOptions): TimelineSnapshot
  /** Like `client.search`, in this conversation only. */
  search(text: string, options?: SearchOptions): Promise<SearchPage>
  /** Puts what has failed for this item into the outbox again: the message itself, or this device's edits, deletion and reactions. */
  retry(id: string): Promise<void>
  /** Deletes what has failed for this item. A message that has failed leaves the timeline. */
  discard(id: string): Promise<void>
  /** The message with this id, unless it has expired or is not on this device. */
  item(id: string): Promise<TimelineItem | undefined>
  /** Marks the messages up to the one with this id as read, or all of them. This person's other devices follow. */
  markRead(upTo?: string): Promise<void>
  /** Mutes this conversation on all of this person's devices, for a time or for good. It then causes no push notification. */
  mute(options?: { readonly forMs?: number }): Promise<void>
  /** Ends a muting. */
  unmute(): Promise<void>
  /** When the muting ends, in milliseconds since 1970, if this conversation is muted. For good is 8640000000000000. */
  mutedUntil(): Promise<number | undefined>
  /** Waits until the outbox is empty. */
  flush(): Promise<void>

  /** Accepts an invitation, and the `joined` event follows. Sending a message from any of this person's devices accepts it too. */
  accept(): Promise<void>
  /** Declines an invitation, which takes this person out of the group. */
  decline(): Promise<void>
  /** Gives the group a name, for all members. */
  rename(name: string): Promise<void>
  /** Sets the permissions of members who are not admins. A group gets its first roles from its first member, who becomes the admin. */
  setRights(rights: Rights): Promise<void>
  /** Gives a person a role. A banned person is removed too. A group without roles first gets the permissions `everybody`. */
  setRole(person: string, role: Role): Promise<void>
  /** Adds people with all their devices, or single devices by their client ids. A new device replaces a member with the same client id. */
  invite(...clients: string[]): Promise<void>
  /** Removes people with all their devices, or single devices by their client ids. */
  remove(...clients: string[]): Promise<void>
  /** Replaces this client's keys, which heals the group if they were stolen (RFC 9420 section 16.6). */
  update(): Promise<void>
  /** Sends plain bytes or text, and returns the message's `seq`. If the call times out, the message stays in the outbox and is sent later. */
  send(data: string | Uint8Array, options?: SendOptions): Promise<number>
  /** Puts plain bytes or text into the outbox, and returns their number there at once. */
  queue(data: string | Uint8Array, options?: SendOptions): Promise<number>
  /** The messages in the outbox, oldest first. */
  waiting(): Promise<WaitingMessage[]>
  /** Takes a message out of the outbox, unless it was submitted. Returns whether it did. */
  cancel(id: number): Promise<boolean>
  /** Sends something to the members who are online now, such as a typing indicator. It is encrypted, is not stored, and may be lost. */
  sendTransient(data: string | Uint8Array): Promise<void>
  /** A page of messages as they were sent, oldest first and in the order of the log. Provisional messages come last. */
  page(page?: Page): Promise<ChatMessage[]>
  /** Asks the other members to remove this person with all devices. The last member closes the group. */
  leave(): Promise<void>
  /**
   * Deletes the group at the service, for all members, who lose what they have not received. Its creator may do that, and other members 30
   * days after it was closed. Its messages stay on this device until `forget`.
   */
  delete(): Promise<void>
  /** The messages whose `seq` is above `after`, in the order of their arrival. A DiMLS group lists only those of others. */
  messages(after?: number): Promise<ChatMessage[]>
  /** Reads everything that the service had accepted before the call. */
  sync(): Promise<void>
  /**
   * Joins again by an external commit, for a member who cannot follow the log any more. It fails with `FOREIGN_STATE` if no known member has
   * signed the state that the gateway offers, unless `trustGateway` is set.
   */
  rejoin(options?: { trustGateway?: boolean }): Promise<void>
  /** Deletes the group and its messages from this device. In an MLS or DeMLS group that works, call `leave` first. */
  forget(): Promise<void>
}
