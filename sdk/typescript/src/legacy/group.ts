// One group: its state, what it wants of the log, and how it follows it.
import { clone, create, equals, fromBinary, type MessageInitShape, toBinary } from "@bufbuild/protobuf"
import {
  type Change,
  ChangeSchema,
  type Group as GroupRecord,
  GroupSchema,
  Change_Kind as Kind,
  MessageSchema,
  type Outgoing,
  OutgoingSchema,
  Status,
} from "../../gen/concordat/client/v1/state_pb.js"
import { CreateGroupRequestSchema, type SubmitRequest, SubmitRequestSchema } from "../../gen/concordat/gateway/v1/gateway_pb.js"
import { type Accepted, type ContentSchema, type Entry, EntrySchema, GroupKind } from "../../gen/concordat/log/v1/log_pb.js"
import { fromHex, hex, idOf, isEqual, nameOf, toBytes } from "../bytes.js"
import type { MlsGroup } from "../engine.js"
import { ConcordatError, isDeleted, needsCore, STATE_UNWRITABLE, toConcordatError } from "../error.js"
import type { ChatMessage, KeyChange } from "../events.js"
import { Backoff, sleep } from "../gateway.js"
import type { Group as AnyGroup, GroupStatus, SendOptions } from "../group.js"
import { Lock } from "../lock.js"
import { peopleAmong, personOf } from "../people.js"
import {
  applyAll,
  askToLeave,
  type Draft,
  end,
  held,
  isFollowed,
  isMember,
  pastEpochsOf,
  setPastEpochs,
  toChatMessage,
  unbuild,
  wentBack,
} from "./apply.js"
import { build, encryptNext } from "./build.js"
import type { Position } from "./chain.js"
import type { Client } from "./client.js"
import { covers, defer, dropCommit, has, refuseCommit, settle, type Wanted, wantedBy, withdraw, withdrawInvitations } from "./deferred.js"
import { Lacking } from "./lacking.js"
import { stored } from "./members.js"
import { findBack, isVoid } from "./voids.js"

const PAGE_ENTRIES = 64
const ATTEMPTS = 64
/** Reasons for which this client has to come back by an external commit. */
const NEEDS_RESYNC = ["PRUNED", "STUCK", "VOIDED", "CURSOR_AHEAD", "CURSOR_MISMATCH"]
/** The last commit came without a GroupInfo. That passes: the next one brings one, or the last one is void. */
const NO_WAY_IN = "GROUP_INFO_BEHIND"
/** These errors need the user, and say nothing about the change that has met them. */
const NO_REFUSALS = ["UNAUTHENTICATED", "FOREIGN_STATE"]
const WAY_IN_PAUSE_MS = 500
/** How long a commit waits for its turn before it looks again whether it is still wanted. */
const LONGEST_TURN_MS = 30_000
/** How long is waited after an error that does not go away by itself. */
const REFUSED_PAUSE_MS = 60_000
/** How long members that see a proposal wait at most before they commit it; each draws its own time. */
const PROPOSAL_DELAY_MS = 800
/** After so many new messages, or a tenth of those that are kept, the oldest are deleted: that rewrites a file. */
const TRIM_MESSAGES = 1000
const NOTHING = new Uint8Array()

type OwnContent = NonNullable<MessageInitShape<typeof ContentSchema>["content"]>

/** A group that this client is in, gets into, or was in. */
export class Group extends Lacking implements AnyGroup {
  readonly kind = "mls"
  readonly isProvisional = false
  /** Its id, in hex. */
  readonly id: string
  readonly #client: Client
  #record: GroupRecord
  #mls: MlsGroup | undefined
  readonly #state = new Lock()
  /** Changes are made in the order of their calls. It is taken before `#changes`. */
  readonly #requests = new Lock()
  /** The changes of the calls that have not returned. */
  readonly #waiting = new Set<Wanted>()
  readonly #changes = new Lock()
  readonly #sends = new Lock()
  /** What `send` waits for: the number in the log, once it is there. */
  readonly #awaited = new Map<bigint, number | undefined>()
  /** The log was read since the client was started: what was sent before a crash is known, and whether the state is an old copy. */
  #isCurrent = false
  /** Set while the log is followed. */
  #signal: AbortSignal | undefined
  #isWorking = false
  #hasNews = false
  /** Messages that were stored since the old ones were last looked at. */
  #newMessages = 0

  /** @internal */
  constructor(client: Client, id: string, record: GroupRecord) {
    super()
    this.id = id
    this.#client = client
    this.#record = record
    if (record.state.length > 0) this.#mls = client.engine.load(record.state, record.pastEpochs)
  }

