// Checks a Welcome against the log. No server can read a Welcome, so its sender can put any tree into it.

import type { PendingWelcome } from "../../gen/concordat/log/v1/log_pb.js"
import { isEqual } from "../bytes.js"
import type { MlsGroup } from "../engine.js"
import { ConcordatError } from "../error.js"
import type { Gateway } from "./gateway.js"

const NONE: Uint8Array = new Uint8Array()

/** Throws unless `joined` is the state after the entry that the Welcome was submitted with. */
export async function checkWelcome(gateway: Gateway, { groupId, seq, chainHash }: PendingWelcome, joined: MlsGroup): Promise<void> {
  if (!joined.matches) return
  const unusable = (why: string) => new ConcordatError("WELCOME_UNUSABLE", `a Welcome ${why}: invite this client again`)
  const cursor = { chain: { case: "canonical" as const, value: { seq: seq - 1n } } }
  const { entries } = await gateway.call((api, options) => api.readEntries({ groupId, cursor, maxEntries: 1, linearizable: true }, options))
  const content = entries.find((entry) => isEqual(entry.chainHash, chainHash))?.content?.content
  if (content?.case !== "commit" && content?.case !== "create") throw unusable("does not match the entry that it names")
  const commit = content.case === "commit" ? content.value.message : NONE
  // A lean commit is stored without its Welcome and GroupInfo. An older gateway returns the tree instead of the GroupInfo.
  const isLean = content.case === "commit" && content.value.welcome.length === 0
  const { groupInfo, ratchetTree } = isLean
    ? await gateway.call((api, options) => api.getRatchetTree({ groupId, seq, omitTree: true }, options))
    : { groupInfo: content.value.groupInfo, ratchetTree: NONE }
  if (!joined.matches({ commit, groupInfo, ratchetTree })) throw unusable("does not lead to the state that the group's log has accepted")
}
