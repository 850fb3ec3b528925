// State at rest.
import assert from "node:assert/strict"
import { randomBytes } from "node:crypto"
import { readFile } from "node:fs/promises"
import { join } from "node:path"
import { after, before, test } from "node:test"
import { create, toBinary } from "@bufbuild/protobuf"
import { IdentitySchema } from "../gen/concordat/client/v1/state_pb.js"
import { isSameValue } from "../src/bytes.js"
import { BLOCK_BYTES, blockKey, encodeHead, logKey, OPENING, PAGE_BYTES, pageKey } from "../src/core/layout.js"
import { FORMATS } from "../src/formats.js"
import { FileStore, MemoryStore, type Store, type TaskProgress } from "../src/node.js"
import { seal } from "../src/sealed-store.js"
import { LEGACY, open } from "./people.js"
import { newFolder, type Running, startGateway } from "./programs.js"

let gateway: Running
before(async () => {
  gateway = await startGateway()
})
after(() => gateway?.stop())

const stateKey = randomBytes(32)
const WORDS = "meet me at noon"
const put = (store: Store, name: string, value: Uint8Array | undefined) => store.write(new Map([[name, value]]))
const read = async (store: Store, name: string) => Buffer.from((await store.get(name)) ?? []).toString()

test(`a plain file is converted, keeps nothing readable, and opens only with its key${LEGACY ? " (ts-mls)" : ""}`, async () => {
  const path = join(await newFolder(), "state")
  const connect = async (options = {}) => (await open(gateway.address, "annabelle", { store: await FileStore.open(path), ...options })).client
  const plain = await connect()
  const { id } = await plain.create()
  // One of them lies within a block.
  await plain.group(id)?.send(WORDS + WORDS)
  await plain.close()
  assert.ok((await readFile(path)).includes(WORDS))

  await assert.rejects(connect({ requireEncryptedState: true }), { reason: "MALFORMED" })
  await assert.rejects(connect({ stateKey, requireEncryptedState: true }), { reason: "STATE_UNKNOWN" })

  const converted = await connect({ stateKey })
  assert.ok(!(await readFile(path)).includes(WORDS))
  await converted.group(id)?.send(`again: ${WORDS}${WORDS}`)
  await converted.close()
  const sealed = await readFile(path)
  for (const secret of [WORDS, "annabelle", "SQLite"]) assert.ok(!sealed.includes(secret), secret)

  await assert.rejects(connect(), { reason: "STATE_KEY_MISSING" })
  await assert.rejects(connect({ stateKey: randomBytes(32) }), { reason: "STATE_KEY_WRONG" })
  for (const stateKey of [randomBytes(16), "x".repeat(32), null]) await assert.rejects(connect({ stateKey }), { reason: "MALFORMED" })
  assert.deepEqual(await readFile(path), sealed)

  const again = await connect({ stateKey, requireEncryptedState: true })
  const said = await again.group(id)?.messages()
  await again.close()
  assert.deepEqual(
    said?.map(({ text }) => text),
    [WORDS + WORDS, `again: ${WORDS}${WORDS}`],
  )
})

test("`requireEncryptedState` refuses a plain state and accepts a new one", async () => {
  const [plain, empty] = [new MemoryStore(), new MemoryStore()]
  await put(plain, "a", Buffer.from("one"))
  await assert.rejects(seal(plain, stateKey, true), { reason: "STATE_UNKNOWN" })
  assert.equal(await read(plain, "a"), "one")
  await put(await seal(empty, stateKey, true), "a", Buffer.from("two"))
  assert.equal(await read(await seal(empty, stateKey, true), "a"), "two")
})

test("the conversion of a small state is one write, and one that fails leaves the plain state", async () => {
  const store = new (class extends MemoryStore {
    allowed = 2
    override async write(changes: Parameters<Store["write"]>[0]) {
      if (this.allowed-- <= 0) throw new Error("the disk is full")
      return super.write(changes)
    }
  })()
  await put(store, "identity", Buffer.from("me"))
  await put(store, "a", Buffer.from(WORDS))
  const plain = await store.list("")
  await assert.rejects(seal(store, stateKey), { reason: "STATE_UNWRITABLE" })
  assert.deepEqual(await store.list(""), plain)
  store.allowed = 1
  await seal(store, stateKey)
  const sealed = await seal(store, stateKey)
  assert.deepEqual([await read(sealed, "identity"), await read(sealed, "a"), await store.get("a")], ["me", WORDS, undefined])
})

