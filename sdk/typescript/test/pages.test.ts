// The database in a store: after every step, a crash leaves exactly what the core has written.
import assert from "node:assert/strict"
import { createHash } from "node:crypto"
import { test } from "node:test"
import { create, toBinary } from "@bufbuild/protobuf"
import { IdentitySchema } from "../gen/concordat/client/v1/state_pb.js"
import { concat, utf8 } from "../src/bytes.js"
import { type Change, hexOf, PAGE_BYTES, pageKey } from "../src/core/layout.js"
import { Pages } from "../src/core/pages.js"
import { checked, openStored } from "../src/core/stored.js"
import { MemoryStore, type Store } from "../src/store.js"

const ID = utf8("ann")
const noise = (seed: string, outputLength: number) => createHash("shake128", { outputLength }).update(seed).digest()

async function pagesOf(store: Store, first: number, count: number, changes = new Map<string, Uint8Array | undefined>()) {
  const keys = Array.from({ length: count }, (_, index) => pageKey(first + index))
  return concat(await Promise.all(keys.map(async (key) => checked(changes.get(key) ?? (await store.get(key))))))
}

async function database(store: Store): Promise<Buffer> {
  const { size, changes } = await openStored(store, ID)
  return Buffer.from((await pagesOf(store, 0, Math.ceil(size / PAGE_BYTES), new Map(changes))).subarray(0, size))
}

for (const pageSize of [1024, 2048, 4096]) {
  test(`the store has the database after every step, with SQLite pages of ${pageSize} bytes`, async () => {
    let [draws, file, pages] = [0, Buffer.alloc(0), new Pages(0)]
    let previous = file
    const below = (bound: number) => noise(`${pageSize} ${draws++}`, 4).readUInt32BE() % bound
    const store = new MemoryStore()
    const write = async (at: number) => {
      if (!pages.has(at, pageSize)) {
        const [first, count] = pages.toRead(at, pageSize)
        pages.add(first, await pagesOf(store, first, count))
      }
      const page = Buffer.alloc(pageSize)
      assert.deepEqual(page.subarray(0, pages.read(at, page)), file.subarray(at, at + pageSize))
      noise(`${draws}`, below(3) ** 6).copy(page, below(pageSize))
      if (below(2) === 0) page.copyWithin(below(pageSize), below(pageSize))
      if (below(2) === 0) page.set(previous.subarray(below(pageSize)))
      previous = file.subarray(at, at + pageSize)
      pages.write(at, page)
      file = Buffer.concat([file], Math.max(file.length, at + pageSize))
      page.copy(file, at)
    }
    for (let step = 0; step < 600; step++) {
      if (step === 0 || below(20) === 0) {
        const { size, changes } = await openStored(store, ID)
        await store.write(new Map(changes))
        pages = new Pages(size)
      }
      const size = file.length
      for (let count = below(4); count >= 0; count--) await write(below(file.length / pageSize + 4) * pageSize)
      if (size > 0 && below(5) === 0) {
        pages.truncate(size)
        file = file.subarray(0, size)
      }
      const isCheckpoint = below(10) === 0
      await store.write(new Map(pages.takeChanges(isCheckpoint).changes))
      assert.ok((await database(store)).equals(file), `step ${step}`)
      if (isCheckpoint) assert.deepEqual(await store.list("log/"), [])
    }
  })
}

test("a migration continues after a kill at each of its writes", async () => {
  const [file, store] = [noise("blocks", (2 << 20) + 3072), new MemoryStore()]
  const blocks = Array.from({ length: file.length / 256 }, (_, at): Change => [`block/${hexOf(at)}`, file.subarray(256 * at, 256 * at + 256)])
  await store.write(new Map([["identity", toBinary(IdentitySchema, create(IdentitySchema, { format: 2, clientId: ID }))], ...blocks]))
  const write = store.write.bind(store)
  store.write = (changes) => write(changes).then(() => Promise.reject(new Error("killed")))
  for (let kills = 0; kills < 3; kills++) await assert.rejects(openStored(store, ID), { reason: "STATE_UNWRITABLE" })
  assert.ok((await database(store)).equals(file))
  assert.deepEqual(await store.list("block/"), [])
})
