// A client: one device, one identity, its groups.
import { fromBinary } from "@bufbuild/protobuf"
import type { Transport } from "@connectrpc/connect"
import { IdentitySchema } from "../gen/concordat/client/v1/state_pb.js"
import { hasCore } from "../wasm/index.js"
import { optionalText, text } from "./arguments.js"
import { AttachmentStore, encrypt, type FileOptions, ownStore } from "./attachments.js"
import { toBytes } from "./bytes.js"
import { Groups } from "./core/groups.js"
import { Host } from "./core/host.js"
import type { Core, Tell } from "./core/protocol.js"
import { searchRequest } from "./core/queries.js"
import type { Attachment, ConnectionState, Conversation, EncryptedFile, FoundItem, Request, SearchPage } from "./core/types.js"
import { ConcordatError, needsCore } from "./error.js"
import { type EventName, type Events, type Listener, Listeners, type Told } from "./events.js"
import { isOfTsMls } from "./formats.js"
import type { Token } from "./gateway.js"
import type { Group, MemberSignatureKey, NewGroup, SearchOptions, WaitingChange } from "./group.js"
import type { ClientOptions } from "./options.js"
import { type OwnedState, Ownership } from "./ownership.js"
import { clientIdOf, type Device, deviceOf, personOf } from "./people.js"
import type { Snapshot } from "./snapshot.js"
import type { Store } from "./store.js"

/** What `PushSubscription.toJSON()` of a browser returns. */
export interface PushSubscription {
  readonly endpoint?: string
  readonly keys?: Readonly<Record<string, string>>
}

/** What the core and the client on ts-mls both offer. */
interface Backend {
  readonly id: string
  readonly groups: Group[]
  group(id: string): Group | undefined
  create(group: NewGroup): Promise<Group>
  join(id: string): Promise<Group>
  close(): Promise<void>
  tell: (event: Told) => void
}

/** What a client needs of `connect` to pause. */
interface Platform {
  /** Opens the store again. Without it, the store stays open during a pause. */
  readonly reopen?: () => Promise<Store>
  readonly disconnect?: () => void
}

/** A store that its user cannot close. */
const borrowed = (store: Store): Store => ({
  get: (key) => store.get(key),
  list: (prefix) => store.list(prefix),
  write: (changes) => store.write(changes),
  ...(store.writeIf && { writeIf: store.writeIf.bind(store) }),
  ...(store.lost && { lost: store.lost }),
  close: async () => {},
})

/** Whether a state is one of the client on ts-mls, or is to become one. */
export async function isOfFormat1(store: Store, { engine }: ClientOptions): Promise<boolean> {
  if (engine || !hasCore) return true
  const stored = await store.get("identity")
  return stored !== undefined && isOfTsMls(fromBinary(IdentitySchema, stored).format)
}

/** Before anything is stored. */
function check(options: ClientOptions): void {
  clientIdOf(options)
  if (![undefined, "accept", "ask"].includes(options.invitations)) throw new ConcordatError("MALFORMED", '`invitations` is "accept" or "ask"')
  if (options.accountKey !== undefined && !(options.accountKey instanceof Uint8Array && options.accountKey.length === 32))
    throw new ConcordatError("MALFORMED", "`accountKey` is a Uint8Array of 32 bytes")
}

function fromBase64Url(text = ""): Uint8Array<ArrayBuffer> {
  try {
    return Uint8Array.from(atob(text.replaceAll("-", "+").replaceAll("_", "/")), (char) => char.charCodeAt(0))
  } catch (cause) {
    throw new ConcordatError("MALFORMED", "a key of the subscription is not base64url: pass what its toJSON() returns", {}, false, 0, { cause })
  }
}

/** One device of a person, with its groups. `connect` returns one. */
export class Client {
  readonly #backend: Backend
  readonly #listeners = new Listeners()
  #disconnect: (() => void) | undefined
  /** The store that the app has given, which stays open during a pause. */
  #kept: Store | undefined
  #transport: Transport | undefined
  #closing: Promise<void> | undefined

  private constructor(backend: Backend) {
    this.#backend = backend
    backend.tell = (event) => this.tell(event)
  }

  /** Like `connect`, with a store and a transport of your own. */
  static async open(given: Store, transport: Transport, options: ClientOptions, closed = new AbortController()): Promise<Client> {
    return Client.openOn({}, given, transport, options, closed)
  }

