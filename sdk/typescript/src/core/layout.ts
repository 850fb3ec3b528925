// How the core's SQLite database lies in a store. Numbers in keys have 8 hex digits, and those in values are big-endian.
//
// "page/N"  2048 bytes of the database, as of the last checkpoint.
// "log/N"   What one step has changed since then. Each patch has a page's number (4 bytes), an offset (2), a length (2), and the new bytes.
//           If the top bit of the length is set, a page and an offset follow instead, where those bytes were before the step.
// "head"    The size of the database (8 bytes), the number of pages in the store (4), and that of log records (4).
// "opening" Numbers of pages, 4 bytes each: see opening.ts.
// "block/N" In format 2, 256 bytes of the database. A migration replaces them by pages, from the first on.
import type { Store } from "../store.js"

export const PAGE_BYTES = 2048
export const BLOCK_BYTES = 256
/** The blocks whose keys differ only in their last three digits. */
export const BATCH_BLOCKS = 0x1000
/** The pages whose keys differ only in their last two digits. */
const BATCH_PAGES = 0x100
export const HEAD = "head"
export const OPENING = "opening"
/** Never has a value. Deleting anything makes a store drop the old values that it may still have. */
export const ERASED = "erased"
const PATCH_HEADER_BYTES = 8
const PLACE_BYTES = 6
const IS_COPY = 0x8000
const HEAD_BYTES = 16

export type Change = [key: string, value: Uint8Array | undefined]

export interface Head {
  readonly size: number
  readonly pages: number
  readonly records: number
}

interface Place {
  readonly page: number
  readonly offset: number
}

export type Patch = Place & ({ readonly bytes: Uint8Array } | { readonly from: Place; readonly length: number })

export const hexOf = (number: number): string => number.toString(16).padStart(8, "0")
export const pageKey = (number: number): string => `page/${hexOf(number)}`
export const logKey = (number: number): string => `log/${hexOf(number)}`
export const blockKey = (number: number): string => `block/${hexOf(number)}`
const viewOf = (bytes: Uint8Array) => new DataView(bytes.buffer, bytes.byteOffset, bytes.length)

export function encodeHead({ size, pages, records }: Head): Change {
  const bytes = new Uint8Array(HEAD_BYTES)
  viewOf(bytes).setBigUint64(0, BigInt(size))
  viewOf(bytes).setUint32(8, pages)
  viewOf(bytes).setUint32(12, records)
  return [HEAD, bytes]
}

export function decodeHead(bytes: Uint8Array | undefined): Head | undefined {
  if (bytes?.length !== HEAD_BYTES) return undefined
  const view = viewOf(bytes)
  return { size: Number(view.getBigUint64(0)), pages: view.getUint32(8), records: view.getUint32(12) }
}

/** The prefixes of all keys but "identity". Without the `largeParts`, their size does not depend on the history. */
export const SMALL_PARTS = ["page/", "block/", "log/", OPENING, HEAD]

/** The prefixes of the database's keys, for at most 1 MiB each. A caller that removes them in this order finds the rest again. */
export async function largeParts(store: Store): Promise<string[]> {
  const { size = 0, pages = 0 } = decodeHead(await store.get(HEAD)) ?? {}
  const blocks: string[] = []
  for (let first = size / BLOCK_BYTES; await store.get(blockKey(first)); first += BATCH_BLOCKS) blocks.push(blockKey(first).slice(0, -3))
  // Otherwise they are all removed, or the head is damaged.
  const hasLastPage = pages > 0 && (await store.get(pageKey(pages - 1)))
  const batches = Array.from({ length: hasLastPage ? Math.ceil(pages / BATCH_PAGES) : 0 }, (_, batch) => pageKey(batch * BATCH_PAGES).slice(0, -2))
  return [...batches, ...blocks.reverse()]
}

const sizeOf = (patch: Patch) => PATCH_HEADER_BYTES + ("bytes" in patch ? patch.bytes.length : PLACE_BYTES)

export function encodePatches(patches: Patch[]): Uint8Array {
  const record = new Uint8Array(patches.reduce((sum, patch) => sum + sizeOf(patch), 0))
  const view = viewOf(record)
  const setPlace = (at: number, { page, offset }: Place) => {
    view.setUint32(at, page)
    view.setUint16(at + 4, offset)
  }
  let at = 0
  for (const patch of patches) {
    setPlace(at, patch)
    view.setUint16(at + PLACE_BYTES, "bytes" in patch ? patch.bytes.length : IS_COPY | patch.length)
    if ("bytes" in patch) record.set(patch.bytes, at + PATCH_HEADER_BYTES)
    else setPlace(at + PATCH_HEADER_BYTES, patch.from)
    at += sizeOf(patch)
  }
  return record
}

/** `undefined` if the record is malformed. */
export function decodePatches(record: Uint8Array): Patch[] | undefined {
  const [view, patches] = [viewOf(record), [] as Patch[]]
  const placeAt = (at: number): Place => ({ page: view.getUint32(at), offset: view.getUint16(at + 4) })
  for (let at = 0; at < record.length;) {
    const begin = at + PATCH_HEADER_BYTES
    if (begin > record.length) return undefined
    const [{ page, offset }, field] = [placeAt(at), view.getUint16(at + PLACE_BYTES)]
    const length = field & ~IS_COPY
    at = begin + (field & IS_COPY ? PLACE_BYTES : length)
    if (at > record.length || offset + length > PAGE_BYTES) return undefined
    patches.push(field & IS_COPY ? { page, offset, length, from: placeAt(begin) } : { page, offset, bytes: record.subarray(begin, at) })
  }
  return patches
}
