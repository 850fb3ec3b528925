// What a client tells its program. Everything was stored before it is told.
import type { ConcordatError } from "./error.js"
import type { Group, WaitingChange } from "./group.js"

export interface ChatMessage {
  /** Rises from message to message. In an MLS group it is the number in the log, unless the cluster was restored from a backup. */
  readonly seq: number
  readonly epoch: number
  /** The client that signed and submitted it. */
  readonly sender: string
  /** Whose device that is. */
  readonly person: string
  /** The name of that device; nothing for a person's unnamed one. */
  readonly device?: string | undefined
  /** It is from this person, on whichever device. */
  readonly isOwn: boolean
  /**
   * When the service says that it accepted it, in milliseconds since 1970. Nothing until this client has read it in the log, which may be after
   * the event for its own messages and for provisional ones; and nothing in a DiMLS group.
   */
  readonly acceptedAt?: number | undefined
  /** Of a message of this client: the id under which it waited. */
  readonly id?: number | undefined
  /** In hex, and the same at all members. `undefined` in a DiMLS group, on ts-mls, and for some messages that an older version stored. */
  readonly messageId?: string | undefined
  readonly data: Uint8Array
  /** The data as UTF-8. */
  readonly text: string
  /** It was sent without a quorum, in a DeMLS group: its place is decided later (event `settled`). It is not lost either way. */
  readonly isProvisional?: boolean
}

/** A known name has another signature key: a new device, or somebody who can authenticate under that name. */
export interface KeyChange {
  /** May be this client's own name. */
  readonly member: string
  readonly signatureKey: Uint8Array
  /** The entry by which this client learned of it. */
  readonly seq: number
}

export interface Events {
  /** A message is in the log: somebody's, or one of this client's own. */
  message: ChatMessage & { readonly group: Group }
  /** This client is a member now. */
  joined: { readonly group: Group }
  /** With `invitations: "ask"`: this person has invited. Until `group.accept()`, only `renamed` and `left` are told of it: its name follows soon. */
  invited: { readonly group: Group; readonly inviter: string }
  /** What a member has sent with `sendTransient`. It is not stored. */
  transient: Pick<ChatMessage, "sender" | "person" | "device" | "isOwn" | "data" | "text"> & { readonly group: Group }
  /** A person who was in the group has one more device in it. To be shown to the user. */
  newDevice: { readonly group: Group; readonly member: string; readonly person: string; readonly device: string | undefined }
  /** `group.roles` has them. */
  rolesChanged: { readonly group: Group }
  /**
   * The client `by` has given the group this name. If the log rejects a name that `by` gave without a quorum, this fires again with the former
   * name, which is empty if there was none.
   */
  renamed: { readonly group: Group; readonly by: string; readonly name: string }
  /** A commit that the roles forbid got into the log: the service has not enforced them. To be shown to the user. */
  overstepped: { readonly group: Group; readonly by: string; readonly reason: string }
  /** The client `by` has removed a member without the right to, because the service says that it was revoked or erased. */
  removedAsGone: { readonly group: Group; readonly by: string; readonly member: string }
  /** Something that was done at a site that was cut off has met a decision from elsewhere. `message` is to be shown to the user. */
  conflict: {
    readonly group: Group
    readonly reason: "invitedTwice" | "invitationWithdrawn" | "notCreated"
    /** The invited device, or empty. */
    readonly member: string
    readonly message: string
  }
  /** A commit began a new epoch. */
  commit: {
    readonly group: Group
    readonly seq: number
    readonly epoch: number
    /** Who submitted it, as the gateway authenticated it. */
    readonly by: string
    readonly added: readonly string[]
    readonly removed: readonly string[]
    /** Names the new state, in hex: in a DeMLS group several may have one epoch. */
    readonly state?: string
    /** Accepted without a quorum, so its `seq` is 0. It is told again if the log takes it; otherwise `wentBack` follows. */
    readonly isProvisional?: boolean
  }
  /** The log has decided about a provisional message. */
  settled: { readonly group: Group; readonly seq: number }
  /** The history of a DeMLS group has changed other than at its end. Load the visible messages again with `group.page()`. */
  reordered: { readonly group: Group }
  /** The branch that this client stood on has lost. Its messages stay, and its changes are made again. */
  wentBack: { readonly group: Group; readonly from: string; readonly to: string | undefined }
  /** A DeMLS group goes on without a quorum, or has one again. */
  quorum: { readonly group: Group; readonly isThere: boolean }
  /** To be shown to the user. `group.keyChanges` has it later, too. */
  keyChanged: KeyChange & { readonly group: Group }
  /** The group's policy, which no member signs, makes this client keep the keys of more past epochs. That weakens forward secrecy. */
  keysKeptLonger: { readonly group: Group; readonly pastEpochs: number }
  /** A commit of this client lost its epoch to another one. It is being built again. */
  superseded: { readonly group: Group; readonly seq: number; readonly by: string }
  /** This client is no longer a member, or the group was closed or deleted. The keys of the group are deleted. */
  left: { readonly group: Group; readonly reason: "left" | "removed" | "closed"; readonly by: string }
  /** These entries were given up by the servers, or cannot be read: the client has come back by an external commit and never sees them. */
  missed: { readonly group: Group; readonly first: number; readonly last: number }
  /** A message in the log could not be decrypted, or its leaf names another client than the one that submitted it. The group goes on. */
  unreadable: { readonly group: Group; readonly seq: number; readonly author: string; readonly error: ConcordatError }
  /** A stored change will never be done. It fires only if no call is waiting to fail with the reason, also after a restart. */
  changeFailed: { readonly change: WaitingChange; readonly error: ConcordatError }
  /** Something that the client goes on trying, or that a person should know of. */
  problem: { readonly group?: Group; readonly error: ConcordatError }
}

export type EventName = keyof Events
export type Listener<N extends EventName> = (event: Events[N]) => void
/** An event with its name, for whoever makes several at once. */
export type Told = { [N in EventName]: readonly [N, Events[N]] }[EventName]

export class Listeners {
  readonly #all = new Map<EventName, Set<Listener<never>>>()

  on<N extends EventName>(name: N, listener: Listener<N>): () => void {
    const listeners = this.#all.get(name) ?? new Set()
    this.#all.set(name, listeners.add(listener))
    return () => listeners.delete(listener)
  }

  tell([name, event]: Told): void {
    for (const listener of this.#all.get(name) ?? []) {
      try {
        ;(listener as (event: unknown) => void)(event)
      } catch (error) {
        // A fault of the program: shown as one, and not taken for one of the client.
        queueMicrotask(() => {
          throw error
        })
      }
    }
  }
}
