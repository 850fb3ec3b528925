// The hashes that a reader verifies: docs/reference/client-protocol.md#verifying-the-log
import { createHash } from "node:crypto"
import type { Content, Entry, Policy } from "../../gen/concordat/log/v1/log_pb.js"

export const hex = (value: Uint8Array): string => Buffer.from(value).toString("hex")

function int(value: number | bigint): Uint8Array {
  const encoded = Buffer.alloc(8)
  encoded.writeBigUInt64BE(BigInt(value))
  return encoded
}
const bytes = (value: Uint8Array): Uint8Array => Buffer.concat([int(value.length), value])
const list = (items: Uint8Array[]): Uint8Array => Buffer.concat([int(items.length), ...items])
const hash = (label: string, ...parts: Uint8Array[]): Uint8Array =>
  createHash("sha256")
    .update(Buffer.concat([bytes(Buffer.from(label)), ...parts]))
    .digest()

/** The id of a commit, a proposal or a message that was made in the state `parent`. A commit's id is also that of the next state. */
export const entryId = (kind: "commit" | "proposal" | "application", parent: Uint8Array, message: Uint8Array): Uint8Array =>
  hash(`concordat ${kind} v1`, parent, bytes(message))

const pastEpochs = (policy?: Policy): Uint8Array => int(policy?.pastEpochs ?? 5)
const turns = (policy?: Policy): Uint8Array[] => (policy?.turns ? [int(policy.turns.turnMs), list(policy.turns.order.map(bytes))] : [])
const retention = (policy?: Policy): Uint8Array[] =>
  policy?.retainEntries || policy?.retainHours ? [int(policy.retainEntries), int(policy.retainHours)] : []

function kindAndParts(content?: Content): [number, ...Uint8Array[]] {
  const { case: kind, value } = content?.content ?? { case: undefined }
  switch (kind) {
    case "create":
      return [1, int(value.kind), pastEpochs(value.policy), bytes(value.groupInfo), ...retention(value.policy)]
    case "proposal":
      return [2, bytes(value.message)]
    case "commit": {
      const recipients = value.recipients.map((to) => Buffer.concat([bytes(to.clientId), bytes(to.keyPackageRef)]))
      return [3, bytes(value.message), bytes(value.welcome), bytes(value.groupInfo), list(recipients)]
    }
    case "application":
      return [4, bytes(value.message)]
    case "policyChange":
      return [5, pastEpochs(value.policy), ...turns(value.policy), ...retention(value.policy)]
    case "close":
      return [6]
    case "side":
      return [7, int(7), list(value.ids), list(value.owed)]
    case "late":
      return [8, int(8), list(value.ids)]
    case "stable":
      return [9, int(9), int(value.position)]
    case "voided":
      return [10, int(value.commitSeq), list(value.reportedBy.map(bytes))]
    default:
      throw new Error("the entry has an unknown kind: generate the stubs from newer .proto files")
  }
}

/** How far a member has read the log. `Accepted`, `PendingWelcome` and `Entry` all have these fields. */
export interface Position {
  readonly seq: bigint
  readonly chainHash: Uint8Array
  readonly stateId: Uint8Array
}

/** Checks that an entry follows a position, and returns the position after it. */
export function verify(after: Position, entry: Entry): Position {
  const [kind, ...parts] = kindAndParts(entry.content)
  const seq = after.seq + 1n
  const chainHash = hash("concordat chain v1", after.chainHash, int(seq), int(kind), int(entry.epoch), entry.stateId, bytes(entry.author), ...parts)
  if (hex(chainHash) !== hex(entry.chainHash)) throw new Error(`entry ${seq} has a wrong chain hash: do not trust this log`)

  const content = entry.content?.content
  if (content?.case === "commit" && hex(entryId("commit", after.stateId, content.value.message)) !== hex(entry.stateId)) {
    throw new Error(`commit ${seq} has a wrong state id: do not trust this log`)
  }
  // A message can be from an older state.
  const changesState = content?.case === "create" || content?.case === "commit" || content?.case === "voided"
  return { seq, chainHash, stateId: changesState ? entry.stateId : after.stateId }
}
