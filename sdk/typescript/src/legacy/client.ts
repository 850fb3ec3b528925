// The client of states of format 1, and of programs that bring an MLS engine. It knows groups of the kind MLS only.

import { create, fromBinary, toBinary } from "@bufbuild/protobuf"
import type { Transport } from "@connectrpc/connect"
import { GroupSchema, type Identity, IdentitySchema } from "../../gen/concordat/client/v1/state_pb.js"
import { GroupKind, type PendingWelcome } from "../../gen/concordat/log/v1/log_pb.js"
import { optionalText } from "../arguments.js"
import { fromHex, hex, isEqual, nameOf, toBytes } from "../bytes.js"
import type { MlsEngine } from "../engine.js"
import { ConcordatError, STATE_UNWRITABLE, toConcordatError } from "../error.js"
import type { Told } from "../events.js"
import { FORMATS, isOfTsMls } from "../formats.js"
import { Backoff, sleep } from "../gateway.js"
import type { ClientOptions } from "../options.js"
import type { OwnedState } from "../ownership.js"
import { tsMls } from "../ts-mls.js"
import { pastEpochsOf } from "./apply.js"
import { PAST_EPOCHS } from "./chain.js"
import { Directory } from "./directory.js"
import { Gateway } from "./gateway.js"
import { Group } from "./group.js"
import { checkWelcome } from "./welcome.js"

const FORMAT = FORMATS.tsMls
/** Reasons that whoever has sent a Welcome can keep up for ever. Other Welcomes do not wait for them to pass. */
const IN_SENDERS_HANDS = ["GROUP_INFO_BEHIND", "CONTENTION", "EPOCH_AHEAD"]
const DAY_MS = 24 * 3600_000

export class Client {
  /** @internal */ readonly store: OwnedState
  /** @internal */ readonly engine: MlsEngine
  /** @internal */ readonly gateway: Gateway
  /** @internal */ readonly directory: Directory
  /** @internal */ readonly keptMessages: number
  readonly #closed: AbortController
  /** @internal */ tell: (event: Told) => void = () => {}
  readonly #groups = new Map<string, Group>()
  readonly #running = new Set<Promise<void>>()
  readonly #followed = new Set<Group>()
  readonly #lifetimeMs: number
  #identity: Identity
  /** The number of requests to publish KeyPackages that no finished upload covers yet. */
  #publications = 0

