// What the next entry of the log does to a group. Entries are applied in order, each once.
import { create } from "@bufbuild/protobuf"
import { type Group as GroupRecord, type Message, MessageSchema, OutgoingSchema, Status } from "../../gen/concordat/client/v1/state_pb.js"
import type { Entry, Policy } from "../../gen/concordat/log/v1/log_pb.js"
import { isEqual, nameOf } from "../bytes.js"
import type { MemberKey, MlsEngine, MlsGroup } from "../engine.js"
import { ConcordatError } from "../error.js"
import type { ChatMessage, Told } from "../events.js"
import { deviceOf, personOf } from "../people.js"
import { follow, PAST_EPOCHS } from "./chain.js"
import { finishCommit, withdrawInvitations } from "./deferred.js"
import type { Group } from "./group.js"
import { compareMembers, tellNewKeys } from "./members.js"
import type { Back } from "./voids.js"

/** One group while something is done to it. All of it is stored at once, or nothing. */
export interface Draft {
  readonly group: Group
  readonly self: Uint8Array
  readonly engine: MlsEngine
  readonly record: GroupRecord
  mls: MlsGroup | undefined
  /** Decrypted by this work. */
  readonly messages: Message[]
  readonly events: Told[]
  /** Numbers in the log of what was in the outbox, by its id there. */
  readonly sent: Map<bigint, number>
  /** What else is stored or deleted with it. */
  readonly also: Map<string, Uint8Array | undefined>
}

const NOTHING = new Uint8Array()
/** No gateway makes this client keep keys for longer than any policy may. */
const MAX_PAST_EPOCHS = 64

export const pastEpochsOf = (policy: Policy | undefined, otherwise = PAST_EPOCHS): number =>
  Math.min(policy?.pastEpochs ?? otherwise, MAX_PAST_EPOCHS)

export const isMember = (record: GroupRecord): boolean => record.status === Status.ACTIVE
export const isFollowed = (record: GroupRecord): boolean => record.status === Status.ACTIVE || record.status === Status.JOINING

/** Applies entries up to the first that cannot be. If that is the very first one, the work fails. */
export async function applyAll(draft: Draft, entries: readonly Entry[]): Promise<void> {
  for (const [i, entry] of entries.entries()) {
    try {
      await apply(draft, entry)
    } catch (error) {
      if (i === 0) throw error
      return
    }
  }
}

async function apply(draft: Draft, entry: Entry): Promise<void> {
  const { record } = draft
  if (entry.seq <= record.seq || !isFollowed(record)) return
  const after = await follow(record, entry)
  const content = entry.content?.content
  switch (content?.case) {
    case "create":
      setPastEpochs(draft, pastEpochsOf(content.value.policy))
      if (isPending(record, content.value.groupInfo)) joined(draft, entry.epoch)
      break
    case "commit":
      await committed(draft, entry, content.value.message)
      break
    case "proposal":
      await proposed(draft, content.value.message)
      break
    case "application":
      await said(draft, entry, content.value.message)
      break
    case "policyChange":
      setPastEpochs(draft, pastEpochsOf(content.value.policy, record.pastEpochs))
      if (draft.mls) draft.mls = draft.engine.load(draft.mls.save(), record.pastEpochs)
      break
    case "close":
      end(draft, Status.CLOSED, entry.author)
      break
    case "voided":
      // Whoever is joining begins again where the group is now.
      if (isMember(record))
        throw new ConcordatError("VOIDED", `the commit in entry ${content.value.commitSeq}, which this client has processed, is void`)
      unbuild(record)
  }
  Object.assign(record, after)
}

export function setPastEpochs({ record, group, events }: Draft, pastEpochs: number): void {
  if (pastEpochs > (record.seq > 0n ? record.pastEpochs : PAST_EPOCHS)) events.push(["keysKeptLonger", { group, pastEpochs }])
  record.pastEpochs = pastEpochs
}

const isPending = ({ change }: GroupRecord, message: Uint8Array): boolean =>
  change !== undefined && change.message.length > 0 && isEqual(change.message, message)

