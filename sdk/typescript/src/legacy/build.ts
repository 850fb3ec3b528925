// What goes to the log next: a commit, or the first message that waits. Both are stored before they are sent.
import { create, toBinary } from "@bufbuild/protobuf"
import type { Change, Outgoing } from "../../gen/concordat/client/v1/state_pb.js"
import { SubmitRequestSchema } from "../../gen/concordat/gateway/v1/gateway_pb.js"
import { isEqual } from "../bytes.js"
import { type Draft, held } from "./apply.js"
import { covers, finishCommit } from "./deferred.js"

/** Builds what this client wants in the epoch that the group is in now; nothing, if nothing of it is left to do. */
export async function build(draft: Draft): Promise<Change | undefined> {
  const { record, engine } = draft
  const { change } = record
  if (!change || change.request.length > 0) return change
  const mls = held(draft)
  const leavesOf = (client: Uint8Array) => mls.members.filter(({ clientId }) => isEqual(clientId, client))
  const goes = covers(change.remove)
  const remove = new Set(mls.members.filter(({ clientId }) => goes(clientId)).map(({ leaf }) => leaf))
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
    finishCommit(record)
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