for (const [what, pages, blocks] of [
  ["pages", 1500, 0],
  ["blocks", 0, 13_000],
  ["pages and blocks", 512, 9000],
] as const) {
  test(`a large state with ${what} is converted in bounded steps, each of which can be the last before a crash`, async () => {
    const store = new (class extends MemoryStore {
      allowed = 1
      mostBytes = 0
      override async list(prefix: string) {
        const records = await super.list(prefix)
        const bytes = records.reduce((sum, [, value]) => sum + value.length, 0)
        this.mostBytes = Math.max(this.mostBytes, bytes)
        return records
      }
      override async write(changes: Parameters<Store["write"]>[0]) {
        if (this.allowed-- <= 0) throw new Error("the process has died")
        return super.write(changes)
      }
    })()
    const identity = toBinary(IdentitySchema, create(IdentitySchema, { format: blocks > 0 ? FORMATS.blocks : FORMATS.pages }))
    const plain = new Map<string, Uint8Array | undefined>([
      ["identity", identity],
      [logKey(0), randomBytes(9)],
      [OPENING, randomBytes(8)],
      ...(pages > 0 ? [encodeHead({ size: pages * PAGE_BYTES, pages, records: 1 })] : []),
    ])
    for (let page = 0; page < pages; page++) plain.set(pageKey(page), randomBytes(PAGE_BYTES))
    for (let block = 0; block < blocks; block++) plain.set(blockKey(8 * pages + block), randomBytes(BLOCK_BYTES))
    await store.write(plain)

    const reports: TaskProgress[] = []
    let [sealed, attempts] = [undefined as Store | undefined, 0]
    while (!sealed) {
      assert.ok(++attempts < 20, "it begins again")
      await assert.rejects(seal(store, stateKey, true), { reason: "STATE_UNKNOWN" })
      if (attempts > 1) {
        await assert.rejects(seal(store, undefined), { reason: "STATE_KEY_MISSING" })
        await assert.rejects(seal(store, randomBytes(32)), { reason: "STATE_KEY_WRONG" })
      }
      store.allowed = 1
      sealed = await seal(store, stateKey, false, (progress) => reports.push(progress)).catch((error) => {
        assert.equal(error.reason, "STATE_UNWRITABLE")
        return undefined
      })
    }
    assert.ok(attempts > 4 && store.mostBytes <= 1 << 20, `${attempts} steps, of up to ${store.mostBytes} bytes`)
    assert.deepEqual(
      reports.map(({ done, total }) => done === total),
      [...Array(attempts - 2).fill(false), true],
    )
    const names = (await store.list("")).map(([name]) => name)
    assert.deepEqual(
      names.filter((name) => !name.startsWith("sealed/")),
      ["identity", "seal"],
    )
    const found = await (await seal(store, stateKey, true)).list("")
    assert.ok(found.length === plain.size && found.every(([name, value]) => isSameValue(value, plain.get(name))))
  })
}

test("a record fits only under its name, and only into its state", async () => {
  const [store, other] = [new MemoryStore(), new MemoryStore()]
  const sealed = await seal(store, stateKey)
  await put(sealed, "a", Buffer.from("one"))
  await put(sealed, "identity", Buffer.from("me"))
  await put(await seal(other, stateKey), "a", Buffer.from("two"))
  const own = (await store.get("sealed/a")) ?? assert.fail()
  const flipped = own.map((byte, at) => (at === 13 ? byte ^ 1 : byte))
  for (const forged of [await store.get("sealed/identity"), await other.get("sealed/a"), flipped, own.subarray(0, 5)]) {
    await put(store, "sealed/a", forged)
    await assert.rejects(sealed.list(""), { reason: "STATE_DAMAGED" })
  }
  await put(store, "sealed/a", own)
  assert.equal(await read(sealed, "a"), "one")
  await put(store, "seal", undefined)
  await assert.rejects(seal(store, stateKey), { reason: "STATE_DAMAGED" })
})

test("writes keep their order", async () => {
  const sealed = await seal(new MemoryStore(), stateKey)
  const long = new Map(Array.from({ length: 1000 }, (_, number) => [`${number}`, Buffer.from("first")]))
  await Promise.all([sealed.write(long), put(sealed, "0", Buffer.from("second"))])
  assert.deepEqual([await read(sealed, "0"), (await sealed.list("")).length], ["second", 1000])
})
