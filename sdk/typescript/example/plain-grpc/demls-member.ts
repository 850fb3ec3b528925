// A member of a `demls` group. It keeps a tree of states, because any branch may turn out to be the one that the log continues.
import { EventEmitter } from "node:events"
import * as mls from "ts-mls"
import { type BranchEvent, Mode } from "../../gen/concordat/gateway/v1/gateway_pb.js"
import type { Content, Entry, PendingWelcome } from "../../gen/concordat/log/v1/log_pb.js"
import type { Stub } from "./gateway.js"
import { entryId, hex, type Position, verify } from "./hashes.js"
import { type EpochKeys, withDemls } from "./key-schedule.js"
import { decrypt, encrypt, groupInfo, join, type Keys, processHandshake, vector } from "./mls.js"

const DMLS_EPOCH_EXTENSION = 0xf0de

interface State {
  readonly id: Uint8Array
  /** The id of the previous state, in hex. */
  readonly parent: string
  mls: mls.ClientState
  keys: EpochKeys
  /** The entries that were processed or made in this state. The log repeats or lists those from branches. */
  readonly seen: Set<string>
  /** The sequence number of the commit that made it canonical, or of the mark that says it has lost. */
  decided?: { readonly seq: bigint; readonly hasWon: boolean }
}

/** Emits `change` with a line of text for everything that happens to the member. */
export class DemlsMember extends EventEmitter<{ change: [string] }> {
  readonly states = new Map<string, State>()
  /** The state in which it sends: the head of the log, or the end of a branch from there. */
  private current: State
  private queue: Promise<unknown> = Promise.resolve()

  private constructor(
    private readonly gateway: Stub,
    private readonly groupId: Uint8Array,
    private position: Position,
    first: Pick<State, "mls" | "keys">,
  ) {
    super()
    this.current = { ...first, id: position.stateId, parent: "", seen: new Set(), decided: { seq: position.seq, hasWon: true } }
    this.states.set(hex(position.stateId), this.current)
  }

  static async join(gateway: Stub, invitation: PendingWelcome, own: Keys): Promise<DemlsMember> {
    const { result, keys } = await withDemls(new Map(), (cipherSuite) => join(gateway, invitation, own, cipherSuite))
    return new DemlsMember(gateway, invitation.groupId, invitation, { mls: result, keys })
  }

  /** Processes the log and the branches until the stream ends. */
  async follow(): Promise<void> {
    const cursor = { chain: { case: "canonical" as const, value: { seq: this.position.seq, chainHash: this.position.chainHash } } }
    for await (const { event } of this.gateway.subscribe({ groupId: this.groupId, cursor })) {
      await this.inTurn(async () => {
        if (event.case === "entry") await this.processLogEntry(event.value)
        if (event.case === "branchEntry") this.advance(await this.processBranchEntry(event.value))
        if (event.case === "modeChange") this.emit("change", `sees the mode ${Mode[event.value.mode]}`)
      })
    }
  }

  /** Commits a key update, and returns the outcome. */
  update(): Promise<string | undefined> {
    return this.inTurn(async () => {
      const from = this.current
      const made = await withDemls(from.keys.pprf, (cipherSuite) => mls.createCommit({ state: from.mls, cipherSuite }, { wireAsPublicMessage: true }))
      const message = this.wrap(mls.encodeMlsMessage(made.result.commit))
      // A member cannot process its own commit, so it keeps the new state before anybody can accept the commit.
      const next = this.addState(from, entryId("commit", from.id, message), { ...made, result: made.result.newState })
      const info = await groupInfo(next.mls, [{ extensionType: DMLS_EPOCH_EXTENSION, extensionData: next.keys.dmlsEpoch }])
      const { outcome } = await this.gateway.submit({ message, groupInfo: info, parentStateId: from.id })
      if (outcome.case === "accepted" || outcome.case === "acceptedProvisional") this.advance(next)
      return outcome.case
    })
  }

  send(text: string): Promise<string | undefined> {
    return this.inTurn(async () => {
      const encrypted = await encrypt(this.current.mls, text)
      const message = this.wrap(encrypted.message)
      this.current.mls = encrypted.next
      this.current.seen.add(hex(entryId("application", this.current.id, message)))
      return (await this.gateway.submit({ message, parentStateId: this.current.id })).outcome.case
    })
  }

  /** Makes a DMLSMessage. */
  private wrap(message: Uint8Array): Uint8Array {
    return Buffer.concat([message, vector(this.current.keys.dmlsEpoch)])
  }

  private inTurn<T>(work: () => Promise<T>): Promise<T> {
    const done = this.queue.then(work)
    this.queue = done.catch(() => {})
    return done
  }

