// Every hash of a group's log, recomputed: what a gateway shows is checked, never believed.
//
// All are SHA-256 over a label and the parts in order. Labels and byte strings are preceded by their length; lengths and numbers are 8 bytes,
// big-endian; ids and hashes are 32 bytes as they are.
import type { Content, Entry, Policy } from "../../gen/concordat/log/v1/log_pb.js"
import { type Bytes, concat, isEqual, utf8 } from "../bytes.js"
import { ConcordatError } from "../error.js"

/** A place in a group's log. */
export interface Position {
  readonly seq: bigint
  /** Chain hash of the entry `seq`; empty in front of the first one. */
  readonly chainHash: Uint8Array
  readonly epoch: bigint
  /** The group's state after the entry; empty where it is not known yet. */
  readonly stateId: Uint8Array
}

const START = new Uint8Array(32)
/** For how many epochs after their own application messages are accepted in a group that has chosen nothing. */
export const PAST_EPOCHS = 5
const TAGS = { create: 1, proposal: 2, commit: 3, application: 4, policyChange: 5, close: 6, voided: 10 } as const

class Parts {
  readonly #parts: Uint8Array[] = []

  constructor(label: string) {
    this.bytes(utf8(label))
  }

  fixed(bytes: Uint8Array): this {
    this.#parts.push(bytes)
    return this
  }

  int(value: bigint | number): this {
    const bytes = new Uint8Array(8)
    new DataView(bytes.buffer).setBigUint64(0, BigInt(value))
    return this.fixed(bytes)
  }

  bytes(bytes: Uint8Array): this {
    return this.int(bytes.length).fixed(bytes)
  }

  async hash(): Promise<Bytes> {
    return new Uint8Array(await crypto.subtle.digest("SHA-256", concat(this.#parts)))
  }
}

/** The state in which a group begins. */
export const createStateId = (groupId: Uint8Array, epoch: bigint, groupInfo: Uint8Array): Promise<Bytes> =>
  new Parts("concordat create v1").bytes(groupId).int(epoch).bytes(groupInfo).hash()

/** The state that a commit leads to. */
export const commitStateId = (parent: Uint8Array, commit: Uint8Array): Promise<Bytes> =>
  new Parts("concordat commit v1").fixed(parent).bytes(commit).hash()

/** The chain hash of an entry, given that of the entry before it. */
export function chainHash(previous: Uint8Array, entry: Entry): Promise<Bytes> {
  const content = entry.content?.content
  if (!content?.case || !(content.case in TAGS)) throw broken(entry, "carries nothing that this client knows; use a newer version")
  const parts = new Parts("concordat chain v1")
    .fixed(previous.length > 0 ? previous : START)
    .int(entry.seq)
    .int(TAGS[content.case as keyof typeof TAGS])
    .int(entry.epoch)
    .fixed(entry.stateId)
    .bytes(entry.author)
  return contentParts(parts, content).hash()
}

function contentParts(parts: Parts, content: Content["content"]): Parts {
  switch (content.case) {
    case "create": {
      const { kind, policy, groupInfo } = content.value
      return retentionParts(
        parts
          .int(kind)
          .int(policy?.pastEpochs ?? PAST_EPOCHS)
          .bytes(groupInfo),
        policy,
      )
    }
    case "commit": {
      const { message, welcome, groupInfo, recipients } = content.value
      parts.bytes(message).bytes(welcome).bytes(groupInfo).int(recipients.length)
      for (const { clientId, keyPackageRef } of recipients) parts.bytes(clientId).bytes(keyPackageRef)
      return parts
    }
    case "proposal":
    case "application":
      return parts.bytes(content.value.message)
    case "policyChange": {
      const { policy } = content.value
      parts.int(policy?.pastEpochs ?? PAST_EPOCHS)
      if (policy?.turns) {
        parts.int(policy.turns.turnMs).int(policy.turns.order.length)
        for (const client of policy.turns.order) parts.bytes(client)
      }
      return retentionParts(parts, policy)
    }
    case "voided": {
      const { commitSeq, reportedBy } = content.value
      parts.int(commitSeq).int(reportedBy.length)
      for (const client of reportedBy) parts.bytes(client)
      return parts
    }
    default:
      return parts
  }
}

function retentionParts(parts: Parts, policy: Policy | undefined): Parts {
  if (!policy || (policy.retainEntries === 0n && policy.retainHours === 0)) return parts
  return parts.int(policy.retainEntries).int(policy.retainHours)
}

/** Checks that an entry follows from what came before it, and returns the position after it. */
export async function follow(before: Position, entry: Entry): Promise<Position> {
  if (entry.seq !== before.seq + 1n) throw broken(entry, `came where entry ${before.seq + 1n} was expected`)
  if (!isEqual(await chainHash(before.chainHash, entry), entry.chainHash)) throw broken(entry, "has a chain hash that its contents do not give")
  const after = { seq: entry.seq, chainHash: entry.chainHash }
  const content = entry.content?.content
  // Where a group begins, and where it is again after a commit was void.
  if (content?.case === "create" || content?.case === "voided") return { ...after, epoch: entry.epoch, stateId: entry.stateId }
  if (content?.case !== "commit") return { ...after, epoch: before.epoch, stateId: before.stateId }
  if (entry.epoch !== before.epoch) throw broken(entry, `ends epoch ${entry.epoch}, but the epoch is ${before.epoch}`)
  if (!isEqual(await commitStateId(before.stateId, content.value.message), entry.stateId)) {
    throw broken(entry, "states another group state than its commit leads to")
  }
  return { ...after, epoch: entry.epoch + 1n, stateId: entry.stateId }
}

const broken = (entry: Entry, what: string) => new ConcordatError("LOG_REJECTED", `entry ${entry.seq} ${what}: do not trust this log`)
