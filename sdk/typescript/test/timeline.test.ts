// Snapshots, attachments and arguments: what the package adds to the core's timelines.
import assert from "node:assert/strict"
import { once } from "node:events"
import { readFileSync } from "node:fs"
import { createServer } from "node:http"
import type { AddressInfo } from "node:net"
import { join } from "node:path"
import { after, before, type TestContext, test } from "node:test"
import { type Client, type ConnectOptions, connect, MAX_ATTACHMENT_BYTES, MemoryStore, type Snapshot, tsMls } from "../src/node.js"
import { until } from "./people.js"
import { newFolder, type Secured, startSecured } from "./programs.js"

let gateway: Secured
let people = 0
before(async () => {
  gateway = await startSecured()
})
after(() => gateway?.stop())

async function newPerson(t: TestContext, seconds = 600, options: Partial<ConnectOptions> = {}): Promise<Client> {
  const id = `person-${people++}`
  let [token, renewAt] = ["", 0]
  const renewed = async () => {
    if (Date.now() > renewAt) [token, renewAt] = [await gateway.token(id, seconds), Date.now() + seconds * 250]
    return token
  }
  const client = await connect({ id, state: new MemoryStore(), gateway: gateway.address, ca: gateway.ca, token: renewed, ...options })
  t.after(() => client.close())
  return client
}

async function shows<T>({ getSnapshot }: Snapshot<T>, holds: (value: T) => boolean): Promise<T> {
  await until(
    () => holds(getSnapshot()),
    () => `the snapshot is ${JSON.stringify(getSnapshot())}`,
  )
  return getSnapshot()
}

test("snapshots follow every change, and what has not changed keeps its identity", async (t) => {
  const [ann, bob] = [await newPerson(t), await newPerson(t)]
  const list = bob.watchConversations()
  t.after(list.subscribe(() => {}))
  const [quiet, busy] = [await ann.create({ name: "quiet", members: [bob.id] }), await ann.create({ name: "busy", members: [bob.id] })]
  // A conversation without messages is as new as its arrival, which must come before the post.
  await shows(list, (all) => all.length === 2)
  await quiet.post("long ago")
  await shows(list, (all) => all.length === 2 && all[0]?.name === "quiet" && all[0].unread === 1)
  const ids = []
  for (let n = 0; n < 60; n++) ids.push(await busy.post(`number ${n}`))
  const [, untouched] = await shows(list, ([first]) => first?.unread === 60)

  const group = bob.group(busy.id) ?? assert.fail()
  const timeline = group.watchTimeline()
  const unsubscribe = timeline.subscribe(() => {})
  const newest = await shows(timeline, ({ items, hasOlder }) => items.length === 50 && hasOlder)
  await busy.edit(ids[59] as string, "edited")
  const edited = await shows(timeline, ({ items }) => items[49]?.text === "edited")
  assert.equal(edited.items[0], newest.items[0])
  await timeline.loadOlder()
  assert.deepEqual([timeline.getSnapshot().items.map(({ id }) => id), timeline.getSnapshot().hasOlder], [ids, false])

  await group.markRead()
  const read = await shows(list, ([first]) => first?.unread === 0)
  assert.equal(read[1], untouched)
  assert.deepEqual(read, await bob.conversations())
  assert.ok(group.watchTimeline() === timeline && bob.watchConversations() === list)
  unsubscribe()
  assert.deepEqual(timeline.getSnapshot().items, [])

  const left = bob.once("left")
  await group.leave()
  await left
  await group.forget()
  await shows(list, (all) => all.length === 1)
})

test("a list is the same array until it changes, and a program may still modify it", async (t) => {
  const ann = await newPerson(t)
  const group = await ann.create()
  assert.ok([() => ann.groups, () => ann.invitations, () => group.members, () => group.people].every((read) => Object.is(read(), read())))
  ann.groups.pop()
  assert.deepEqual(ann.groups, [group])
})

test("a value that is neither text nor bytes is rejected, and nothing is sent", async (t) => {
  const group = await (await newPerson(t)).create()
  const calls = [group.send, group.queue, group.sendTransient, group.post, group.rename, group.invite] as ((value: unknown) => Promise<unknown>)[]
  for (const value of [{ text: "hello" }, new Blob(["hello"]), undefined, null, true]) {
    for (const call of calls) await assert.rejects(call.call(group, value), { reason: "MALFORMED" })
  }
  await assert.rejects(group.send(5 as never), { reason: "MALFORMED" })
  await assert.rejects(group.post("text", { attachments: [{} as never] }), { reason: "MALFORMED" })
  await group.send(new TextEncoder().encode("bytes").buffer as never)
  assert.deepEqual(
    (await group.timeline()).items.map(({ text }) => text),
    ["bytes"],
  )
})