/** The state that this client made is in the log: it holds. */
function joined(draft: Draft, epoch: bigint): void {
  const { record, engine } = draft
  draft.mls = engine.load(record.change?.next ?? NOTHING, record.pastEpochs)
  delete record.change
  record.status = Status.ACTIVE
  record.joinedEpoch = epoch
  draft.events.push(["joined", { group: draft.group }])
}

async function committed(draft: Draft, entry: Entry, message: Uint8Array): Promise<void> {
  const { record, group } = draft
  const isOwn = isPending(record, message)
  const tell = (old: readonly MemberKey[], now: MlsGroup) => {
    const change = compareMembers(draft, old, now.members, entry.seq)
    draft.events.push(["commit", { group, seq: Number(entry.seq), epoch: Number(now.epoch), by: nameOf(entry.author), ...change }])
  }
  if (record.status === Status.JOINING) {
    if (!isOwn) return superseded(draft, entry)
    joined(draft, entry.epoch + 1n)
    if (record.knownMembers.length > 0) tell(record.knownMembers, held(draft))
    withdrawInvitations(record, record.knownMembers, held(draft).members)
    record.knownMembers = []
    return
  }
  const before = held(draft)
  if (isOwn) {
    draft.mls = before.advance(record.change?.next ?? NOTHING)
    finishCommit(record)
  } else {
    const { next, added = [] } = await nextState(before, entry, message)
    draft.mls = next
    superseded(draft, entry)
    if (next.isRemoved) tellNewKeys(draft, before.members, added, entry.seq)
    // An own removal has withdrawn the earlier invitations when it was asked for.
    else withdrawInvitations(record, before.members, next.members)
  }
  record.restored = false
  if (draft.mls.isRemoved) return end(draft, record.leaving ? Status.LEFT : Status.REMOVED, entry.author)
  tell(before.members, draft.mls)
  if (draft.mls.successor) return ended(draft, draft.mls.successor, entry.author)
  if (record.leaving) askToLeave(record)
}

async function nextState(mls: MlsGroup, entry: Entry, message: Uint8Array) {
  const stuck = (why: string, cause?: unknown) =>
    new ConcordatError("STUCK", `this client cannot process the commit in entry ${entry.seq}: ${why}`, { seq: `${entry.seq}` }, false, 0, { cause })
  const received = await mls.receive(message).catch((error: Error) => {
    throw stuck(error.message, error)
  })
  if (received.kind !== "handshake") throw stuck("it is its own, and its state does not know of it: was the state restored from a copy?")
  return received
}

/** Somebody else's commit ended the epoch: what this client wants is built again in the new one. */
function superseded({ record, group, events }: Draft, entry: Entry): void {
  if (!record.change || record.change.request.length === 0) return
  unbuild(record)
  events.push(["superseded", { group, seq: Number(entry.seq), by: nameOf(entry.author) }])
}

export function unbuild({ change }: GroupRecord): void {
  if (change) Object.assign(change, { request: NOTHING, message: NOTHING, next: NOTHING })
}

async function proposed(draft: Draft, message: Uint8Array): Promise<void> {
  const { record } = draft
  if (!isMember(record)) return
  const own = record.outbox.findIndex((item) => isEqual(item.message, message))
  if (own >= 0) return void record.outbox.splice(own, 1)
  // One that cannot be processed can be in no valid commit either.
  const received = await held(draft)
    .receive(message)
    .catch(() => undefined)
  if (received?.kind !== "handshake") return
  withdrawInvitations(record, held(draft).members, received.next.members)
  draft.mls = received.next
}

