// The events of a client. Everything is stored before its event is emitted.
import type { KeyChange as CoreKeyChange, EventKind, MessageInfo } from "./core/types.js"
import type { ConcordatError } from "./error.js"
import type { Group, WaitingChange } from "./group.js"
import { notify } from "./snapshot.js"

type Optional = "device" | "acceptedAt" | "id" | "messageId" | "isProvisional" | "isQuiet"

/** A message as it has arrived, without later edits and reactions. `group.timeline()` has messages with those applied. */
export interface ChatMessage extends Readonly<Omit<MessageInfo, Optional>>, Readonly<Partial<Pick<MessageInfo, Optional>>> {}

/** A known client id has another signature key: a new device, or somebody who can authenticate under that id. */
export interface KeyChange extends Readonly<CoreKeyChange> {}

/** The fields of an event of the core, with its group. */
type InGroup<N extends EventKind["type"], Except extends string = never> = Readonly<Omit<Extract<EventKind, { type: N }>, "type" | Except>> & {
  readonly group: Group
}

/** The events by their names. */
export interface Events {
  /** Something in this group has changed, or in any group if there is none. Load what is visible again. */
  changed: { readonly group: Group | undefined }
  /** The state of the connection has changed. */
  connection: Omit<InGroup<"connection">, "group">
  /** A post or a plain message has arrived, or one of this device was sent. */
  message: ChatMessage & { readonly group: Group }
  /** A message was edited or deleted, has expired, or has other reactions. */
  itemChanged: InGroup<"itemChanged">
  /** This client has become a member. */
  joined: InGroup<"joined">
  /** With `invitations: "ask"`: a person has invited this one. Until `group.accept()`, the group emits only `changed`, `renamed` and `left`. */
  invited: InGroup<"invited">
  /** A member has called `sendTransient`. The message is not stored. */
  transient: InGroup<"transient">
  /** A device has joined the group. */
  memberAdded: InGroup<"memberAdded">
  /** Another device is no longer in the group. */
  memberRemoved: InGroup<"memberRemoved">
  /** A member has one more device in the group. Show it to the user. */
  newDevice: InGroup<"newDevice">
  /** Another member has changed `group.roles`. */
  rolesChanged: InGroup<"rolesChanged">
  /** The group has another name. If the log rejects a name that was given without a quorum, this fires again with the former name. */
  renamed: InGroup<"renamed">
  /** One sentence for the user about something that affects who can read the group. Most notices have a typed event too. */
  notice: InGroup<"notice">
  /** The service has accepted a commit that the roles forbid. Show it to the user. */
  overstepped: InGroup<"overstepped">
  /** A member without the permission has removed a device that the service reports as revoked or erased. */
  removedAsGone: InGroup<"removedAsGone">
  /** A decision at a site that was cut off conflicts with one from elsewhere. Show `message` to the user. */
  conflict: InGroup<"conflict", "reason"> & { readonly reason: "invitedTwice" | "invitationWithdrawn" | "notCreated" }
  /** A commit has begun a new epoch. A provisional one has the `seq` 0. It fires again if the log takes it, and otherwise `wentBack` follows. */
  commit: InGroup<"commit", "added" | "removed" | "state" | "isProvisional"> & {
    readonly added: readonly string[]
    readonly removed: readonly string[]
    /** The id of the new state, in hex. In a DeMLS group several states may have the same epoch. */
    readonly state?: string
    /** Whether a gateway without a quorum has accepted it. */
    readonly isProvisional?: boolean
  }
  /** The log has placed a provisional message. */
  settled: InGroup<"settled">
  /** The timeline of a DeMLS group has changed other than at its end. Load the visible messages again. */
  reordered: InGroup<"reordered">
  /** This client's branch has lost. Its messages stay, and its changes are made again. */
  wentBack: InGroup<"wentBack">
  /** A DeMLS group continues without a quorum, or has one again. */
  quorum: InGroup<"quorum">
  /** A known client id has another signature key. Show it to the user. `group.keyChanges` keeps it. */
  keyChanged: KeyChange & { readonly group: Group }
  /** The group's policy, which no member signs, makes this client keep the keys of more past epochs. That weakens forward secrecy. */
  keysKeptLonger: InGroup<"keysKeptLonger">
  /** A commit of this client has lost its epoch to another one, and is built again. */
  superseded: InGroup<"superseded">
  /** This client is no longer a member, or the group was closed or deleted. The group's keys are deleted. */
  left: InGroup<"left", "reason"> & { readonly reason: "left" | "removed" | "closed" }
  /** The group and its messages were deleted from this device. */
  forgotten: InGroup<"forgotten">
  /** This client has resynced by an external commit, and never reads these entries. */
  missed: InGroup<"missed">
  /** A message cannot be decrypted, or its sender is not authentic. The group continues. */
  unreadable: InGroup<"unreadable", "error"> & { readonly error: ConcordatError }
  /** A queued change has permanently failed, and no call was waiting for it. This also fires after a restart. */
  changeFailed: { readonly change: WaitingChange; readonly error: ConcordatError }
  /** Something has failed in the background. The client retries what can be retried. */
  problem: { readonly group?: Group; readonly error: ConcordatError }
}

/** The name of an event. */
export type EventName = keyof Events
/** A function that receives the events with one name. */
export type Listener<N extends EventName> = (event: Events[N]) => void
/** An event with its name. */
export type Told = { [N in EventName]: readonly [N, Events[N]] }[EventName]

export class Listeners {
  readonly #all = new Map<EventName, Set<Listener<never>>>()

  on<N extends EventName>(name: N, listener: Listener<N>): () => void {
    const listeners = this.#all.get(name) ?? new Set()
    this.#all.set(name, listeners.add(listener))
    return () => listeners.delete(listener)
  }

  tell([name, event]: Told): void {
    for (const listener of this.#all.get(name) ?? []) notify(() => (listener as (event: unknown) => void)(event))
  }
}