  get status(): GroupStatus {
    const names = { [Status.LEFT]: "left", [Status.REMOVED]: "removed", [Status.CLOSED]: "closed", [Status.ACTIVE]: "member" } as const
    return names[this.#record.status as keyof typeof names] ?? "joining"
  }

  get people(): string[] {
    return peopleAmong(this.members)
  }

  get cipherSuite(): string {
    return this.#client.engine.cipherSuite ?? ""
  }

  get epoch(): number {
    return Number(this.#record.epoch)
  }

  /** Number of the last entry of the log that was applied. */
  get seq(): number {
    return Number(this.#record.seq)
  }

  /** The id of the group that follows, if this one has ended for another one. This client comes into that by itself. */
  get next(): string | undefined {
    const { nextGroup } = this.#record
    return nextGroup.length > 0 ? hex(nextGroup) : undefined
  }

  /** The clients in it, sorted. */
  get members(): string[] {
    return [...new Set(this.#held?.members.map(({ clientId }) => nameOf(clientId)))].sort()
  }

  /** Equal at all members that agree about everything up to this epoch (RFC 9420 section 8.7). Empty if this client is no member. */
  get authenticator(): Uint8Array {
    return this.#held?.authenticator ?? NOTHING
  }

  /** The newest signature keys that have appeared under known names, oldest first. */
  get keyChanges(): KeyChange[] {
    return this.#record.keyChanges.map(({ clientId, signatureKey, seq }) => ({ member: nameOf(clientId), signatureKey, seq: Number(seq) }))
  }

  get #held(): MlsGroup | undefined {
    return isMember(this.#record) ? this.#mls : undefined
  }

  /** Adds clients. Whoever is a member already stays one; with a new device under the old name, the new one takes the place of the old. */
  async invite(...clients: string[]): Promise<void> {
    await this.#request({ add: clients.map(idOf), remove: [], update: false })
  }

  /** Removes members. */
  async remove(...clients: string[]): Promise<void> {
    const remove = clients.map(idOf)
    if (remove.some((client) => isEqual(client, this.#client.self))) {
      throw new ConcordatError("CANNOT_REMOVE_SELF", "nobody can commit its own removal: use leave()")
    }
    await this.#request({ add: [], remove, update: false })
  }

  /** Renews this client's keys, which heals the group if somebody has stolen them (RFC 9420 section 16.6). */
  async update(): Promise<void> {
    await this.#request({ add: [], remove: [], update: true })
  }

  /** Sends a message. Returns its number in the log. If the gateway cannot answer in time, the message stays and is sent later. */
  async send(data: string | Uint8Array, { quiet }: SendOptions = {}): Promise<number> {
    if (quiet) throw needsCore("a quiet message")
    const id = await this.#edit(async (draft) => {
      held(draft)
      if (draft.record.leaving) throw new ConcordatError("LEAVING", "this client has asked to leave the group, and says no more")
      const id = draft.record.nextOutgoing++
      draft.record.outbox.push(create(OutgoingSchema, { id, data: toBytes(data) }))
      return id
    })
    this.#awaited.set(id, undefined)
    try {
      await this.#flush(id)
      const seq = this.#awaited.get(id)
      if (seq === undefined) throw new ConcordatError("NOT_A_MEMBER", "this client's membership ended before the message was sent")
      return seq
    } finally {
      this.#awaited.delete(id)
      if (this.#record.outbox.length > 0) this.#work()
    }
  }

  /** Asks the other members to remove this client, which the first of them to notice does. The last member closes the group. */
  async leave(): Promise<void> {
    await this.#edit(async (draft) => {
      held(draft)
      askToLeave(draft.record)
    })
    try {
      await this.#flush()
      await this.#closeIfAlone()
    } finally {
      this.#work()
    }
  }

  /**
   * Deletes the group at the service, for all members: they lose what they have not read. Its creator may; other members 30 days after it
   * was closed. Its messages stay here until `forget`.
   */
  async delete(): Promise<void> {
    // What was said until now can never be read again. Who cannot read it may delete the group all the same.
    await this.#read().catch(() => {})
    await this.#client.gateway.call((api, options) => api.deleteGroup({ groupId: fromHex(this.id) }, options))
    await this.#endDeleted(this.#client.self)
  }

  /** Decrypted messages, one's own among them, in the order of the log: those after the entry `after`. */
  async messages(after = 0): Promise<ChatMessage[]> {
    const kept = (await this.#client.store.list(`message/${this.id}/`)).slice(-this.#client.keptMessages)
    return kept.map(([, value]) => toChatMessage(fromBinary(MessageSchema, value), this.#client.self)).filter(({ seq }) => seq > after)
  }

  /** Applies everything that was accepted before the call. */
  async sync(): Promise<void> {
    await this.#surviving(() => this.#read())
  }

  /**
   * Joins again by an external commit, for whoever cannot follow any more. Fails with FOREIGN_STATE if no member that this client knows has
   * signed the state that the gateway offers: if all members have changed since, `trustGateway` takes it all the same.
   */
  async rejoin({ trustGateway = false } = {}): Promise<void> {
    await this.#changes.run(() => this.#joinExternally(false, trustGateway))
  }

  /** Deletes what this client still has of a group that it is no member of any more, messages included. */
  async forget(): Promise<void> {
    if (this.isFollowed) throw new ConcordatError("MEMBER", "this client is a member of the group: leave it first")
    const { store } = this.#client
    const keys = (await store.list(`message/${this.id}/`)).map(([key]) => key)
    await this.#client.write(new Map([`group/${this.id}`, ...keys].map((key) => [key, undefined])))
    this.#client.forget(this)
  }

  // --- What the client does with it -------------------------------------------------------------------------------------------------

  /** @internal */
  get isFollowed(): boolean {
    return isFollowed(this.#record)
  }

  /** @internal Creates the group, whose first state `mls` is. */
  async begin(mls: MlsGroup): Promise<void> {
    const groupInfo = await mls.groupInfo()
    const request = toBinary(CreateGroupRequestSchema, create(CreateGroupRequestSchema, { groupInfo, kind: GroupKind.MLS }))
    const change = { kind: Kind.CREATE, request, message: groupInfo, next: mls.save() }
    await this.#edit(async ({ record }) => {
      Object.assign(record, { status: Status.JOINING, epoch: mls.epoch, change: create(ChangeSchema, change) })
    })
    await this.#changes.run(() => this.#pursue())
  }

  /** @internal Takes up the state that a Welcome leads to. `used` is deleted together with that. */
  async welcomed(
    mls: MlsGroup,
    at: Pick<GroupRecord, "seq" | "chainHash" | "stateId" | "pastEpochs" | "afterVoid">,
    used: string | undefined,
  ): Promise<void> {
    await this.#edit(async (draft) => {
      const { record } = draft
      if (record.knownMembers.length > 0)
        throw new ConcordatError("WELCOME_UNUSABLE", `a resync of ${this.id} is under way, and no Welcome takes its place`)
      dropCommit(record)
      withdrawInvitations(record, this.#held?.members ?? [], mls.members)
      draft.mls = mls
      setPastEpochs(draft, at.pastEpochs)
      Object.assign(record, at, { status: Status.ACTIVE, outbox: [], leaving: false, restored: false })
      draft.record.epoch = draft.record.joinedEpoch = mls.epoch
      draft.events.push(["joined", { group: this }])
      if (used) draft.also.set(used, undefined)
    })
  }

  /** @internal The last state of this group, if it has ended for another one that this client is not in yet. */
  get last(): MlsGroup | undefined {
    return this.next ? this.#mls : undefined
  }

  /** @internal This client is in the group that follows. */
  async succeeded(): Promise<void> {
    await this.#edit(async (draft) => {
      draft.mls = undefined
    })
  }

  /** @internal Joins by an external commit if this device has a leaf. Returns false if it has none. Does not wait for a GroupInfo. */
  async joinWithoutWelcome(): Promise<boolean> {
    return this.#changes.run(() => this.#resyncIfNeeded())
  }

  /** @internal Reads a group whose invitation was taken back. */
  async readUntilRemoval(): Promise<void> {
    await this.#read().catch(async (error: ConcordatError) => {
      if (this.#client.gateway.isWorthRepeating(error)) throw error
      await this.#edit(async (draft) => end(draft, Status.REMOVED, NOTHING))
    })
  }

  /** @internal Deletes the messages beyond those that are kept. */
  async trim(): Promise<void> {
    const { store, keptMessages } = this.#client
    const old = (await store.list(`message/${this.id}/`)).slice(0, -keptMessages)
    if (old.length > 0) await this.#client.write(new Map(old.map(([key]) => [key, undefined])))
    this.#newMessages = 0
  }

  /** @internal Follows the log until `signal` is aborted or the membership is over. */
  async follow(signal: AbortSignal): Promise<void> {
    const backoff = new Backoff()
    this.#signal = signal
    while (!signal.aborted && this.isFollowed) {
      try {
        if (this.#record.status === Status.JOINING) await this.#change()
        await this.sync()
        this.#work()
        if (!this.isFollowed) return
        for await (const { event } of this.#client.gateway.stream((api, options) => api.subscribe(this.#place(), options), signal)) {
          backoff.reset()
          if (event.case !== "entry") continue
          await this.#surviving(() => this.#apply([event.value]))
          this.#work()
          if (!this.isFollowed) return
        }
      } catch (cause) {
        if (signal.aborted) return
        const error = toConcordatError(cause)
        // At once: reading the log finds the deletion, and ends the group.
        if (
          isDeleted(error) &&
          (await this.#read().then(
            () => !this.isFollowed,
            () => false,
          ))
        )
          return
        if (!NEEDS_RESYNC.includes(error.reason)) this.#client.tell(["problem", { group: this, error }])
        await (this.#isOpen(error) ? backoff.pause(error.retryAfterMs, signal) : sleep(REFUSED_PAUSE_MS, signal))
      }
    }
  }

  /** @internal Renews this client's keys if newcomers would soon not accept its leaf any more. */
  async renewLeaf(beforeMs: number): Promise<void> {
    const until = this.#mls?.leafUntilMs
    if (isMember(this.#record) && until !== undefined && until < beforeMs) await this.update()
  }

  /** Does what is unfinished, in the background, and tries again as long as it fails for now. */
  #work(): void {
    const signal = this.#signal
    this.#hasNews = true
    if (this.#isWorking || !signal) return
    this.#isWorking = true
    const work = async () => {
      const backoff = new Backoff()
      while (this.#hasNews && !signal.aborted && this.isFollowed) {
        this.#hasNews = false
        try {
          await this.#finish(signal)
          backoff.reset()
        } catch (cause) {
          const error = toConcordatError(cause)
          if (!signal.aborted) this.#client.tell(["problem", { group: this, error }])
          this.#hasNews ||= this.#isOpen(error) || this.#record.deferred !== undefined
          await backoff.pause(error.retryAfterMs, signal)
        }
      }
      this.#isWorking = false
    }
    void work()
  }

  async #finish(signal: AbortSignal): Promise<void> {
    if (this.#record.change) await this.#change()
    const failures = await this.#retryDeferred()
    if (this.#record.outbox.length > 0) await this.#flush()
    await this.#closeIfAlone()
    if (this.#mls?.hasCommittable) await sleep(Math.random() * PROPOSAL_DELAY_MS, signal)
    if (!signal.aborted && this.#mls?.hasCommittable) await this.#change({ kind: Kind.COMMIT })
    if (failures.length > 0) throw failures[0]
  }

  /** Returns the errors of the invitations, which hold nothing else back. */
  async #retryDeferred(): Promise<unknown[]> {
    if (!this.#record.deferred) return []
    // A call that is under way makes its own change, and has to get the outcome.
    await this.#requests.run(async () => {
      await this.#change()
      await this.#makeStoredRemovals()
      if (this.#record.deferred?.update) await this.#change({ kind: Kind.COMMIT, update: true })
    })
    const [{ add }, failures] = [wantedBy(this.#record.deferred), [] as unknown[]]
    // A removal in the log withdraws an invitation.
    if (add.length > 0) await this.sync()
    for (const id of add) await this.#requests.run(() => this.#retryInvitation(id)).catch((cause) => failures.push(cause))
    return failures
  }

  async #retryInvitation(id: Uint8Array): Promise<void> {
    // Their errors are not those of this invitation.
    await this.#change()
    await this.#makeStoredRemovals()
    if (!has(wantedBy(this.#record.deferred).add, id)) return
    const wanted = { add: [id], remove: [], update: false }
    await this.#commit(wanted).catch(async (cause) => {
      const error = toConcordatError(cause)
      if (!this.#isOpen(error) && !NO_REFUSALS.includes(error.reason)) await this.#edit(async ({ record }) => settle(record, wanted))
      throw cause
    })
  }

  async #closeIfAlone(): Promise<void> {
    if (!this.#record.leaving || this.#mls?.members.length !== 1) return
    const request = { groupId: fromHex(this.id), epoch: this.#record.epoch }
    await this.#client.gateway.call((api, options) => api.closeGroup(request, options))
    await this.#read()
  }

  // --- State ------------------------------------------------------------------------------------------------------------------------

  /** Works on a copy of the group, then stores all of it at once; or nothing, if the work fails. */
  async #edit<T>(work: (draft: Draft) => Promise<T>): Promise<T> {
    const { engine, self, keptMessages } = this.#client
    return this.#state.run(async () => {
      const record = clone(GroupSchema, this.#record)
      const draft: Draft = { group: this, self, engine, record, mls: this.#mls, messages: [], events: [], sent: new Map(), also: new Map() }
      const result = await work(draft)
      if (draft.mls !== this.#mls) record.state = draft.mls?.save() ?? NOTHING
      const changes = new Map(draft.also)
      if (!equals(GroupSchema, record, this.#record)) changes.set(`group/${this.id}`, toBinary(GroupSchema, record))
      for (const message of draft.messages) changes.set(this.#keyOf(message.seq), toBinary(MessageSchema, message))
      if (changes.size > 0) await this.#client.write(changes)
      this.#record = record
      this.#mls = draft.mls
      this.#newMessages += draft.messages.length
      // The work is stored whatever becomes of this, and it is tried again with the next message.
      if (this.#newMessages >= Math.min(TRIM_MESSAGES, keptMessages / 10)) await this.trim().catch(() => {})
      for (const [id, seq] of draft.sent) if (this.#awaited.has(id)) this.#awaited.set(id, seq)
      for (const told of draft.events) this.#client.tell(told)
      return result
    })
  }

  #keyOf(seq: bigint): string {
    return `message/${this.id}/${seq.toString(16).padStart(16, "0")}`
  }

  // --- Reading ----------------------------------------------------------------------------------------------------------------------

  #place({ seq, chainHash }: Pick<Position, "seq" | "chainHash"> = this.#record) {
    return { groupId: fromHex(this.id), cursor: { chain: { case: "canonical" as const, value: { seq, chainHash } } } }
  }

  #apply(entries: readonly Entry[]): Promise<void> {
    return this.#edit((draft) => applyAll(draft, entries))
  }

  /** Reads up to the entry `seq`, or everything that was accepted before the call. */
  async #read(seq?: bigint): Promise<void> {
    while (this.isFollowed && (seq === undefined || this.#record.seq < seq)) {
      const maxEntries = seq === undefined ? PAGE_ENTRIES : Math.min(PAGE_ENTRIES, Number(seq - this.#record.seq))
      const request = { ...this.#place(), maxEntries, linearizable: true }
      // With a quorum's word, a log that ends before this client's place is not merely late.
      const { entries, head } = await this.#client.gateway
        .call((api, options) => api.readEntries(request, options), ["CURSOR_AHEAD"])
        .catch(async (error: ConcordatError) => {
          if (!isDeleted(error)) throw error
          await this.#endDeleted(NOTHING)
          if (seq !== undefined) throw error
          return { entries: [], head: undefined }
        })
      if (entries.length > 0) await this.#apply(entries)
      if (entries.length === 0 || (seq === undefined && this.#record.seq >= (head?.seq ?? 0n))) break
    }
    this.#isCurrent = true
  }

  #endDeleted(by: Uint8Array): Promise<void> {
    return this.#edit(async (draft) => {
      if (isFollowed(draft.record)) end(draft, Status.CLOSED, by)
    })
  }

  /** Does something that needs the log. If that is gone, or this client cannot go on in it, it comes back first. */
  async #surviving<T>(work: () => Promise<T>, resync = () => this.#changes.run(() => this.#resyncLocked())): Promise<T> {
    try {
      return await work()
    } catch (cause) {
      if (!NEEDS_RESYNC.includes(toConcordatError(cause).reason)) throw cause
      await resync()
      return work()
    }
  }

  // --- Changing ---------------------------------------------------------------------------------------------------------------------

  /** Makes a change that the program has asked for. If it fails for now, it stays stored and is made later. */
  async #request(wanted: Wanted): Promise<void> {
    const store = () => this.#edit(async ({ record }) => (isFollowed(record) ? defer(record, wanted) : wanted))
    // A removal holds from its call on, also against the invitations that still wait for their turn.
    const isRemoved = covers(wanted.remove)
    for (const earlier of this.#waiting) earlier.add = earlier.add.filter((id) => !isRemoved(id))
    const removal = wanted.remove.length > 0 ? store() : undefined
    removal?.catch(() => {})
    this.#waiting.add(wanted)
    const work = async () => {
      // An unread removal or request to leave is older than this call, and must not withdraw the invitation.
      const synced = wanted.add.some((id) => this.people.includes(personOf(nameOf(id)))) ? this.sync() : undefined
      await synced?.catch(() => {})
      const fresh = await (removal ?? store())
      try {
        await synced
        await this.#commit(wanted)
      } catch (cause) {
        if (!this.#isOpen(toConcordatError(cause))) await this.#edit(async ({ record }) => settle(record, fresh))
        throw cause
      }
    }
    await this.#requests.run(work).finally(() => {
      this.#waiting.delete(wanted)
      if (this.#record.deferred || this.#record.change) this.#work()
    })
  }

  async #makeStoredRemovals(): Promise<void> {
    const { remove } = wantedBy(this.#record.deferred)
    if (remove.length === 0) return
    await this.#change({ kind: Kind.COMMIT, remove }).catch(async (cause) => {
      if (remove.length === 1 || this.#isOpen(toConcordatError(cause))) throw cause
      for (const id of remove) await this.#change({ kind: Kind.COMMIT, remove: [id] })
    })
  }

  async #commit(wanted: Wanted): Promise<void> {
    const add = await this.#client.directory.claim(wanted.add)
    if (add.length > 0) await this.#makeStoredRemovals()
    await this.#change({ ...wanted, kind: Kind.COMMIT, add })
  }

  /** Finishes what was begun before, then makes this change. */
  #change(change?: MessageInitShape<typeof ChangeSchema>): Promise<void> {
    const work = async () => {
      await this.#pursue()
      if (!change) return
      await this.#edit(async (draft) => {
        held(draft)
        const [begun, awaited] = [create(ChangeSchema, change), wantedBy(draft.record.deferred).add]
        // A removal may have withdrawn an invitation while its KeyPackage was claimed.
        begun.add = begun.add.filter(({ clientId }) => has(awaited, clientId))
        draft.record.change = begun
      })
      await this.#pursue()
    }
    return this.#changes.run(() => this.#surviving(work, () => this.#resyncLocked()))
  }

  /** Builds and submits until the log has what this client wants, or others have done it. */
  async #pursue(): Promise<void> {
    const backoff = new Backoff()
    for (let attempt = 0; attempt < ATTEMPTS; attempt++) {
      const { change: wanted } = this.#record
      if (wanted?.kind === Kind.EXTERNAL_COMMIT && wanted.request.length === 0) await this.#buildExternal(wanted.asMember)
      // Only the end of the log shows that there is nobody to remove.
      const isAbsent = (id: Uint8Array) => !this.#held?.members.map(({ clientId }) => clientId).some(covers([id]))
      if (wanted?.request.length === 0 && wanted.remove.some(isAbsent)) await this.#read()
      const change = await this.#edit(build).catch(async (error: unknown) => {
        if (toConcordatError(error).reason === STATE_UNWRITABLE) throw error
        // What cannot be built must not be in the way of the next change.
        await this.#edit(async ({ record }) => refuseCommit(record))
        throw error
      })
      if (!change) return
      await this.#submit(change)
      if (!this.#record.change) return
      await backoff.pause()
    }
    throw new ConcordatError("CONTENTION", `other members were faster ${ATTEMPTS} times: the change stays, and is tried again later`, {}, true)
  }

  /** Submits the same bytes until they have an answer, and applies it. */
  async #submit({ kind, request }: Change): Promise<void> {
    try {
      if (kind !== Kind.CREATE) return await this.#offer({ ...fromBinary(SubmitRequestSchema, request), afterVoid: this.#record.afterVoid })
      const begin = fromBinary(CreateGroupRequestSchema, request)
      const { accepted } = await this.#client.gateway.call((api, options) => api.createGroup(begin, options))
      await this.#accepted(accepted, { case: "create", value: { kind: begin.kind, groupInfo: begin.groupInfo } })
    } catch (cause) {
      const error = toConcordatError(cause)
      if (error.reason === "NOT_YOUR_TURN") {
        await this.#client.gateway.pause(Math.min(error.retryAfterMs, LONGEST_TURN_MS))
        return this.#read()
      }
      if (error.reason === "WENT_BACK") return this.#wentBack(request, BigInt(error.facts.after_void ?? 0))
      // Whether it is in the log nobody knows: it stays.
      if (this.#isOpen(error) || (kind === Kind.COMMIT && NO_REFUSALS.includes(error.reason))) throw error
      // Perhaps the log has moved on, and tells more than the refusal.
      if (kind !== Kind.CREATE) await this.#read()
      if (isDeleted(error)) throw error
      const isRefused = await this.#edit(async (draft) => {
        const isSame = draft.record.change !== undefined && isEqual(draft.record.change.request, request)
        if (isSame) refuseCommit(draft.record)
        if (isSame && draft.record.status === Status.JOINING) end(draft, Status.LEFT, this.#client.self)
        return isSame
      })
      if (isRefused) throw error
    }
  }

  /** A commit was void before this client joined, or is void now. In the second case the log tells, and this client comes back. */
  async #wentBack(request: Uint8Array, afterVoid: bigint): Promise<void> {
    await this.#read()
    await this.#edit(async ({ record }) => {
      if (!record.change || !isEqual(record.change.request, request)) return
      record.afterVoid = afterVoid
      unbuild(record)
    })
  }

  /** Whether the same may succeed later, or after this client has come back. */
  #isOpen(error: ConcordatError): boolean {
    return this.#client.gateway.isWorthRepeating(error) || [...NEEDS_RESYNC, NO_WAY_IN].includes(error.reason)
  }

  /** Submits a message, and reads up to its place in the log or up to the commit that won. */
  async #offer(request: SubmitRequest, made?: Outgoing): Promise<void> {
    const { outcome } = await this.#client.gateway.call((api, options) => api.submit(request, options))
    if (outcome.case === "accepted") {
      const { message, welcome, groupInfo, recipients } = request
      if (!made) return this.#accepted(outcome.value, { case: "commit", value: { message, welcome, groupInfo, recipients } })
      return this.#accepted(outcome.value, { case: made.data ? "application" : "proposal", value: { message } }, made)
    }
    if (outcome.case !== "superseded") throw new ConcordatError("WRONG_KIND", "this client knows groups of the kind MLS only")
    const { winner } = outcome.value
    if (winner && winner.seq === this.#record.seq + 1n) await this.#apply([winner])
    else await this.#read(winner?.seq)
  }

  /** What this client submitted is in the log. If nothing came in between, it need not be read from there. */
  async #accepted(accepted: Accepted | undefined, content: OwnContent, made?: Outgoing): Promise<void> {
    if (accepted?.seq === this.#record.seq + 1n) {
      const { seq, chainHash, stateId } = accepted
      const epoch = content.case === "commit" ? accepted.epoch - 1n : accepted.epoch
      const place = made ? { epoch: made.epoch, stateId: made.stateId } : { epoch, stateId }
      const entry = create(EntrySchema, { seq, chainHash, ...place, author: this.#client.self, content: { content } })
      try {
        return await this.#apply([entry])
      } catch (cause) {
        // The gateway wrote it down in another way: the log itself tells.
        if (toConcordatError(cause).reason !== "LOG_REJECTED") throw cause
      }
    }
    await this.#read(accepted?.seq)
  }

  // --- Sending ----------------------------------------------------------------------------------------------------------------------

  /** Submits what waits, in order: up to the item `until`, or all of it. */
  async #flush(until?: bigint): Promise<void> {
    await this.#sends.run(() =>
      this.#surviving(async () => {
        if (!this.#isCurrent) await this.#read()
        for (let attempt = 0; attempt < ATTEMPTS;) {
          const next = await this.#edit((draft) => encryptNext(draft, until))
          if (next === "nothing") return
          if (next === "finish first") {
            await this.#change()
            continue
          }
          if (next === "remove first") {
            await this.#makeStoredRemovals()
            continue
          }
          if (next === "commit first") {
            await this.#change({ kind: Kind.COMMIT, update: true })
            continue
          }
          try {
            await this.#offer(create(SubmitRequestSchema, { message: next.message, parentStateId: next.stateId }), next)
            await this.#forget(next)
          } catch (cause) {
            const error = toConcordatError(cause)
            if (this.#isOpen(error)) throw error
            // Its epoch is over. If the log does not have it, it is encrypted again.
            const isLate = error.reason === "EPOCH_TOO_OLD" || error.reason === "WRONG_STATE"
            if (isLate) await this.#read()
            await this.#forget(next, isLate)
            if (!isLate) throw error
            attempt++
          }
        }
        throw new ConcordatError(
          "CONTENTION",
          `the group began a new epoch ${ATTEMPTS} times before the message was there: it stays, and is sent later`,
          {},
          true,
        )
      }),
    )
  }

  /** Takes an item out of the outbox if the log has not done that, or lets it be encrypted again. */
  async #forget({ id, message }: Outgoing, again = false): Promise<void> {
    const isSame = (item: Outgoing) => item.id === id && isEqual(item.message, message)
    if (!this.#record.outbox.some(isSame)) return
    await this.#edit(async ({ record }) => {
      if (again) for (const item of record.outbox.filter(isSame)) item.message = NOTHING
      else record.outbox = record.outbox.filter((item) => !isSame(item))
    })
  }

  // --- Joining by an external commit ------------------------------------------------------------------------------------------------

  async #resyncLocked(): Promise<boolean> {
    const { gateway } = this.#client
    for (const deadline = Date.now() + gateway.patienceMs; ;) {
      try {
        return await this.#resyncIfNeeded()
      } catch (cause) {
        if (toConcordatError(cause).reason !== NO_WAY_IN || Date.now() > deadline) throw cause
      }
      await gateway.pause(WAY_IN_PAUSE_MS)
    }
  }

  /** Comes back if that is needed still: somebody else may have done it while this waited for its turn. */
  async #resyncIfNeeded(): Promise<boolean> {
    try {
      await this.#read()
      if (isMember(this.#record)) return true
    } catch (cause) {
      const { reason, facts } = toConcordatError(cause)
      if (!NEEDS_RESYNC.includes(reason)) throw cause
      if (reason === "STUCK" && (await this.#goOnBefore(BigInt(facts.seq ?? 0)))) return true
    }
    return this.#joinExternally(true)
  }

  /** Goes on in the state that this client holds, if other members cannot process the commit after it either. */
  async #goOnBefore(commitSeq: bigint): Promise<boolean> {
    const { gateway } = this.#client
    const held = this.#record
    if (!(await isVoid(gateway, fromHex(this.id), commitSeq))) return false
    const back = await findBack(held, commitSeq, async (after) => {
      const request = { ...this.#place(after), maxEntries: PAGE_ENTRIES, linearizable: true }
      return (await gateway.call((api, options) => api.readEntries(request, options))).entries
    })
    if (!back) return false
    await this.#edit(async (draft) => {
      if (draft.record.seq === held.seq) await wentBack(draft, back)
    })
    return true
  }

  /** Returns false if this client was to come back as a member, and is none any more. */
  async #joinExternally(asMember: boolean, trustGateway = false): Promise<boolean> {
    const wasMember = isMember(this.#record)
    const first = this.seq + 1
    await this.#buildExternal(asMember, trustGateway)
    await this.#pursue()
    if (!isMember(this.#record)) return false
    if (wasMember && first < this.seq) this.#client.tell(["missed", { group: this, first, last: this.seq - 1 }])
    return true
  }

  /** The states before and after a resync do not show who was added and removed in between, so the gateway is asked. */
  async #withdrawOutdatedInvitations(known: readonly { clientId: Uint8Array }[]): Promise<void> {
    const isAwaited = (id: Uint8Array) => [...this.#waiting].some(({ add }) => has(add, id))
    const isKnown = (id: Uint8Array) => known.map(({ clientId }) => clientId).some(covers([id]))
    const invitees = wantedBy(this.#record.deferred).add.filter((id) => !isAwaited(id) && !isKnown(id))
    const former = await this.#client.gateway.formerMembers(fromHex(this.id), invitees)
    if (former.length === 0) return
    const message = `the invitation of ${former.map(nameOf).join(", ")} is cancelled, because they may have been removed since: invite them again`
    await this.#edit(async ({ record, events }) => {
      withdraw(record, (id) => has(former, id))
      events.push(["problem", { group: this, error: new ConcordatError("MALFORMED", message) }])
    })
  }

  async #buildExternal(asMember: boolean, trustGateway = false): Promise<void> {
    const { engine, gateway, identity } = this.#client
    const { groupInfo, head } = await gateway.call((api, options) => api.getGroupInfo({ groupId: fromHex(this.id) }, options), [NO_WAY_IN])
    if (!head || head.kind !== GroupKind.MLS) throw new ConcordatError("WRONG_KIND", "this client knows groups of the kind MLS only")
    const known = this.#held?.members ?? this.#record.knownMembers
    if (known.length > 0 && !trustGateway && (await engine.isVouchedFor?.(groupInfo, known)) === false) {
      const message = "the gateway offers a state of the group that no member whom this client knows has signed: it may be forged"
      throw new ConcordatError("FOREIGN_STATE", message)
    }
    if (asMember && !engine.hasLeaf(identity, groupInfo)) {
      return this.#edit(async (draft) => {
        if (isFollowed(draft.record)) end(draft, Status.REMOVED, NOTHING)
      })
    }
    const { seq, chainHash, epoch, stateId, voidSeq } = head
    // An addition and a removal take a commit each.
    if (epoch >= this.#record.epoch + 2n) await this.#withdrawOutdatedInvitations(known)
    const pastEpochs = pastEpochsOf(head.policy)
    const built = await engine.joinExternal(identity, groupInfo, pastEpochs)
    if (built.next.groupId && hex(built.next.groupId) !== this.id)
      throw new ConcordatError("FOREIGN_STATE", "the gateway offers the GroupInfo of another group")
    const request = create(SubmitRequestSchema, { message: built.message, groupInfo: built.groupInfo, parentStateId: stateId })
    const change = create(ChangeSchema, {
      kind: Kind.EXTERNAL_COMMIT,
      asMember,
      request: toBinary(SubmitRequestSchema, request),
      message: built.message,
      next: built.next.save(),
    })
    await this.#edit(async (draft) => {
      const outbox = draft.record.outbox.filter(({ data }) => data !== undefined).map((item) => ({ ...item, message: NOTHING }))
      const { record } = draft
      dropCommit(record)
      if (seq < record.seq && voidSeq <= record.seq) {
        // The cluster was restored from a backup, and may have lost removals.
        const isBack = (id: Uint8Array) => built.next.members.some(({ clientId }) => isEqual(clientId, id))
        defer(record, { add: [], remove: record.formerMembers.map(({ clientId }) => clientId).filter(isBack), update: false })
      }
      draft.mls = undefined
      setPastEpochs(draft, pastEpochs)
      Object.assign(record, {
        knownMembers: known.map((member) => stored(member)),
        numberOffset: record.numberOffset + (record.seq > seq ? record.seq - seq : 0n),
        status: Status.JOINING,
        seq,
        chainHash,
        epoch,
        stateId,
        change,
        outbox,
        leaving: false,
        restored: false,
        afterVoid: voidSeq,
      })
    })
  }
}