async function said(draft: Draft, entry: Entry, message: Uint8Array): Promise<void> {
  const { record, self } = draft
  // What was said before this client joined is not for it.
  if (!isMember(record) || entry.epoch < record.joinedEpoch) return
  const own = record.outbox.findIndex((item) => isEqual(item.message, message))
  if (own >= 0) {
    const [item] = record.outbox.splice(own, 1)
    if (item) draft.sent.set(item.id, Number(entry.seq + record.numberOffset))
    return heard(draft, entry, self, item?.data ?? NOTHING)
  }
  try {
    const received = await held(draft).receive(message)
    if (received.kind === "handshake") return
    // Any member can add a leaf under any name, or name this client's leaf. Only the owner of a name can submit under it.
    const sender = received.kind === "own" ? self : received.sender
    if (!isEqual(sender, entry.author)) throw new Error(`its leaf says ${nameOf(sender)}, but it was submitted by ${nameOf(entry.author)}`)
    if (received.kind === "own") {
      record.restored = true
      return
    }
    draft.mls = received.next
    heard(draft, entry, received.sender, received.data)
  } catch (cause) {
    const error = new ConcordatError("UNREADABLE", cause instanceof Error ? cause.message : String(cause), {}, false, 0, { cause })
    draft.events.push(["unreadable", { group: draft.group, seq: Number(entry.seq), author: nameOf(entry.author), error }])
  }
}

function heard(draft: Draft, entry: Entry, sender: Uint8Array, data: Uint8Array): void {
  const message = create(MessageSchema, { seq: entry.seq + draft.record.numberOffset, epoch: entry.epoch, sender, data })
  draft.messages.push(message)
  draft.events.push(["message", { group: draft.group, ...toChatMessage(message, draft.self) }])
}

export const toChatMessage = ({ seq, epoch, sender, data }: Message, self: Uint8Array): ChatMessage => ({
  seq: Number(seq),
  epoch: Number(epoch),
  sender: nameOf(sender),
  person: personOf(nameOf(sender)),
  device: deviceOf(nameOf(sender)),
  isOwn: isEqual(sender, self) || (deviceOf(nameOf(sender)) !== undefined && personOf(nameOf(sender)) === nameOf(self)),
  data,
  text: new TextDecoder().decode(data),
})

/** The commit after the state that this client holds is void. `messages` were sent in this epoch and before, and came meanwhile. */
export async function wentBack(draft: Draft, { messages, at }: Back): Promise<void> {
  for (const entry of messages) {
    if (entry.content?.content.case === "application") await said(draft, entry, entry.content.content.value.message)
  }
  Object.assign(draft.record, at, { afterVoid: at.seq })
}

/** The group has ended for another one. Its last state is kept, because the Welcome to that one needs it. */
function ended(draft: Draft, next: Uint8Array, by: Uint8Array): void {
  const last = draft.mls
  end(draft, Status.CLOSED, by)
  draft.mls = last
  draft.record.nextGroup = next
}

/** Membership is over: the keys go, and so does what was never sent. */
export function end(draft: Draft, status: Status.LEFT | Status.REMOVED | Status.CLOSED, by: Uint8Array): void {
  const { record, group } = draft
  draft.mls = undefined
  Object.assign(record, { status, outbox: [], leaving: false, restored: false, knownMembers: [] })
  delete record.change
  delete record.deferred
  const reason = status === Status.CLOSED ? "closed" : status === Status.LEFT ? "left" : "removed"
  draft.events.push(["left", { group, reason, by: nameOf(by) }])
}

/** Puts a new proposal to remove this client in the outbox; one holds for a single epoch. */
export function askToLeave(record: GroupRecord): void {
  record.leaving = true
  record.outbox = [...record.outbox.filter(({ data }) => data !== undefined), create(OutgoingSchema, { id: record.nextOutgoing++ })]
}

export function held({ mls, record }: Draft): MlsGroup {
  if (mls && isMember(record)) return mls
  const why = {
    [Status.UNSPECIFIED]: "it does not know the group",
    [Status.JOINING]: "it is still joining; try again when it is a member",
    [Status.ACTIVE]: "its state is lost; join again",
    [Status.LEFT]: "it has left; ask a member to invite it again",
    [Status.REMOVED]: "it was removed; ask a member to invite it again",
    [Status.CLOSED]: "the group was closed; create a new one",
  }[record.status]
  throw new ConcordatError("NOT_A_MEMBER", `this client is no member: ${why}`)
}
