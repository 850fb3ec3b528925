// What a new state of a group changes for its user: who has come and gone, and which keys are new.
import { create } from "@bufbuild/protobuf"
import { MemberKeySchema } from "../../gen/concordat/client/v1/state_pb.js"
import { hex, nameOf } from "../bytes.js"
import type { MemberKey } from "../engine.js"
import type { Draft } from "./apply.js"

/** Removed members whose keys are remembered, and key changes that are kept. The record is written with every message. */
const FORMER_MEMBERS = 64
const KEY_CHANGES = 64

export const stored = ({ clientId, signatureKey }: MemberKey, seq = 0n) => create(MemberKeySchema, { clientId, signatureKey, seq })

const ids = (members: readonly MemberKey[]) => new Set(members.map(({ clientId }) => hex(clientId)))
const both = ({ clientId, signatureKey }: MemberKey) => `${hex(clientId)} ${hex(signatureKey)}`

/** Tells of leaves in `after` that are not in `before`, under a name that has or had another key. */
export function tellNewKeys({ record, group, events }: Draft, before: readonly MemberKey[], after: readonly MemberKey[], seq: bigint): void {
  const old = new Set(before.map(both))
  const keys = new Map<string, Set<string>>()
  for (const { clientId, signatureKey } of [...before, ...record.formerMembers, ...after]) {
    keys.set(hex(clientId), (keys.get(hex(clientId)) ?? new Set<string>()).add(hex(signatureKey)))
  }
  for (const member of after) {
    if (old.has(both(member)) || keys.get(hex(member.clientId))?.size === 1) continue
    record.keyChanges = [...record.keyChanges, stored(member, seq)].slice(-KEY_CHANGES)
    events.push(["keyChanged", { group, member: nameOf(member.clientId), signatureKey: member.signatureKey, seq: Number(seq) }])
  }
}

/** Tells of new keys, remembers who has gone, and returns who has come and gone. */
export function compareMembers(draft: Draft, before: readonly MemberKey[], after: readonly MemberKey[], seq: bigint) {
  const { record } = draft
  tellNewKeys(draft, before, after, seq)
  const without = (members: readonly MemberKey[], others: Set<string>) => members.filter(({ clientId }) => !others.has(hex(clientId)))
  const [added, removed] = [without(after, ids(before)), without(before, ids(after))]
  record.formerMembers = [...without(record.formerMembers, ids(after)), ...removed].map((member) => stored(member)).slice(-FORMER_MEMBERS)
  const names = (members: readonly MemberKey[]) => [...new Set(members.map(({ clientId }) => nameOf(clientId)))]
  return { added: names(added), removed: names(removed) }
}