  private async processLogEntry(entry: Entry): Promise<void> {
    const [before, content] = [this.position, entry.content?.content]
    this.position = verify(before, entry)
    if (content?.case === "commit") {
      const head = await this.process(before.stateId, entry)
      if (!head) throw new Error(`commit ${entry.seq} cannot be processed: join again with an external commit`)
      head.decided = { seq: entry.seq, hasWon: true }
      // External commits are ordered, so none can follow the old head any more.
      this.states.get(head.parent)?.mls.keySchedule.externalSecret.fill(0)
    } else if (content?.case === "side" || content?.case === "late") {
      await this.processLost(entry.seq, content.value.ids)
    } else if (content?.case === "stable") {
      this.deleteStates(content.value.position)
    } else {
      await this.process(entry.stateId, entry)
    }
    this.followHead()
  }

  private async processBranchEntry({ entry }: BranchEvent): Promise<State | undefined> {
    return entry && this.process(entry.parentStateId, entry)
  }

  /** The messages of a lost branch still count. Its commits are processed only to decrypt them. */
  private async processLost(seq: bigint, ids: Uint8Array[]): Promise<void> {
    const seen = new Set([...this.states.values()].flatMap((state) => [...state.seen]))
    for (let entryIds = ids.filter((id) => !seen.has(hex(id))); entryIds.length > 0;) {
      const { entries } = await this.gateway.readBranchEntries({ groupId: this.groupId, entryIds })
      if (entries.length === 0) throw new Error("the gateway lacks entries that the log lists: try another gateway")
      for (const entry of entries) await this.processBranchEntry(entry)
      entryIds = entryIds.slice(entries.length)
    }
    for (const id of ids) {
      const state = this.states.get(hex(id))
      if (state) state.decided = { seq, hasWon: false }
    }
  }

  /** Processes an entry once, in the state in which it was made. Returns the state after a commit. */
  private async process(stateId: Uint8Array, entry: { author: Uint8Array; content?: Content | undefined }): Promise<State | undefined> {
    const [state, content] = [this.states.get(hex(stateId)), entry.content?.content]
    if (!state || (content?.case !== "commit" && content?.case !== "proposal" && content?.case !== "application")) return undefined
    const { message } = content.value
    const id = entryId(content.case, stateId, message)
    if (state.seen.has(hex(id))) return this.states.get(hex(id))
    try {
      if (content.case === "commit") {
        return this.addState(state, id, await withDemls(state.keys.pprf, (cipherSuite) => processHandshake(state.mls, message, cipherSuite)))
      }
      if (content.case === "proposal") {
        state.mls = await processHandshake(state.mls, message)
      } else {
        const { text, next } = await decrypt(state.mls, message, entry.author)
        state.mls = next
        this.emit("change", `reads ${JSON.stringify(text)}`)
      }
      state.seen.add(hex(id))
    } catch (error) {
      // Any member can submit an entry that others cannot process. That must not stop them.
      this.emit("change", `skips an entry: ${error}`)
    }
    return undefined
  }

  /** A real client stores the new state and its punctured parent in one transaction. */
  private addState(parent: State, id: Uint8Array, made: Awaited<ReturnType<typeof withDemls<mls.ClientState>>>): State {
    parent.keys = { ...parent.keys, pprf: made.parent }
    parent.seen.add(hex(id))
    // The library's own copy of past epochs would keep the keys of messages that were read in the parent state.
    const state: State = { id, parent: hex(parent.id), mls: { ...made.result, historicalReceiverData: new Map() }, keys: made.keys, seen: new Set() }
    this.states.set(hex(id), state)
    return state
  }

  private advance(next?: State): void {
    if (next?.parent === hex(this.current.id) && next.decided?.hasWon !== false) this.current = next
  }

  /** A state and those of its ancestors that are still kept. */
  private *ancestry(state: State): Generator<State> {
    for (let at: State | undefined = state; at; at = this.states.get(at.parent)) yield at
  }

  private followHead(): void {
    const [head, line] = [this.states.get(hex(this.position.stateId)), [...this.ancestry(this.current)]]
    if (!head || (line.includes(head) && line.every((state) => state.decided?.hasWon !== false))) return
    if (!this.current.decided?.hasWon) this.emit("change", "leaves its lost branch")
    this.current = head
  }

  /** Every gateway has reported its branches up to `position`, so nothing new can start before it. */
  private deleteStates(position: bigint): void {
    const all = [...this.states.values()]
    const isOld = (state: State) => state.decided !== undefined && state.decided.seq <= position
    const stable = all.findLast((state) => isOld(state) && state.decided?.hasWon)
    if (!stable) return
    const isNeeded = (state: State) => {
      const line = [...this.ancestry(state)]
      return line.includes(stable) && !line.some((at) => isOld(at) && !at.decided?.hasWon)
    }
    for (const state of all.filter((state) => !isNeeded(state))) this.states.delete(hex(state.id))
    this.emit("change", `keeps ${this.states.size} of ${all.length} states`)
  }
}