  /** @internal */
  static async openOn(
    { reopen, disconnect }: Platform,
    given: Store,
    transport: Transport,
    options: ClientOptions,
    closed: AbortController,
  ): Promise<Client> {
    const ownership = new Ownership(options)
    let first: OwnedState | undefined
    const nextState = async () => {
      const state = first ?? (await ownership.acquire(reopen ? await reopen() : borrowed(given)))
      first = undefined
      return state
    }
    let client: Client
    try {
      check(options)
      const wantsCore = options.device !== undefined || options.invitations === "ask" || options.cipherSuite !== undefined
      // Taking the ownership writes to the store.
      if (wantsCore && (options.engine || !hasCore)) throw needsCore("`device`, `invitations` or `cipherSuite`")
      first = await ownership.acquire(reopen ? given : borrowed(given))
      if (await isOfFormat1(first, options)) {
        if (wantsCore) throw needsCore("`device`, `invitations` or `cipherSuite`")
        client = new Client(await (await import("./legacy/client.js")).Client.open(first, transport, options, closed))
      } else {
        client = await Client.onCore(options, async (tell) => Host.open(await nextState(), transport, options, tell), transport)
        closed.signal.addEventListener("abort", () => client.close().catch(() => {}))
      }
    } catch (error) {
      disconnect?.()
      await given.close()
      throw error
    }
    ownership.noteCreated()
    client.#kept = reopen ? undefined : given
    client.#disconnect = disconnect
    return client
  }

  /** @internal */
  static async onCore(options: ClientOptions, open: (tell: Tell) => Promise<Core>, transport?: Transport): Promise<Client> {
    check(options)
    const client = new Client(await Groups.open(clientIdOf(options), open, options.onProgress))
    client.#transport = transport
    return client
  }

  /** This client's id. */
  get id(): string {
    return this.#backend.id
  }

  /** The person whose device this client is. */
  get person(): string {
    return personOf(this.id)
  }

  /** The name of this device, if it has one. */
  get device(): string | undefined {
    return deviceOf(this.id)
  }

  /** The state of the connection. The `connection` event reports its changes. */
  get connection(): ConnectionState {
    return this.#needCore("connection").connection
  }

  /** With `invitations: "ask"`: the groups that wait to be accepted or declined. */
  get invitations(): Group[] {
    return this.#backend instanceof Groups ? this.#backend.invitations : []
  }

  /** All groups that this client knows, including those that it has left, but no invitations. It is the same array until the list changes. */
  get groups(): Group[] {
    return this.#backend.groups
  }

  /** The group or invitation with this id. */
  group(id: string): Group | undefined {
    return this.#backend.group(id.toLowerCase())
  }

  /** Calls `listener` for every event with this name. Returns a function that unsubscribes. */
  on<N extends EventName>(name: N, listener: Listener<N>): () => void {
    return this.#listeners.on(name, listener)
  }

  /**
   * Calls `listener` when a group or the connection has changed. Returns a function that unsubscribes. With it, React's
   * `useSyncExternalStore` can read `connection`, `groups`, `invitations` and the fields of a group.
   */
  readonly subscribe = (listener: () => void): (() => void) => {
    const stops = [this.on("changed", () => listener()), this.on("connection", () => listener())]
    return () => {
      for (const stop of stops) stop()
    }
  }

  /** Waits for the next event with this name. */
  once<N extends EventName>(name: N): Promise<Events[N]> {
    return new Promise((resolve) => {
      const stop = this.on(name, (event) => {
        stop()
        resolve(event)
      })
    })
  }

  /** Creates a group with its name, roles and members, or leaves nothing behind. The default is an MLS group with this client alone. */
  async create(group: NewGroup = {}): Promise<Group> {
    if ((group.kind ?? "mls") !== "mls" || group.id || group.members || group.after || group.name !== undefined || group.rights !== undefined)
      this.#needCore("create() with options")
    return this.#backend.create(group)
  }

  /** The direct conversation with a person. It is created if there is none, and an invitation to it is accepted. `kind` applies to a new one. */
  async direct(person: string, { kind = "mls" }: { readonly kind?: "mls" | "demls" } = {}): Promise<Group> {
    return this.#needCore("direct()").one({ type: "direct", person: text(person, "a name"), kind })
  }

  /** All conversations with their last messages and unread counts, the most recent first. Invitations are among them. */
  async conversations(): Promise<Conversation[]> {
    return this.#ask("conversations()", { type: "conversations", groups: undefined })
  }

  /** The same list as a snapshot that stays current. Every call returns the same object. */
  watchConversations(): Snapshot<readonly Conversation[]> {
    return this.#needCore("watchConversations()").conversations.snapshot
  }

  /** The messages of all conversations that contain every word of `text`, or a word that begins with it, newest first. Case and accents are ignored. */
  async search(text: string, options: SearchOptions = {}): Promise<SearchPage> {
    return this.#ask("search()", searchRequest(undefined, text, options))
  }