test("a download asks only the app's store, and yields nothing of a file that was changed or is too large", async (t) => {
  const [ann, asked] = [await newPerson(t), [] as string[]]
  let stored = Buffer.alloc(0)
  const server = createServer(async (request, response) => {
    asked.push(`${request.method} ${request.url} ${request.headers.authorization}`)
    if (request.method === "PUT") stored = Buffer.concat(await request.toArray())
    response.end(request.method === "GET" ? stored : "")
  }).listen(0, "127.0.0.1")
  t.after(() => server.close().closeAllConnections())
  await once(server, "listening")
  const address = `http://127.0.0.1:${(server.address() as AddressInfo).port}`
  const [store, file, steps] = [ann.attachmentStore(`${address}/own`, { token: "secret" }), new Uint8Array(1_000_000).fill(7), [] as number[]]

  const sent = await store.upload(file, { onProgress: (done, total) => steps.push(done / total) })
  assert.ok(steps.length > 10 && steps.at(-1) === 1 && !stored.includes(Buffer.alloc(16, 7)))
  assert.deepEqual(await store.download({ ...sent, url: `${address}/tracker` }), file)
  assert.deepEqual(asked, [`PUT /own/${sent.hash} Bearer secret`, `GET /own/${sent.hash} Bearer secret`])

  stored = stored.subarray(0, -1)
  await assert.rejects(store.download(sent), { reason: "ATTACHMENT_INVALID" })
  stored = Buffer.alloc(MAX_ATTACHMENT_BYTES + 17)
  await assert.rejects(store.download(sent), { reason: "TOO_LARGE" })
  await assert.rejects(store.upload(stored), { reason: "TOO_LARGE" })
  await assert.rejects(store.download(sent, { signal: AbortSignal.abort() }), { name: "AbortError" })
})

test("a token that expires and is renewed is no problem, and the client stays online", async (t) => {
  const [ann, bob] = [await newPerson(t, 4), await newPerson(t)]
  const [group, seen] = [await bob.create({ members: [ann.id] }), [] as string[]]
  await until(
    () => ann.connection === "online",
    () => ann.connection,
  )
  ann.on("problem", ({ error }) => seen.push(error.message))
  ann.on("connection", ({ state }) => seen.push(state))
  // Long enough for two tokens to expire.
  for (const end = Date.now() + 12_000; Date.now() < end; ) await Promise.all([ann.once("message"), group.post("ping")])
  assert.deepEqual(seen, [])
})

test("a deleted or expired post leaves the files of its author and its reader", async (t) => {
  const folder = await newFolder()
  const [first, second] = [join(folder, "ann"), join(folder, "bob")]
  const [ann, bob] = [await newPerson(t, 600, { state: first }), await newPerson(t, 600, { state: second })]
  const stored = () => [first, second].map((file) => [...new Set(readFileSync(file, "latin1").match(/secret \d/g))].sort().join()).join("; ")
  const holds = (texts: string) => until(() => stored() === `${texts}; ${texts}`, stored)
  const group = await ann.create({ members: [bob.id] })
  await group.post("secret 1")
  const id = await group.post("secret 2")
  await holds("secret 1,secret 2")
  await group.deleteMessage(id)
  await holds("secret 1")
  await group.post("secret 3", { expiresInMs: 4000 })
  await holds("secret 1,secret 3")
  await holds("secret 1")
})

test("a client on ts-mls receives a post as its bytes, and continues", async (t) => {
  const [ann, bob] = [await newPerson(t), await newPerson(t, 600, { engine: tsMls() })]
  const [group, received] = [await ann.create({ members: [bob.id] }), bob.once("message")]
  await group.post("a post")
  const { group: theirs, text } = await received
  assert.match(text, /mimi:.*a post$/s)
  await assert.rejects(theirs.timeline(), { reason: "UNSUPPORTED" })
  await theirs.send("plain")
  await group.sync()
  assert.deepEqual(
    (await group.timeline()).items.map(({ text }) => text),
    ["a post", "plain"],
  )
})
