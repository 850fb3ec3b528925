// What a client reads, writes and calls must not grow with its history.
import assert from "node:assert/strict"
import { after, before, test } from "node:test"
import type { Interceptor } from "@connectrpc/connect"
import { MemoryStore } from "../src/node.js"
import { Counting, open } from "./people.js"
import { type Running, startGateway } from "./programs.js"

let gateway: Running
before(async () => {
  gateway = await startGateway()
})
after(() => gateway?.stop())

class Watched extends Counting {
  read = 0
  isFailing = false

  override async get(key: string) {
    if (this.isFailing) throw new Error("the disk is gone")
    const value = await super.get(key)
    this.read += value?.length ?? 0
    return value
  }

  override list(): never {
    throw new Error("the whole state is read")
  }
}

const recording =
  (calls: string[]): Interceptor =>
  (next) =>
  (request) => {
    calls.push(request.method.name)
    return next(request)
  }

test("history is read when it is needed, a failed read loses nothing, and a deletion writes little", async (t) => {
  const store = new Watched()
  const first = await open(gateway.address, "ann", { store })
  const notes = await first.client.create()
  for (let count = 0; count < 100; count++) await notes.send(`${count} `.padEnd(20_000, "x"))
  const last = await notes.post("a short secret")
  await notes.flush()
  while (!(await first.client.search("secret")).isComplete);
  await first.client.close()

  store.read = 0
  const { client } = await open(gateway.address, "ann", { store })
  t.after(() => client.close())
  assert.equal((await client.conversations())[0]?.lastMessage?.id, last)
  assert.ok(store.read < 400_000, `${store.read} bytes read`)
  const [group] = client.groups
  assert.ok(group)
  store.isFailing = true
  await assert.rejects(group.messages(), { reason: "STATE_UNWRITABLE", isTemporary: true })
  store.isFailing = false
  assert.equal((await group.messages()).length, 101)

  store.bytes = 0
  await group.deleteMessage(last)
  await group.flush()
  assert.ok(store.bytes < 100_000, `${store.bytes} bytes written`)
  assert.ok((await MemoryStore.prototype.list.call(store, "")).every(([, value]) => !Buffer.from(value).includes("short secret")))
})

test("a push for one message takes five calls, and a new device fewer than four for each group", async (t) => {
  const [store, calls] = [new MemoryStore(), [] as string[]]
  const wake = async () => {
    calls.length = 0
    const { client } = await open(gateway.address, "bob", { store, weather: recording(calls) })
    await client.sync()
    const shown = await client.takeNotifications()
    await client.close()
    return shown.map(({ item }) => item.text)
  }
  await wake()
  const { client: cid } = await open(gateway.address, "cid")
  for (let count = 0; count < 40; count++) await cid.create({ members: ["bob"] })
  // The invitations are accepted, which changes the account, which is then read.
  for (let round = 0; round < 10 && (round === 0 || calls.length > 5); round++) await wake()
  await cid.groups[7]?.send("news")
  await cid.close()
  assert.deepEqual(await wake(), ["news"])
  assert.deepEqual(calls.sort(), ["GetLogEnds", "Listen", "Listen", "ReadRecords", "WatchInbox"])

  calls.length = 0
  const phone = await open(gateway.address, "bob", { device: "phone", weather: recording(calls) })
  t.after(() => phone.client.close())
  for (let count = 0; count < 40; count++) await phone.next("joined")
  assert.ok(calls.length < 4 * 40, calls.join())
})
