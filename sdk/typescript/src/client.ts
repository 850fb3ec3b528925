// A client: one device, one identity, its groups.
import { fromBinary } from "@bufbuild/protobuf"
import type { Transport } from "@connectrpc/connect"
import { IdentitySchema } from "../gen/concordat/client/v1/state_pb.js"
import { core } from "../wasm/index.js"
import { Groups } from "./core/groups.js"
import { Host } from "./core/host.js"
import type { Core, Request, Tell } from "./core/protocol.js"
import { ConcordatError, needsCore } from "./error.js"
import { type EventName, type Events, type Listener, Listeners, type Told } from "./events.js"
import type { Group, MemberSignatureKey, NewGroup, WaitingChange } from "./group.js"
import type { ClientOptions } from "./options.js"
import { clientIdOf, type Device, deviceOf, personOf } from "./people.js"
import { seal } from "./sealed-store.js"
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

/** Whether a state is one of the client on ts-mls, or is to become one. */
export async function isOfFormat1(store: Store, { engine }: ClientOptions): Promise<boolean> {
  if (engine || !core) return true
  const stored = await store.get("identity")
  return stored !== undefined && fromBinary(IdentitySchema, stored).format === 1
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

export class Client {
  readonly #backend: Backend
  readonly #listeners = new Listeners()

  private constructor(backend: Backend) {
    this.#backend = backend
    backend.tell = (event) => this.tell(event)
  }

  /** Takes up the client in `store`, or makes a new one there, and begins to work. A new one is ready to be invited when this returns. */
  static async open(given: Store, transport: Transport, options: ClientOptions, closed = new AbortController()): Promise<Client> {
    let store = given
    try {
      check(options)
      store = await seal(given, options.stateKey)
      if (await isOfFormat1(store, options)) {
        if (options.device !== undefined || options.invitations === "ask") throw needsCore("`device` or `invitations`")
        return new Client(await (await import("./legacy/client.js")).Client.open(store, transport, options, closed))
      }
    } catch (error) {
      await store.close()
      throw error
    }
    const client = await Client.onCore(options, (tell) => Host.open(store, transport, options, tell))
    closed.signal.addEventListener("abort", () => client.close().catch(() => {}))
    return client
  }

  /** @internal */
  static async onCore(options: ClientOptions, open: (tell: Tell) => Promise<Core>): Promise<Client> {
    check(options)
    return new Client(await Groups.open(clientIdOf(options), open))
  }

  /** This client's id. */
  get id(): string {
    return this.#backend.id
  }

  /** Whose device this client is. */
  get person(): string {
    return personOf(this.id)
  }

  /** Its name among that person's devices. */
  get device(): string | undefined {
    return deviceOf(this.id)
  }

  /** With `invitations: "ask"`: the groups that wait to be accepted or declined. */
  get invitations(): Group[] {
    return this.#backend instanceof Groups ? this.#backend.invitations : []
  }

  /** All groups that this client knows, also those that it has left; but no invitations. */
  get groups(): Group[] {
    return this.#backend.groups
  }

  group(id: string): Group | undefined {
    return this.#backend.group(id.toLowerCase())
  }

  /** Calls `listener` for each such event from now on. Returns what ends that. */
  on<N extends EventName>(name: N, listener: Listener<N>): () => void {
    return this.#listeners.on(name, listener)
  }

  /** The next such event. */
  once<N extends EventName>(name: N): Promise<Events[N]> {
    return new Promise((resolve) => {
      const stop = this.on(name, (event) => {
        stop()
        resolve(event)
      })
    })
  }

  /** Begins a group: by default an MLS group with this client as its only member. It gets its name, roles and members, or is not created. */
  async create(group: NewGroup = {}): Promise<Group> {
    if ((group.kind ?? "mls") !== "mls" || group.id || group.members || group.after || group.name !== undefined || group.rights !== undefined)
      this.#needCore("create() with options")
    return this.#backend.create(group)
  }

  /** Joins a group by its id, without an invitation: by an external commit. The gateway has to let this client see the group. */
  join(id: string): Promise<Group> {
    return this.#backend.join(id)
  }

  /** Takes part in every DiMLS group that names this client. Returns those that are new. */
  async joinDimls(): Promise<Group[]> {
    return this.#needCore("joinDimls()").joinAll("joinDimls")
  }

  /** Joins the groups that this person is in now, and returns those that are new. A device with a name also does that by itself. */
  async joinOwnGroups(): Promise<Group[]> {
    return this.#needCore("joinOwnGroups()").joinAll("joinOwnGroups")
  }

  /** The changes that are stored and not done yet, because the gateway could not be reached. One that fails later fires `changeFailed`. */
  async waitingChanges(): Promise<WaitingChange[]> {
    return this.#ask("waitingChanges()", { type: "waitingChanges" })
  }

  /** Takes back a waiting change, with all others of its call that are `queued`. Returns whether there were any. */
  async cancelChange({ groupId, id }: WaitingChange): Promise<boolean> {
    if (!Number.isSafeInteger(id) || id < 0) throw new ConcordatError("MALFORMED", `${id} is no id of a change: pass what waitingChanges() lists`)
    return this.#ask("cancelChange()", { type: "cancelChange", group: groupId, id })
  }

  /** This person's devices. */
  async devices(): Promise<Device[]> {
    return this.#ask("devices()", { type: "devices" })
  }

  /** Shuts one of them out for good, and takes it out of its groups. Its calls fail with `DEVICE_REVOKED`. A string is a device's name. */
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
    const client = typeof device === "string" ? await find(device) : String(device.id)
    if (!client) throw new ConcordatError("UNKNOWN_DEVICE", `${this.person} has no device named ${device}: see devices()`)
    await this.#ask("revokeDevice()", { type: "revokeDevice", client })
  }

  /** That person can no longer invite this one, and is not told. */
  async block(person: string): Promise<void> {
    await this.#ask("block()", { type: "setBlocked", person: String(person), isBlocked: true })
  }

  async unblock(person: string): Promise<void> {
    await this.#ask("unblock()", { type: "setBlocked", person: String(person), isBlocked: false })
  }

  /** Whom this person has blocked, on whichever device. */
  async blocked(): Promise<string[]> {
    return this.#ask("blocked()", { type: "blocked" })
  }

  /** Signs this device out for good: it is revoked, its groups remove it, and it forgets them. Close the client then, and delete its state. */
  async signOut(): Promise<void> {
    await this.#ask("signOut()", { type: "signOut" })
  }

  /** The ids of the groups that this person has lost, because its last device was removed before a new one joined. */
  async lostGroups(): Promise<string[]> {
    return this.#ask("lostGroups()", { type: "lostGroups" })
  }

  /** Takes a group off that list, for all devices. */
  async dismissLostGroup(id: string): Promise<void> {
    await this.#ask("dismissLostGroup()", { type: "dismissLostGroup", group: String(id) })
  }

  /** Revokes all devices of this person, and deletes what the service has of it. Its groups remove it. Close the client then, and delete its state. */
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

  /** Marks a key as verified in all groups, or takes the mark away. So does a new key under its name, with the event `keyChanged`. */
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

  /** Takes in the invitations that wait, and reads all groups to their end: what a service worker does when it is woken. */
  async sync(): Promise<void> {
    await this.#ask("sync()", { type: "syncAll" })
  }

  /** The `applicationServerKey` with which to subscribe to a push service. Empty if the gateway does not sign its wake-ups. */
  async wakeupKey(): Promise<Uint8Array<ArrayBuffer>> {
    return this.#ask("wakeupKey()", { type: "wakeupKey" })
  }

  /** Has the gateway post to a push service when something arrives while this client does not listen. Repeat it at every start. */
  async registerWakeup({ endpoint = "", keys }: PushSubscription): Promise<void> {
    const [publicKey, authSecret] = [fromBase64Url(keys?.p256dh), fromBase64Url(keys?.auth)]
    await this.#ask("registerWakeup()", { type: "registerWakeup", endpoint, publicKey, authSecret })
  }

  /** Ends that for one endpoint, or for all. */
  async forgetWakeup(endpoint = ""): Promise<void> {
    await this.#ask("forgetWakeup()", { type: "forgetWakeup", endpoint })
  }

  /** Stops, and lets go of the state. What is unfinished goes on when the client is opened again. */
  close(): Promise<void> {
    return this.#backend.close()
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