  /** The gateway's store, with this client's credentials. Or the store at `url`, which takes `PUT` and `GET` of `url/HASH`. `token` is sent as a bearer token. */
  attachmentStore(url?: string, { token }: { readonly token?: Token } = {}): AttachmentStore {
    const own = url === undefined ? undefined : ownStore(text(url, "the address of a store"), token)
    return new AttachmentStore((request) => this.#ask("attachmentStore()", request), own, this.#transport)
  }

  /** Encrypts a file under a new key, for an app that uploads it by itself. */
  encryptAttachment(file: Uint8Array | Blob, options: FileOptions = {}): Promise<EncryptedFile> {
    return encrypt((request) => this.#ask("encryptAttachment()", request), file, options)
  }

  /** Verifies and decrypts a file that an app has downloaded by itself. */
  async decryptAttachment(attachment: Attachment, ciphertext: Uint8Array): Promise<Uint8Array<ArrayBuffer>> {
    return this.#ask("decryptAttachment()", { type: "decryptAttachment", attachment, ciphertext: toBytes(ciphertext) })
  }

  /** Exports the timelines of these groups, or of all, for another device of this person. `key` is 32 random bytes. */
  async exportHistory(key: Uint8Array, groups?: readonly Group[]): Promise<Uint8Array<ArrayBuffer>> {
    return this.#ask("exportHistory()", { type: "exportHistory", key: toBytes(key), groups: groups?.map(({ id }) => id) })
  }

  /** Adds the messages of an archive to the timelines. Returns how many were new. */
  async importHistory(archive: Uint8Array, key: Uint8Array): Promise<number> {
    return this.#ask("importHistory()", { type: "importHistory", archive: toBytes(archive), key: toBytes(key) })
  }

  /** Joins a group by its id, with an external commit and no invitation. The group has to allow that. */
  join(id: string): Promise<Group> {
    return this.#backend.join(id)
  }

  /** Joins every DiMLS group that names this client. Returns the new ones. */
  async joinDimls(): Promise<Group[]> {
    return this.#needCore("joinDimls()").joinAll("joinDimls")
  }

  /** Joins the groups that this person is in, and returns the new ones. A device with a name does this by itself. */
  async joinOwnGroups(): Promise<Group[]> {
    return this.#needCore("joinOwnGroups()").joinAll("joinOwnGroups")
  }

  /** The changes that are stored and have not completed, because the gateway was unreachable. One that fails later emits `changeFailed`. */
  async waitingChanges(): Promise<WaitingChange[]> {
    return this.#ask("waitingChanges()", { type: "waitingChanges" })
  }

  /** Cancels a waiting change, with all others of its call that are `queued`. Returns whether there were any. */
  async cancelChange({ groupId, id }: WaitingChange): Promise<boolean> {
    if (!Number.isSafeInteger(id) || id < 0) throw new ConcordatError("MALFORMED", `${id} is no id of a change: pass what waitingChanges() lists`)
    return this.#ask("cancelChange()", { type: "cancelChange", group: groupId, id })
  }

  /** This person's devices. */
  async devices(): Promise<Device[]> {
    return this.#ask("devices()", { type: "devices" })
  }

  /** Revokes another device of this person for good, and removes it from its groups. Its calls fail with `DEVICE_REVOKED`. A string is a device's name. */
  async revokeDevice(device: Device | string): Promise<void> {
    const find = async (name: string) => {
      try {
        return (await this.devices()).find((device) => device.name === name)?.id
      } catch (error) {
        // The name cannot be checked now, and the revocation is stored all the same.
        if (error instanceof ConcordatError && error.isTemporary) return clientIdOf({ id: this.person, device: name })
        throw error
      }
    }
    const client = typeof device === "string" ? await find(device) : optionalText(device?.id, "the id of a device")
    if (!client) throw new ConcordatError("UNKNOWN_DEVICE", `${this.person} has no device named ${device}: see devices()`)
    await this.#ask("revokeDevice()", { type: "revokeDevice", client })
  }

  /** Keeps a person from inviting this one. They are not notified. */
  async block(person: string): Promise<void> {
    await this.#ask("block()", { type: "setBlocked", person: text(person, "a name"), isBlocked: true })
  }

  /** Lifts a block. */
  async unblock(person: string): Promise<void> {
    await this.#ask("unblock()", { type: "setBlocked", person: text(person, "a name"), isBlocked: false })
  }

  /** The people whom this person has blocked, on any device. */
  async blocked(): Promise<string[]> {
    return this.#ask("blocked()", { type: "blocked" })
  }

  /** Revokes this device and deletes its groups. Close the client afterwards, and delete its state. */
  async signOut(): Promise<void> {
    await this.#ask("signOut()", { type: "signOut" })
  }

  /** The ids of the groups that removed this person's last device before a new one had joined. */
  async lostGroups(): Promise<string[]> {
    return this.#ask("lostGroups()", { type: "lostGroups" })
  }

  /** Takes a group off that list, for all devices. */
  async dismissLostGroup(id: string): Promise<void> {
    await this.#ask("dismissLostGroup()", { type: "dismissLostGroup", group: String(id) })
  }

  /** Revokes all devices of this person, and deletes their data at the service. Close the client afterwards, and delete its state. */
  async deleteAccount(): Promise<void> {
    await this.#ask("deleteAccount()", { type: "deleteAccount" })
  }

  /** The keys of the other members of an MLS or DeMLS group. */
  async keys({ id }: Group): Promise<MemberSignatureKey[]> {
    return this.#ask("keys()", { type: "inGroup", group: id, action: { type: "keys" } })
  }

  /** Whether every device that a person has in a group is verified. */
  async isVerified(group: Group, person: string): Promise<boolean> {
    const keys = (await this.keys(group)).filter(({ member }) => personOf(member) === person)
    return keys.length > 0 && keys.every((key) => key.isVerified)
  }

  /** Marks a key as verified in all groups, or removes the mark. A new key under the same client id removes it too, and emits `keyChanged`. */
  async setVerified({ member, signatureKey }: MemberSignatureKey, isVerified = true): Promise<void> {
    await this.#ask("setVerified()", { type: "setVerified", member, signatureKey, isVerified })
  }

  /** Asks an app's own authentication service about each key that is not verified, and marks those that it vouches for. Returns the others. */
  async verifyWith(group: Group, vouchesFor: (key: MemberSignatureKey) => boolean | Promise<boolean>): Promise<MemberSignatureKey[]> {
    const unverified = []
    for (const key of await this.keys(group)) {
      if (key.isVerified) continue
      if (await vouchesFor(key)) await this.setVerified(key)
      else unverified.push(key)
    }
    return unverified
  }

  /**
   * Processes the waiting invitations and reads all groups to their end. A service worker calls it for a push notification. A group that is broken or
   * waits emits `problem`, and does not fail the call.
   */
  async sync(): Promise<void> {
    await this.#ask("sync()", { type: "syncAll" })
  }

  /** The unread messages that no earlier call has returned, oldest first and at most the newest 100. Call it after `sync`, and show a notification for each. */
  async takeNotifications(): Promise<FoundItem[]> {
    return this.#ask("takeNotifications()", { type: "takeNotifications" })
  }

  /** The `applicationServerKey` with which to subscribe to a push service. Empty if the gateway does not sign its push notifications. */
  async wakeupKey(): Promise<Uint8Array<ArrayBuffer>> {
    return this.#ask("wakeupKey()", { type: "wakeupKey" })
  }

  /** Asks for a push notification when something arrives while this client is not connected. Call it at every start. */
  async registerWakeup({ endpoint = "", keys }: PushSubscription): Promise<void> {
    const [publicKey, authSecret] = [fromBase64Url(keys?.p256dh), fromBase64Url(keys?.auth)]
    await this.#ask("registerWakeup()", { type: "registerWakeup", endpoint, publicKey, authSecret })
  }

  /** Ends the push notifications to one endpoint, or to all. */
  async forgetWakeup(endpoint = ""): Promise<void> {
    await this.#ask("forgetWakeup()", { type: "forgetWakeup", endpoint })
  }

  /**
   * Closes the connection and releases the state, after trying for two seconds to send the outbox. Groups, listeners and snapshots stay
   * valid, and calls fail with `STATE_UNWRITABLE` until `resume`. A `Store` that the app has passed stays open.
   */
  async pause(): Promise<void> {
    await this.#needCore("pause()").pause(this.#disconnect)
  }

  /** Ends a pause. It does not wait for the gateway. If it fails, the client stays paused. */
  async resume(): Promise<void> {
    await this.#needCore("resume()").resume()
  }

  /** Whether the client is paused. */
  get isPaused(): boolean {
    return this.#backend instanceof Groups && this.#backend.isPaused
  }

  /** Drops the connection and makes a new one at once. Call it when the system reports another network. It does nothing during a pause. */
  async networkChanged(): Promise<void> {
    if (this.isPaused) return
    const asked = this.#ask("networkChanged()", { type: "networkChanged" })
    this.#disconnect?.()
    await asked
  }

  /** Stops the client and releases its state. Queued messages and changes are sent after the next `connect`. */
  close(): Promise<void> {
    this.#closing ??= this.#backend
      .close()
      .finally(this.#disconnect)
      .finally(() => this.#kept?.close())
    return this.#closing
  }

  /** @internal */
  tell(event: Told): void {
    this.#listeners.tell(event)
  }

  #ask<T>(what: string, request: Request): Promise<T> {
    return this.#needCore(what).request(request)
  }

  #needCore(what: string): Groups {
    if (this.#backend instanceof Groups) return this.#backend
    throw needsCore(what)
  }
}
