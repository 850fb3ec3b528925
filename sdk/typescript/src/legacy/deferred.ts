// The changes that the program has asked for, and that the log does not have yet.
//
// A change is stored when its call begins, so whatever the client learns from then on finds it. It is taken out only when it is made, when
// it is refused itself, or when a later removal withdraws it. An invitation beside a removal of the same client is therefore the later one,
// and removals are made first.
import { create } from "@bufbuild/protobuf"
import { type Change, Change_Kind, ChangeSchema, type Group as GroupRecord } from "../../gen/concordat/client/v1/state_pb.js"
import { hex, isEqual, nameOf } from "../bytes.js"
import type { MlsMember } from "../engine.js"
import { personOf } from "../people.js"

/** A change that the program has asked for, by client ids. */
export interface Wanted {
  add: Uint8Array[]
  readonly remove: Uint8Array[]
  readonly update: boolean
}

export const has = (ids: readonly Uint8Array[], id: Uint8Array): boolean => ids.some((other) => isEqual(other, id))

/** Whether a removal of `removed` covers a client. A person goes with all its devices, which may have come in by themselves. */
export function covers(removed: readonly Uint8Array[]): (id: Uint8Array) => boolean {
  const names = new Set(removed.map(nameOf))
  return (id) => names.size > 0 && (names.has(nameOf(id)) || names.has(personOf(nameOf(id))))
}

export const wantedBy = ({ add, remove, update }: Change = create(ChangeSchema)): Wanted => ({
  add: add.map(({ clientId }) => clientId),
  remove,
  update,
})

const minus = ({ add, remove, update }: Wanted, other: Wanted): Wanted => ({
  add: add.filter((id) => !has(other.add, id)),
  remove: remove.filter((id) => !has(other.remove, id)),
  update: update && !other.update,
})

function store(record: GroupRecord, { add, remove, update }: Wanted): void {
  if (add.length === 0 && remove.length === 0 && !update) delete record.deferred
  else record.deferred = create(ChangeSchema, { add: add.map((clientId) => ({ clientId })), remove, update })
}

/** Stores a change. Returns the part of it that was not stored before. */
export function defer(record: GroupRecord, wanted: Wanted): Wanted {
  withdraw(record, covers(wanted.remove))
  // The pending commit may be in the log already, and then does not make what is asked for now.
  if (record.change) {
    const { remove, update } = minus(wantedBy(record.change), wanted)
    Object.assign(record.change, { remove, update })
  }
  const old = wantedBy(record.deferred)
  const fresh = minus(wanted, old)
  store(record, { add: [...old.add, ...fresh.add], remove: [...old.remove, ...fresh.remove], update: old.update || fresh.update })
  return fresh
}

/** Takes out a change that is made or refused. */
export function settle(record: GroupRecord, wanted: Wanted): void {
  store(record, minus(wantedBy(record.deferred), wanted))
}

/** The pending commit is in the log, or has nothing left to do. */
export function finishCommit(record: GroupRecord): void {
  settle(record, wantedBy(record.change))
  delete record.change
}

/** The pending commit is refused or cannot be built. If the cause may be an invitation or one of several removals, the caller decides. */
export function refuseCommit(record: GroupRecord): void {
  const { remove, update } = wantedBy(record.change)
  settle(record, { add: [], remove: remove.length === 1 ? remove : [], update })
  delete record.change
}

/** The state that the pending commit was made for is replaced. Older versions have stored its changes nowhere else. */
export function dropCommit(record: GroupRecord): void {
  const { change, deferred } = record
  delete record.change
  if (change?.kind !== Change_Kind.COMMIT) return
  store(record, wantedBy(change))
  defer(record, wantedBy(deferred))
}

export function withdraw(record: GroupRecord, isGone: (id: Uint8Array) => boolean): void {
  if (record.change) record.change.add = record.change.add.filter(({ clientId }) => !isGone(clientId))
  settle(record, { add: wantedBy(record.deferred).add.filter(isGone), remove: [], update: false })
}

type Members = readonly Pick<MlsMember, "clientId" | "isLeaving">[]

/** An invitation must not undo a later removal or request to leave, of the same client or person. A leaving member can be invited again. */
export function withdrawInvitations(record: GroupRecord, before: Members, after: Members): void {
  for (const keyOf of [hex, (id: Uint8Array) => personOf(nameOf(id))]) {
    const staying = (members: Members) => new Set(members.filter(({ isLeaving }) => !isLeaving).map(({ clientId }) => keyOf(clientId)))
    const [stayed, stays] = [staying(before), staying(after)]
    withdraw(record, (id) => stayed.has(keyOf(id)) && !stays.has(keyOf(id)))
  }
}
