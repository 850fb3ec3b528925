// Opens the core's state in a store: checks whose it is, migrates it, and applies the log that a crash has left. layout.ts has the format.
import { create, fromBinary, toBinary } from "@bufbuild/protobuf"
import { IdentitySchema } from "../../gen/concordat/client/v1/state_pb.js"
import { concat, isEqual, nameOf } from "../bytes.js"
import { ConcordatError, STATE_UNWRITABLE } from "../error.js"
import { FORMATS } from "../formats.js"
import type { Store } from "../store.js"
import {
  BATCH_BLOCKS,
  BLOCK_BYTES,
  blockKey,
  type Change,
  decodeHead,
  decodePatches,
  encodeHead,
  HEAD,
  type Head,
  logKey,
  PAGE_BYTES,
  pageKey,
} from "./layout.js"
import { DIRTY_PAGES } from "./pages.js"

const FORMAT = FORMATS.pages

const incomplete = (): ConcordatError =>
  new ConcordatError("STATE_DAMAGED", "a part of this state is missing: restore it from a copy, or begin with a new one")

/** Returns the size of the database, and the changes that have to be stored before any others. */
export async function openStored(
  store: Store,
  clientId: Uint8Array,
  onConverted?: (fraction: number) => void,
): Promise<{ size: number; changes: Change[] }> {
  const identity: Change = ["identity", toBinary(IdentitySchema, create(IdentitySchema, { format: FORMAT, clientId, engine: "openmls" }))]
  const stored = await store.get("identity")
  if (!stored) {
    if (await store.get(HEAD)) throw incomplete()
    if (clientId.length < 1 || clientId.length > 128)
      throw new ConcordatError("MALFORMED", `a client's id has 1 to 128 bytes, not ${clientId.length}`)
    return { size: 0, changes: [identity] }
  }
  const { format, clientId: owner } = fromBinary(IdentitySchema, stored)
  const refuse = (why: string) => new ConcordatError("STATE_UNKNOWN", `this state ${why}`)
  const hasPages = format === FORMAT || format === FORMATS.pagesWithoutOwner
  if (!hasPages && format !== FORMATS.blocks) throw refuse(`has format ${format}, and this version reads up to ${FORMAT}: use a newer one`)
  if (!isEqual(owner, clientId)) throw refuse(`is that of ${nameOf(owner)}, not of ${nameOf(clientId)}: choose another state`)
  let head = hasPages ? decodeHead(await store.get(HEAD)) : { size: 0, pages: 0, records: 0 }
  while (head && (await store.get(blockKey(head.size / BLOCK_BYTES)))) {
    if (head.size > 0) onConverted?.(Math.min(head.size / sizeOfDatabase(checked(await store.get(pageKey(0)))), 1))
    head = await migrateBatch(store, head, identity)
  }
  if (!head?.size) throw incomplete()
  const changes = head.records > 0 ? await replay(store, head) : []
  return { size: head.size, changes: format === FORMATS.pagesWithoutOwner ? [identity, ...changes] : changes }
}

/** SQLite's header has the size of its pages and their number. */
function sizeOfDatabase(firstPage: Uint8Array): number {
  const header = new DataView(firstPage.buffer, firstPage.byteOffset)
  return header.getUint16(16) * header.getUint32(28)
}

/** Each write replaces the next blocks by pages, so a migration that is killed continues where it was. Older versions refuse it from the first. */
async function migrateBatch(store: Store, before: Head, identity: Change): Promise<Head> {
  const first = before.size / BLOCK_BYTES
  const blocks = await store.list(blockKey(first).slice(0, -3))
  const isWhole = blocks.every(([key, block], index) => key === blockKey(first + index) && block.length === BLOCK_BYTES)
  if (!isWhole || blocks.length === 0 || first % BATCH_BLOCKS !== 0) throw incomplete()
  const size = before.size + blocks.length * BLOCK_BYTES
  const head = { size, pages: Math.ceil(size / PAGE_BYTES), records: 0 }
  const bytes = concat([...blocks.map(([, block]) => block), new Uint8Array(PAGE_BYTES)])
  const changes = new Map([identity, encodeHead(head), ...blocks.map(([key]): Change => [key, undefined])])
  for (let page = before.pages, at = 0; page < head.pages; page++, at += PAGE_BYTES) changes.set(pageKey(page), bytes.slice(at, at + PAGE_BYTES))
  await store.write(changes).catch((cause) => {
    throw new ConcordatError(STATE_UNWRITABLE, "the state cannot be migrated: check the disk and its free space", {}, true, 0, { cause })
  })
  return head
}

async function replay(store: Store, { size, pages: stored, records }: Head): Promise<Change[]> {
  const [pages, count, changes] = [new Map<number, Uint8Array>(), Math.ceil(size / PAGE_BYTES), [] as Change[]]
  if (count - stored > DIRTY_PAGES) throw incomplete()
  for (let number = stored; number < count; number++) pages.set(number, new Uint8Array(PAGE_BYTES))
  for (let number = 0; number < records; number++) {
    const record = await store.get(logKey(number))
    const patches = record && decodePatches(record)
    if (!patches) throw incomplete()
    const missing = [...new Set(patches.map(({ page }) => page))].filter((page) => !pages.has(page))
    await Promise.all(missing.map(async (page) => pages.set(page, new Uint8Array(checked(await store.get(pageKey(page)))))))
    const contents = patches.map((patch) =>
      "bytes" in patch ? patch.bytes : checked(pages.get(patch.from.page)).slice(patch.from.offset, patch.from.offset + patch.length),
    )
    for (const [index, { page, offset }] of patches.entries()) pages.get(page)?.set(contents[index] ?? [], offset)
    changes.push([logKey(number), undefined])
  }
  for (const [number, page] of pages) changes.push([pageKey(number), page])
  return [...changes, encodeHead({ size, pages: count, records: 0 })]
}

export function checked(page: Uint8Array | undefined): Uint8Array {
  if (page?.length !== PAGE_BYTES) throw incomplete()
  return page
}
