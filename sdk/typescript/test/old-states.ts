// Large states of the released formats, and what has to hold when work on their history is interrupted.
import assert from "node:assert/strict"
import { execFileSync } from "node:child_process"
import { createHash, randomInt } from "node:crypto"
import { copyFile, readFile } from "node:fs/promises"
import { join } from "node:path"
import { test } from "node:test"
import { create, toBinary } from "@bufbuild/protobuf"
import { IdentitySchema, MessageSchema } from "../gen/concordat/client/v1/state_pb.js"
import { utf8 } from "../src/bytes.js"
import { type Change, encodeHead, hexOf, PAGE_BYTES, pageKey } from "../src/core/layout.js"
import { type Client, type ClientOptions, connect, FileStore, MemoryStore, type Store, type TaskProgress } from "../src/node.js"
import { newFolder } from "./programs.js"

const SEED = process.env.CONCORDAT_SEED ?? `${randomInt(2 ** 32)}`
let draws = 0
const below = (bound: number) => createHash("sha256").update(`${SEED} ${draws++}`).digest().readUInt32BE() % bound
const KEY = new Uint8Array(32).fill(7)

const GROW = `
import sqlite3, sys
with sqlite3.connect(sys.argv[1]) as db:
    db.execute("""WITH RECURSIVE numbers (n) AS (SELECT 100 UNION ALL SELECT n + 1 FROM numbers LIMIT ?)
        INSERT INTO messages (group_id, seq, epoch, sender, body, log_seq, accepted_ms, message_id, position)
        SELECT group_id, n, 1, CAST('bob' AS BLOB), CAST('xylophone ' || n AS BLOB), n, n, randomblob(32), 2048 * n FROM groups, numbers""", [int(sys.argv[2])])`

/** The records of a state of `format`, whose database of `version` has so many more messages. */
async function oldState(format: 2 | 4, version: number, count: number): Promise<Change[]> {
  const path = join(await newFolder(), "database")
  await copyFile(join(import.meta.dirname, `../../rust/src/store/samples/version-${version}.state`), path)
  execFileSync("python3", ["-c", GROW, path, `${count}`])
  const database = new Uint8Array(await readFile(path))
  // The core has no write-ahead log.
  database.fill(1, 18, 20)
  const identity: Change = ["identity", toBinary(IdentitySchema, create(IdentitySchema, { format, clientId: utf8("ann"), engine: "openmls" }))]
  const pieces = (bytes: number, keyOf: (number: number) => string) =>
    Array.from({ length: database.length / bytes }, (_, number): Change => [keyOf(number), database.slice(bytes * number, bytes * (number + 1))])
  if (format === 2) return [identity, ...pieces(256, (number) => `block/${hexOf(number)}`)]
  return [identity, encodeHead({ size: database.length, pages: database.length / PAGE_BYTES, records: 0 }), ...pieces(PAGE_BYTES, pageKey)]
}

async function storeWith(records: Change[], store: Store = new MemoryStore()): Promise<Store> {
  await store.write(new Map(records))
  return store
}

const open = (state: Store | string, options: Partial<ClientOptions> = {}) =>
  connect({ id: "ann", state, gateway: "http://127.0.0.1:1", patienceMs: 100, ...options })

/** Opens a client that keeps what a crash would have left at one drawn report of each task. */
async function openWithCrashes(store: Store) {
  const [reports, crashes] = [[] as TaskProgress[], new Map<string, Promise<Change[]>>()]
  const onProgress = (progress: TaskProgress) => {
    const seen = reports.filter(({ task }) => task === progress.task).length
    reports.push(progress)
    if (progress.done < progress.total && below(seen + 1) === 0) crashes.set(progress.task, store.list(""))
  }
  const client = await open(store, { onProgress })
  const crashedIn = async (task: string) => {
    const all = reports.filter((progress) => progress.task === task)
    assert.ok(all.length > 1, `${task} is reported`)
    assert.deepEqual(
      all.map(({ done, total }) => done === total),
      all.map((_, index) => index === all.length - 1),
    )
    return storeWith((await crashes.get(task)) ?? [])
  }
  return { client, crashedIn }
}

/** Checks a client that has continued to encrypt what a crash at the first report would have left. */
async function openEncrypted(plain: Change[], check: (client: Client) => Promise<void>): Promise<void> {
  const [store, options] = [await storeWith(plain), { stateKey: KEY, keptMessages: 100_000 }]
  let crash: Promise<Change[]> | undefined
  const onProgress = () => {
    crash ??= store.list("")
  }
  await (await open(store, { ...options, onProgress })).close()
  const crashed = await storeWith((await crash) ?? [])
  assert.ok(await crashed.get("sealing"))
  const client = await open(crashed, options)
  await check(client)
  await client.close()
  assert.ok(!(await crashed.list("")).some(([, value]) => Buffer.from(value).includes("xylophone")))
}

