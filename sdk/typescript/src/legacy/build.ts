// What goes to the log next: a commit, or the first message that waits. Both are stored before they are sent.
import { create, toBinary } from "@bufbuild/protobuf"
import { type Change, ChangeSchema, type Group as GroupRecord, type Outgoing } from "../../gen/concordat/client/v1/state_pb.js"
import { SubmitRequestSchema } from "../../gen/concordat/gateway/v1/gateway_pb.js"
import { isEqual, nameOf } from "../bytes.js"
import { personOf } from "../people.js"
import { type Draft, held } from "./apply.js"

/** A change that the program has asked for, by client ids. */
export interface Wanted {
  readonly add: Uint8Array[]
  readonly remove: Uint8Array[]
  readonly update: boolean
}

const has = (ids: readonly Uint8Array[], id: Uint8Array) => ids.some((other) => isEqual(other, id))

/** Takes whom `wanted` names out of the deferred changes, because the newer wish counts. `isDeferred`: it goes there itself. */
export function defer(record: GroupRecord, wanted: Wanted, isDeferred: boolean): void {
  const stays = (id: Uint8Array) => !has(wanted.add, id) && !has(wanted.remove, id)
  const old = record.deferred ?? create(ChangeSchema)
  const add = [...old.add.map(({ clientId }) => clientId).filter(stays), ...(isDeferred ? wanted.add : [])]
  const remove = [...old.remove.filter(stays), ...(isDeferred ? wanted.remove : [])]
  const update = wanted.update ? isDeferred : old.update
  if (add.length === 0 && remove.length === 0 && !update) delete record.deferred
  else record.deferred = create(ChangeSchema, { add: add.map((clientId) => ({ clientId })), remove, update })
}

/** Whether an invitation of this client is among the deferred changes. */
export function isAwaited({ deferred }: GroupRecord, id: Uint8Array): boolean {
  return deferred?.add.some(({ clientId }) => isEqual(clientId, id)) ?? false
}

/** Whether the stored change does all that is wanted. */
export function isUnderWay({ change }: GroupRecord, { add, remove, update }: Wanted): boolean {
  const added = change?.add.map(({ clientId }) => clientId) ?? []
  return add.every((id) => has(added, id)) && remove.every((id) => has(change?.remove ?? [], id)) && (!update || change?.update === true)
}

/** Builds what this client wants in the epoch that the group is in now; nothing, if nothing of it is left to do. */
export async function build(draft: Draft): Promise<Change | undefined> {
  const { record, engine } = draft
  const { change } = record
  if (!change || change.request.length > 0) return change
  const mls = held(draft)
  const leavesOf = (client: Uint8Array) => mls.members.filter(({ clientId }) => isEqual(clientId, client))
  // A person goes with all its devices, which may have come in by themselves.
  const gone = new Set(change.remove.map(nameOf))
  const goes = (client: string) => gone.has(client) || gone.has(personOf(client))
  const remove = new Set(mls.members.filter(({ clientId }) => gone.size > 0 && goes(nameOf(clientId))).map(({ leaf }) => leaf))
  const add: Uint8Array[] = []
  const recipients: { clientId: Uint8Array; keyPackageRef: Uint8Array }[] = []
  for (const { clientId, keyPackage } of change.add) {
    const { ref, signatureKey } = await engine.readKeyPackage(keyPackage)
    const old = leavesOf(clientId)
    if (old.some((member) => !member.isLeaving && !remove.has(member.leaf) && isEqual(member.signatureKey, signatureKey))) continue
    for (const { leaf } of old) remove.add(leaf)
    add.push(keyPackage)
    recipients.push({ clientId, keyPackageRef: ref })
  }
  if (add.length === 0 && remove.size === 0 && !change.update && !mls.hasCommittable) {
    delete record.change
    return undefined
  }
  const { message, welcome, groupInfo, next, isMembersOnly } = await mls.commit(add, [...remove])
  const request = create(SubmitRequestSchema, { message, welcome, groupInfo, recipients, parentStateId: record.stateId, membersOnly: isMembersOnly })
  return Object.assign(change, { request: toBinary(SubmitRequestSchema, request), message, next: next.save() })
}

/** The first thing in the outbox, encrypted. */
export async function encryptNext(
  draft: Draft,
  until: bigint | undefined,
): Promise<Outgoing | "nothing" | "commit first" | "remove first" | "finish first"> {
  const { record } = draft
  const [item] = record.outbox
  if (!item || (until !== undefined && item.id > until)) return "nothing"
  const mls = held(draft)
  if (item.message.length > 0) return item
  // What was written after a removal is not for the removed member.
  if (record.change?.remove.length) return "finish first"
  if (record.deferred?.remove.length) return "remove first"
  if (record.restored || (item.data && mls.hasProposals)) return "commit first"
  const made = item.data ? await mls.encrypt(item.data) : await mls.proposeToLeave()
  draft.mls = made.next
  return Object.assign(item, { message: made.message, epoch: record.epoch, stateId: record.stateId })
}