  private constructor(
    store: OwnedState,
    identity: Identity,
    engine: MlsEngine,
    transport: Transport,
    options: ClientOptions,
    closed: AbortController,
  ) {
    this.store = store
    this.engine = engine
    this.#identity = identity
    this.keptMessages = Math.max(1, options.keptMessages ?? 10_000)
    this.#closed = closed
    this.#lifetimeMs = options.keyLifetimeMs ?? 84 * DAY_MS
    const renewsToken = typeof options.token === "function"
    this.gateway = new Gateway(transport, options.patienceMs ?? 30_000, renewsToken, this.#closed.signal, store)
    store.lost.addEventListener("abort", () => {
      this.#report(store.lost.reason)
      closed.abort()
    })
    this.directory = new Directory(this, options.keyPackages ?? 20, this.#lifetimeMs)
  }

  /** Takes up the client in `store`, or makes a new one there, and begins to work. A new one is ready to be invited when this returns. */
  static async open(store: OwnedState, transport: Transport, options: ClientOptions, closed: AbortController): Promise<Client> {
    const engine = options.engine ?? tsMls()
    const clientId = toBytes(options.id)
    const stored = await store.get("identity")
    const identity = stored ? fromBinary(IdentitySchema, stored) : create(IdentitySchema, { format: FORMAT, clientId, engine: engine.name })
    const refuse = (why: string) => new ConcordatError("STATE_UNKNOWN", `this state ${why}`)
    if (!isOfTsMls(identity.format)) throw refuse(`has format ${identity.format}, and this version reads ${FORMAT}: use a newer one`)
    if (identity.engine !== engine.name) throw refuse(`was written by the engine "${identity.engine}", not "${engine.name}"`)
    if (!isEqual(identity.clientId, clientId)) throw refuse(`is that of ${nameOf(identity.clientId)}, not of ${options.id}`)
    if (!stored) {
      identity.keys = await engine.newIdentity(clientId)
      await store.write(new Map([["identity", toBinary(IdentitySchema, identity)]]))
    } else if (identity.format !== FORMAT) {
      identity.format = FORMAT
      // A full store has to stay readable. The next start tries again.
      await store.write(new Map([["identity", toBinary(IdentitySchema, identity)]])).catch(() => {})
    }
    const client = new Client(store, identity, engine, transport, options, closed)
    for (const [key, value] of await store.list("group/")) {
      const id = key.slice("group/".length)
      client.#groups.set(id, new Group(client, id, fromBinary(GroupSchema, value)))
    }
    for (const group of client.groups) await group.trim().catch((cause) => client.#report(cause))
    if (client.publishedUntilMs === 0) await client.directory.publish()
    client.#begin()
    return client
  }

  /** This client's id. */
  get id(): string {
    return nameOf(this.self)
  }

  /** All groups that this client knows, also those that it has left. */
  get groups(): Group[] {
    return [...this.#groups.values()]
  }

  group(id: string): Group | undefined {
    return this.#groups.get(id.toLowerCase())
  }

  /** Begins a group with this client as its only member. */
  async create({ region }: { readonly region?: string } = {}): Promise<Group> {
    const groupId = await this.gateway.newGroupId(optionalText(region, "`region`"))
    const mls = await this.engine.create(this.identity, groupId, this.directory.newUntilMs, PAST_EPOCHS)
    return this.#enter(this.#known(hex(groupId)), (group) => group.begin(mls))
  }

  /** Joins a group by its id, without an invitation: by an external commit. The gateway has to let this client see the group. */
  async join(id: string): Promise<Group> {
    return this.#enter(this.#known(hex(fromHex(id))), (group) => group.rejoin())
  }

  async #enter(group: Group, work: (group: Group) => Promise<void>): Promise<Group> {
    try {
      await work(group)
      return group
    } finally {
      // If the gateway did not answer in time, that goes on in the background.
      if (group.isFollowed) this.#follow(group)
      else if (group.seq === 0) this.forget(group)
    }
  }

  /** Stops, and lets go of the state. What is unfinished goes on when the client is opened again. */
  async close(): Promise<void> {
    this.#closed.abort()
    await Promise.all(this.#running)
    // What fails here is trimmed at the next start.
    await Promise.allSettled(this.groups.map((group) => group.trim()))
    await this.store.close()
  }

  // --- What its parts use -----------------------------------------------------------------------------------------------------------

  /** @internal */
  get self(): Uint8Array {
    return this.#identity.clientId
  }

  /** @internal */
  get identity(): Uint8Array {
    return this.#identity.keys
  }

  /** @internal */
  get publishedUntilMs(): number {
    return Number(this.#identity.publishedUntilMs)
  }

  /** @internal */
  async published(untilMs: number): Promise<void> {
    this.#identity = { ...this.#identity, publishedUntilMs: BigInt(untilMs) }
    await this.write(new Map([["identity", toBinary(IdentitySchema, this.#identity)]]))
  }

  /** @internal A write that fails, as on a full disk, has changed nothing and is worth repeating. */
  async write(changes: ReadonlyMap<string, Uint8Array | undefined>): Promise<void> {
    await this.store.write(changes).catch((cause) => {
      this.store.lost.throwIfAborted()
      const message = `the state cannot be written: ${toConcordatError(cause).message}; check the disk and its free space`
      throw new ConcordatError(STATE_UNWRITABLE, message, {}, true, 0, { cause })
    })
  }

  /** @internal */
  forget(group: Group): void {
    this.#groups.delete(group.id)
  }

  // --- What it does by itself -------------------------------------------------------------------------------------------------------

  #known(id: string): Group {
    const group = this.#groups.get(id) ?? new Group(this, id, create(GroupSchema))
    this.#groups.set(id, group)
    return group
  }

  #begin(): void {
    this.#run((signal) => this.#takeInWelcomes(signal))
    this.#run((signal) => this.#renewKeys(signal))
    for (const group of this.#groups.values()) this.#follow(group)
  }

  #run(work: (signal: AbortSignal) => Promise<void>): void {
    const running = work(this.#closed.signal).catch((cause) => this.#report(cause))
    this.#running.add(running)
    running.finally(() => this.#running.delete(running))
  }

  #report(cause: unknown): void {
    if (!this.#closed.signal.aborted) this.tell(["problem", { error: toConcordatError(cause) }])
  }

  #follow(group: Group): void {
    if (this.#followed.has(group) || !group.isFollowed) return
    this.#followed.add(group)
    this.#run((signal) => group.follow(signal).finally(() => this.#followed.delete(group)))
  }

  async #takeInWelcomes(signal: AbortSignal): Promise<void> {
    const backoff = new Backoff()
    while (!signal.aborted) {
      try {
        for await (const { welcome } of this.gateway.stream((api, options) => api.watchWelcomes({}, options), signal)) {
          backoff.reset()
          if (welcome) await this.#takeIn(welcome)
        }
      } catch (cause) {
        this.#report(cause)
        await backoff.pause(toConcordatError(cause).retryAfterMs, signal)
      }
    }
  }

  async #takeIn(welcome: PendingWelcome): Promise<void> {
    const { cursor, groupId } = welcome
    const group = this.#known(hex(groupId))
    try {
      if (welcome.kind !== GroupKind.MLS)
        throw new ConcordatError("WRONG_KIND", `${group.id} is no group of the kind MLS: this client cannot join it`)
      await this.#join(group, welcome)
    } catch (cause) {
      const error = toConcordatError(cause)
      if (this.gateway.isWorthRepeating(error) && !IN_SENDERS_HANDS.includes(error.reason)) throw cause
      // Not acknowledged: perhaps it is for another device of the same name. It is not in the way of the next.
      return this.#report(cause)
    } finally {
      if (group.isFollowed) this.#follow(group)
      else if (group.seq === 0) this.forget(group)
    }
    if (group.status === "member") await this.#endedFor(group.id)?.succeeded()
    await this.gateway.call((api, options) => api.ackWelcomes(cursor ? { cursor } : {}, options))
    this.#republish()
  }

  /** Uploads in the background, so that the inbox does not wait: a disconnected region still delivers Welcomes, but rejects KeyPackages. */
  #republish(): void {
    const isRunning = this.#publications++ > 0
    if (isRunning) return
    this.#run(async (signal) => {
      const backoff = new Backoff()
      while (this.#publications > 0 && !signal.aborted) {
        const covered = this.#publications
        try {
          await this.directory.publish()
        } catch (cause) {
          this.#report(cause)
          if (this.gateway.isWorthRepeating(toConcordatError(cause))) {
            await backoff.pause(0, signal)
            continue
          }
        }
        this.#publications -= covered
      }
    })
  }

  /** The group that ended for this one. */
  #endedFor(id: string): Group | undefined {
    return this.groups.find(({ next }) => next === id)
  }

  async #join(group: Group, pending: PendingWelcome): Promise<void> {
    const { groupId, seq, chainHash, stateId, welcome, keyPackageRefs } = pending
    // Perhaps this client was removed and then added again: the log tells, and is read up to there first.
    if (group.isFollowed) await group.sync()
    // Anybody can make a Welcome from a published KeyPackage, so none replaces a state that follows the log.
    if (group.status === "member" || BigInt(group.seq) > seq) return
    try {
      const own = await this.directory.keysOf(keyPackageRefs)
      if (!own) throw new ConcordatError("WELCOME_UNUSABLE", `the Welcome to ${group.id} is for keys that this device does not have: invite it again`)
      // Whoever was removed since is not shown the head, but may still read what was said while it was a member.
      const { head } = await this.gateway
        .call((api, options) => api.getHead({ groupId }, options))
        .catch((error: ConcordatError) => (error.reason === "PERMISSION_DENIED" ? { head: undefined } : Promise.reject(error)))
      const pastEpochs = pastEpochsOf(head?.policy)
      const join = () => this.engine.join(welcome, own.keys, pastEpochs, this.#endedFor(group.id)?.last)
      const mls = await join().catch(async (cause) => {
        // Perhaps it follows a group whose end this client has not read yet.
        for (const other of this.groups) if (other.isFollowed && !this.#endedFor(group.id)) await other.sync()
        if (!this.#endedFor(group.id)) throw cause
        return join()
      })
      if (mls.groupId && !isEqual(mls.groupId, groupId))
        throw new ConcordatError("WELCOME_UNUSABLE", `the Welcome to ${group.id} leads to another group`)
      await checkWelcome(this.gateway, pending, mls)
      // What is void since then the log tells.
      const afterVoid = head && head.voidSeq <= seq ? head.voidSeq : 0n
      await group.welcomed(mls, { seq, chainHash, stateId, pastEpochs, afterVoid }, own.lastResort ? undefined : `keys/${hex(own.ref)}`)
      // Reusing a last-resort KeyPackage weakens forward secrecy. A date in the past makes the next upload replace all, even after a restart.
      if (own.lastResort) await this.published(1)
      if (!head) await group.readUntilRemoval()
    } catch (cause) {
      if (this.gateway.isWorthRepeating(toConcordatError(cause))) throw cause
      // If this device was added all the same, it takes the place of the leaf that it cannot use.
      if (!(await group.joinWithoutWelcome())) throw cause
    }
  }

  /** Keys end, so they are renewed before: KeyPackages, and leaves that this client has not renewed by a commit. */
  async #renewKeys(signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      try {
        await this.directory.publish()
        for (const group of this.#groups.values()) await group.renewLeaf(this.directory.renewBeforeMs)
      } catch (cause) {
        this.#report(cause)
        if (toConcordatError(cause).reason === "NO_QUORUM") this.#republish()
      }
      await sleep(Math.min(this.#lifetimeMs / 10, DAY_MS), signal)
    }
  }
}
