// A commit that nobody can process: members say so, and the group is in the state before it again.
import type { Entry } from "../../gen/concordat/log/v1/log_pb.js"
import { isEqual } from "../bytes.js"
import { toConcordatError } from "../error.js"
import { follow, type Position } from "./chain.js"
import type { Gateway } from "./gateway.js"

/** How long a client waits for others who cannot process the commit either, before it comes back by an external commit. */
const REPORT_TIMEOUT_MS = 5_000
const PAUSE_MS = 250

/** Where the group is after a commit was void, and what came meanwhile and holds. */
export interface Back {
  readonly messages: readonly Entry[]
  readonly at: Position
}

/** Says that this client cannot process the commit in entry `commitSeq`. Returns whether enough members do. */
export async function isVoid(gateway: Gateway, groupId: Uint8Array, commitSeq: bigint): Promise<boolean> {
  const deadline = Date.now() + REPORT_TIMEOUT_MS
  do {
    try {
      const { voidSeq } = await gateway.call((api, options) => api.reportCommit({ groupId, commitSeq }, options))
      if (voidSeq > 0n) return true
    } catch (cause) {
      if (gateway.isWorthRepeating(toConcordatError(cause))) throw cause
      return false
    }
    await gateway.pause(PAUSE_MS)
  } while (Date.now() < deadline)
  return false
}

/** Reads on from the state that a client holds to the entry that leads back to it. Nothing if there is none. */
export async function findBack(held: Position, commitSeq: bigint, read: (after: Position) => Promise<readonly Entry[]>): Promise<Back | undefined> {
  const messages: Entry[] = []
  let at = held
  for (;;) {
    const entries = await read(at)
    if (entries.length === 0) return undefined
    for (const entry of entries) {
      at = await follow(at, entry)
      const content = entry.content?.content
      if (content?.case === "application" && entry.epoch <= held.epoch) messages.push(entry)
      if (content?.case !== "voided" || content.value.commitSeq > commitSeq) continue
      return at.epoch === held.epoch && isEqual(at.stateId, held.stateId) ? { messages, at } : undefined
    }
  }
}
