// The changes that the program has asked for, and that no commit carries yet.
//
// From its call until it is made, refused or withdrawn, a change is stored either in `deferred` or in `change`. Whatever the client learns in
// between therefore finds it.
import { create } from "@bufbuild/protobuf"
import { type Change, Change_Kind, ChangeSchema, type Group as GroupRecord } from "../../gen/concordat/client/v1/state_pb.js"
import { hex, isEqual } from "../bytes.js"
import type { MlsMember } from "../engine.js"

/** A change that the program has asked for, by client ids. */
export interface Wanted {
  readonly add: Uint8Array[]
  readonly remove: Uint8Array[]
  readonly update: boolean
}

const has = (ids: readonly Uint8Array[], id: Uint8Array) => ids.some((other) => isEqual(other, id))
const without = (ids: readonly Uint8Array[], others: readonly Uint8Array[]) => ids.filter((id) => !has(others, id))

export const wantedBy = ({ add, remove, update }: Change = create(ChangeSchema)): Wanted => ({
  add: add.map(({ clientId }) => clientId),
  remove,
  update,
})

function store(record: GroupRecord, { add, remove, update }: Wanted): void {
  if (add.length === 0 && remove.length === 0 && !update) delete record.deferred
  else record.deferred = create(ChangeSchema, { add: add.map((clientId) => ({ clientId })), remove, update })
}

/** Stores a change. It replaces older ones for the same clients. */
export function defer(record: GroupRecord, { add, remove, update }: Wanted): void {
  const [old, named] = [wantedBy(record.deferred), [...add, ...remove]]
  store(record, { add: [...without(old.add, named), ...add], remove: [...without(old.remove, named), ...remove], update: update || old.update })
}

/** Takes a change out, because a commit carries it now or because it was refused. */
export function settle(record: GroupRecord, { add, remove, update }: Wanted): void {
  const old = wantedBy(record.deferred)
  store(record, { add: without(old.add, add), remove: without(old.remove, remove), update: old.update && !update })
}

/** Lets a new commit carry deferred changes, apart from the invitations that were withdrawn while their KeyPackages were claimed. */
export function takeOn(record: GroupRecord, change: Change): void {
  const awaited = wantedBy(record.deferred).add
  change.add = change.add.filter(({ clientId }) => has(awaited, clientId))
  settle(record, wantedBy(change))
}

/** The state that the pending commit was made for is replaced, so its changes are deferred again. */
export function dropCommit(record: GroupRecord): void {
  if (record.change?.kind === Change_Kind.COMMIT) {
    const newer = wantedBy(record.deferred)
    store(record, wantedBy(record.change))
    defer(record, newer)
  }
  delete record.change
}

type Members = readonly Pick<MlsMember, "clientId" | "isLeaving">[]

/** An invitation must not undo a later removal or request to leave. Whoever has asked to leave can be invited meanwhile. */
export function withdrawInvitations(record: GroupRecord, before: Members, after: Members): void {
  const staying = (members: Members) => new Set(members.filter(({ isLeaving }) => !isLeaving).map(({ clientId }) => hex(clientId)))
  const [stayed, stays] = [staying(before), staying(after)]
  const isGone = (id: Uint8Array) => stayed.has(hex(id)) && !stays.has(hex(id))
  if (record.change) record.change.add = record.change.add.filter(({ clientId }) => !isGone(clientId))
  settle(record, { add: wantedBy(record.deferred).add.filter(isGone), remove: [], update: false })
}
