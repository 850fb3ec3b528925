import type { ChatMessage, KeyChange } from "./events.js"
import type { Rights, Role, Roles } from "./people.js"

/**
 * `mls`: one agreed order; without a quorum it stands still. `demls`: the same, but it goes on in every part of a partitioned network, and comes
 * together again. `dimls`: no order and no quorum; its members are named when it begins.
 */
export type GroupKind = "mls" | "demls" | "dimls"

export type GroupStatus = "joining" | "member" | "left" | "removed" | "closed"

/** The signature key of another member. */
export interface MemberSignatureKey {
  readonly member: string
  readonly signatureKey: Uint8Array
  /** For people to compare. */
  readonly fingerprint: string
  /** That member is shown the same for this client, if each of them has the other's real key. */
  readonly safetyNumber: string
  /** It was verified, and no new key has appeared under its name since. */
  readonly isVerified: boolean
}

export interface NewGroup {
  /** Default: `mls`. */
  readonly kind?: GroupKind
  /** In hex. Default: a random one. A DiMLS group gets its id from its members. */
  readonly id?: string
  /** Who is invited at once. The only way into a DiMLS group: they come in with `joinDimls`. */
  readonly members?: readonly string[]
  /** The id of a DiMLS group that goes on in this one, with these members. Its members are told by a message, and by `next`. */
  readonly after?: string
  /** The name that its members share. */
  readonly name?: string
  /** Gives it roles before anybody is invited: this person is its admin, and other members have these rights. */
  readonly rights?: Rights
}

export interface SendOptions {
  /** Wakes no device: for receipts and the like. */
  readonly quiet?: boolean
}

export interface Page {
  /** The `seq` of the oldest message that is shown already. Default: the page ends with the newest one. */
  readonly before?: number | undefined
  /** Default: 50. */
  readonly limit?: number
}

/** A message of this client that is not in the log yet. */
export interface WaitingMessage {
  /** The message has the same `id` once it is. */
  readonly id: number
  readonly data: Uint8Array
  readonly text: string
  /** `submitted`: a gateway may have it, so it cannot be cancelled. */
  readonly state: "queued" | "submitted"
}

/** A change that is stored and not done yet. */
export interface WaitingChange {
  /** `undefined` if it changes the account. */
  readonly groupId: string | undefined
  /** Identifies the call within its group. A call that names several people has one change for each. */
  readonly id: number
  readonly kind: "create" | "invite" | "remove" | "ban" | "role" | "rights" | "update" | "rename" | "leave" | "block" | "unblock" | "revoke"
  /** The person or device, the group's new name, or empty. */
  readonly subject: string
  /** `submitted`: a gateway may have it, so it cannot be cancelled. */
  readonly state: "queued" | "submitted"
}

/** A group that this client is in, gets into, or was in. */
export interface Group {
  /** Its id, in hex. */
  readonly id: string
  readonly kind: GroupKind
  readonly status: GroupStatus
  /** In a DiMLS group, that of this client's own Send Group. */
  readonly epoch: number
  /** Number of the last entry of the log that was applied. */
  readonly seq: number
  /** The id of the group that follows, if this one has ended for another one. This client comes into that by itself; into a DiMLS group by `joinDimls`. */
  readonly next: string | undefined
  /** The clients in it, sorted. In a DiMLS group, who reads what this client says from now on. */
  readonly members: string[]
  /** Equal at all members that agree about everything up to this epoch (RFC 9420 section 8.7). Empty if this client is no member. */
  readonly authenticator: Uint8Array
  /** The newest signature keys that have appeared under known names, oldest first. */
  readonly keyChanges: KeyChange[]
  /** This client's state of a DeMLS group was reached without a quorum. */
  readonly isProvisional: boolean

  /** Whose devices its members are, sorted. */
  readonly people: string[]
  /** The name that its members share. No server reads it. */
  readonly name: string | undefined
  /** Nothing until `setRights` or `setRole` gives it some, so every member may do everything; and nothing if this client is no member. */
  readonly roles: Roles | undefined
  /** The person who added this client. */
  readonly inviter: string | undefined
  /** It waits for `accept` or `decline`. */
  readonly isInvitation: boolean

  /** Accepts an invitation; the event `joined` follows. So does sending a message, from any own device. What was said meanwhile is in `messages`. */
  accept(): Promise<void>
  /** Declines an invitation, which takes this person out of the group. */
  decline(): Promise<void>
  /** Gives it a name, for all members. */
  rename(name: string): Promise<void>
  /** Says what members may do who are no admins. A group gets its first roles from its first member, who becomes the admin. */
  setRights(rights: Rights): Promise<void>
  /** Gives a person a role. Who is banned is removed, too. A group without roles gets the rights `everybody` first. */
  setRole(person: string, role: Role): Promise<void>
  /** Adds people with all their devices, or single clients. Whoever is a member already stays one; with a new device under the old name, the new one takes the place of the old. */
  invite(...clients: string[]): Promise<void>
  /** Removes people with all their devices, or single clients. */
  remove(...clients: string[]): Promise<void>
  /** Renews this client's keys, which heals the group if somebody has stolen them (RFC 9420 section 16.6). */
  update(): Promise<void>
  /** Sends a message, and returns its `seq`. If the gateway cannot answer in time, the message stays and is sent later. */
  send(data: string | Uint8Array, options?: SendOptions): Promise<number>
  /** Stores a message to be sent, and returns its `id` without waiting for a gateway. */
  queue(data: string | Uint8Array, options?: SendOptions): Promise<number>
  /** This client's messages that are not in the log yet, oldest first. */
  waiting(): Promise<WaitingMessage[]>
  /** Takes back a message that is `queued`. Returns whether that was in time. */
  cancel(id: number): Promise<boolean>
  /** Sends something that reaches only the members who listen now, such as "is typing". It is encrypted, not stored, and may be lost. */
  sendTransient(data: string | Uint8Array): Promise<void>
  /** The last messages before one, oldest first, in the order of the log: it is the same at all members. Provisional ones come last. */
  page(page?: Page): Promise<ChatMessage[]>
  /** Asks the other members to remove this person, with all devices, which the first of them to notice does. The last member closes the group. */
  leave(): Promise<void>
  /**
   * Deletes the group at the service, for all members: they lose what they have not read. Its creator may; other members 30 days after it
   * was closed. Its messages stay here until `forget`.
   */
  delete(): Promise<void>
  /** Decrypted messages whose `seq` is higher than `after`. One's own are among them, except in a DiMLS group. */
  messages(after?: number): Promise<ChatMessage[]>
  /** Applies everything that was accepted before the call. */
  sync(): Promise<void>
  /**
   * Joins again by an external commit, for whoever cannot follow any more. Fails with FOREIGN_STATE if no member that this client knows has
   * signed the state that the gateway offers: if all members have changed since, `trustGateway` takes it all the same.
   */
  rejoin(options?: { trustGateway?: boolean }): Promise<void>
  /** Deletes what this client still has of a group that it is no member of any more, or of a DiMLS group, messages included. */
  forget(): Promise<void>
}
