// Reads format 1 of a state file.
//
// It begins with a line that names the format. Each write follows as a record: the length of its payload (4 bytes, big-endian), the first 8
// bytes of the payload's SHA-256, and the payload.
import { fromBinary } from "@bufbuild/protobuf"
import { WriteSchema } from "../../gen/concordat/client/v1/state_pb.js"
import { ConcordatError } from "../error.js"
import { checksum, damaged } from "./indexed.js"

const HEADER = Buffer.from("concordat client 1\n")
const RECORD_HEADER_BYTES = 12

/** A file that ends within the first line is empty. */
export function readAppended(path: string, stored: Buffer): Map<string, Uint8Array> {
  if (!stored.subarray(0, HEADER.length).equals(HEADER.subarray(0, stored.length))) {
    throw new ConcordatError("STATE_UNKNOWN", `${path} is not the state of such a client, or was written by a newer version`)
  }
  const values = new Map<string, Uint8Array>()
  for (let at = HEADER.length; at < stored.length;) {
    const payload = recordAt(stored, at)
    // The last write did not end: nobody was told that it did.
    if (!payload && isTorn(stored, at)) break
    if (!payload) throw damaged(path, at)
    for (const { key, value } of fromBinary(WriteSchema, payload).changes) {
      if (value) values.set(key, value)
      else values.delete(key)
    }
    at += RECORD_HEADER_BYTES + payload.length
  }
  return values
}

function recordAt(stored: Buffer, at: number): Buffer | undefined {
  if (stored.length < at + RECORD_HEADER_BYTES) return undefined
  const begin = at + RECORD_HEADER_BYTES
  const payload = stored.subarray(begin, begin + stored.readUInt32BE(at))
  return checksum(payload).equals(stored.subarray(at + 4, begin)) ? payload : undefined
}

/** Whether what follows can be a single write that a crash cut short: it goes up to the end of the file, or the end was never filled. */
function isTorn(stored: Buffer, at: number): boolean {
  if (stored.length < at + RECORD_HEADER_BYTES) return true
  const length = stored.readUInt32BE(at)
  return at + RECORD_HEADER_BYTES + length >= stored.length || (length === 0 && stored.subarray(at).every((byte) => byte === 0))
}