/** How many of the added messages the timelines have. */
async function countIn(client: Client): Promise<number> {
  let count = 0
  for (const group of client.groups) {
    for (let before: string | undefined, hasOlder = true; hasOlder;) {
      const page = await group.timeline({ limit: 500, ...(before && { before }) })
      count += page.items.filter(({ text }) => text.startsWith("xylophone")).length
      before = page.items[0]?.id
      hasOlder = page.hasOlder
    }
  }
  return count
}

/** Opens a state, and waits until the task that a crash has interrupted is complete. */
async function resumed(store: Store, task: string, whileWorking: (client: Client) => Promise<void> = async () => {}): Promise<Client> {
  let finish = () => {}
  const finished = new Promise<void>((resolve) => {
    finish = resolve
  })
  const onProgress = (progress: TaskProgress) => progress.task === task && progress.done === progress.total && finish()
  const client = await open(store, { onProgress })
  await whileWorking(client)
  await finished
  return client
}

export function testHistoryOf(count: number): void {
  console.log(`repeat with CONCORDAT_SEED=${SEED}`)

  // Format 4 has an old database if a migration was abandoned after its blocks were converted.
  for (const format of [2, 4] as const) {
    test(`a state of format ${format} with ${count} messages is migrated whole, also after a crash in between`, async () => {
      const { client, crashedIn } = await openWithCrashes(await storeWith(await oldState(format, 11, count)))
      await client.close()
      const again = await open(await crashedIn("migration"))
      assert.equal(await countIn(again), count)
      await again.close()
    })

    test(`a plain state of format ${format} with ${count} messages is encrypted whole, also after a crash in between`, async () => {
      await openEncrypted(await oldState(format, 16, count), async (client) => assert.equal(await countIn(client), count))
    })
  }

  test(`a file of format 2 with a state of format 4 and ${count} messages opens whole`, async () => {
    const path = join(await newFolder(), "ann.state")
    await (await storeWith(await oldState(4, 16, count), await FileStore.open(path))).close()
    const client = await open(path)
    assert.equal(await countIn(client), count)
    await client.close()
  })

  test(`a state of format 1 with ${count} messages opens whole, also if it is encrypted with a crash in between`, async () => {
    const path = join(await newFolder(), "ann.state")
    await copyFile(join(import.meta.dirname, "samples/format-1.state"), path)
    const store = await FileStore.open(path)
    const [[key = ""] = []] = await store.list("message/")
    const digits = key.length - key.lastIndexOf("/") - 1
    const message = (seq: number): Change => [
      key.slice(0, -digits) + seq.toString(16).padStart(digits, "0"),
      toBinary(MessageSchema, create(MessageSchema, { seq: BigInt(seq), sender: utf8("bob"), data: utf8("xylophone") })),
    ]
    const messages = Array.from({ length: count }, (_, index) => message(100 + index))
    const records = await (await storeWith(messages, store)).list("")
    await store.close()
    await openEncrypted(records, async (client) => assert.equal((await client.groups[0]?.messages())?.length, count + 2))
    const client = await open(path, { keptMessages: 100_000 })
    assert.equal((await client.groups[0]?.messages())?.length, count + 2)
    await client.close()
  })

  test(`importing and forgetting ${count} messages let other calls through, and a crash leaves all of them or none`, async () => {
    const source = await open(await storeWith(await oldState(4, 16, count)))
    const archive = await source.exportHistory(KEY)
    const id = source.groups[0]?.id ?? ""
    await source.close()
    const { client, crashedIn } = await openWithCrashes(await storeWith(await oldState(4, 11, 0)))
    const answersDuring = async (work: Promise<unknown> | undefined) => {
      let [answers, isDone] = [0, false]
      const done = work?.finally(() => {
        isDone = true
      })
      for (; !isDone; answers++) await client.conversations()
      await done
      return answers
    }
    assert.ok((await answersDuring(client.importHistory(archive, KEY))) > 3)
    assert.ok((await answersDuring(client.group(id)?.forget())) > 3)
    await client.close()

    const importing = await resumed(await crashedIn("import"), "import")
    assert.ok([0, count].includes(await countIn(importing)))
    await importing.close()

    const store = await crashedIn("forget")
    const forgetting = await resumed(store, "forget", async (client) => {
      assert.equal(client.group(id), undefined)
      assert.deepEqual((await client.search("xylophone")).hits, [])
    })
    await forgetting.close()
    assert.ok(!(await store.list("")).some(([, value]) => Buffer.from(value).includes("xylophone")))
  })
}
