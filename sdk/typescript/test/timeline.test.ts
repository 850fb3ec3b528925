// Snapshots, attachments and arguments: what the package adds to the core's timelines.
import assert from "node:assert/strict"
import { once } from "node:events"
import { readFileSync } from "node:fs"
import { createServer } from "node:http"
import type { AddressInfo } from "node:net"
import { join } from "node:path"
import { after, before, type TestContext, test } from "node:test"
import { isDeepStrictEqual } from "node:util"
import { Host } from "../src/core/host.js"
import { type Client, type ConnectOptions, connect, MAX_ATTACHMENT_BYTES, MemoryStore, type Snapshot, type TimelinePage, tsMls } from "../src/node.js"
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

const outline = ({ items, hasOlder, hasNewer }: TimelinePage) =>
  [hasOlder && "<", ...items.map(({ text }) => text), hasNewer && ">"].filter(Boolean).join(" ")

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

test("an extended snapshot keeps its first item, and loads only the items that change", async (t) => {
  const [ann, bob] = [await newPerson(t), await newPerson(t)]
  const [group] = await Promise.all([ann.create({ members: [bob.id] }), bob.once("joined")])
  const [theirs, ids] = [bob.group(group.id) ?? assert.fail(), [] as string[]]
  for (let n = 0; n < 45; n++) ids.push(await group.post(String(n), { replyTo: n === 30 ? ids[0] : undefined }))
  await group.flush()
  await theirs.sync()
  // Indexing these for search counts as a change of them all, and must not happen later in the background.
  while (!(await bob.search("new")).isComplete);
  const timeline = theirs.watchTimeline({ limit: 20 })
  t.after(timeline.subscribe(() => {}))
  await shows(timeline, ({ items }) => items.length === 20)
  await timeline.loadOlder()

  const requests = t.mock.method(Host.prototype, "request")
  const [outside, inside] = [ids[0] as string, ids[20] as string]
  for (const change of [
    () => group.post("new"),
    () => theirs.post("own", { thread: inside }),
    () => theirs.send("plain"),
    () => theirs.react(inside, "👍"),
    () => theirs.unreact(inside, "👍"),
    () => group.edit(outside, "edited"),
    () => group.deleteMessage(outside),
    () => group.deleteMessage(inside),
  ]) {
    await change()
    await Promise.all([group.flush(), theirs.flush()])
    await theirs.sync()
    const expected = await theirs.timeline({ after: ids[4], limit: 999 })
    await shows(timeline, (page) => isDeepStrictEqual(page, expected))
  }
  const limits = requests.mock.calls.flatMap(({ arguments: [sent] }) =>
    "action" in sent && sent.action.type === "timeline" ? [sent.action.limit] : [],
  )
  assert.deepEqual(new Set(limits), new Set([1, 999]))
})

test("a snapshot is loading until its first load, which calls the listeners even if it finds nothing", async (t) => {
  const ann = await newPerson(t)
  const check = async (snapshot: Snapshot<unknown>) => {
    const empty = snapshot.getSnapshot()
    assert.ok(snapshot.isLoading)
    const unsubscribe = await new Promise<() => void>((resolve) => {
      const unsubscribe = snapshot.subscribe(() => resolve(unsubscribe))
    })
    assert.ok(!snapshot.isLoading && snapshot.getSnapshot() !== empty)
    assert.deepEqual(snapshot.getSnapshot(), empty)
    unsubscribe()
    assert.ok(snapshot.isLoading)
  }
  await check(ann.watchConversations())
  await check((await ann.create()).watchTimeline())
})

test("a snapshot that has jumped keeps its place, grows at both ends, and then follows new messages", async (t) => {
  const ann = await newPerson(t)
  const [group, ids] = [await ann.create(), [] as string[]]
  for (let n = 0; n < 12; n++) ids.push(await group.post(String(n)))
  await group.flush()
  const timeline = group.watchTimeline({ around: ids[5], limit: 3 })
  t.after(timeline.subscribe(() => {}))
  const has = (expected: string) => shows(timeline, (page) => outline(page) === expected)
  await has("< 4 5 6 >")
  await group.post("12")
  await group.edit(ids[5] as string, "five")
  await has("< 4 five 6 >")
  await Promise.all([timeline.loadOlder(), timeline.loadNewer()])
  assert.equal(outline(timeline.getSnapshot()), "< 1 2 3 4 five 6 7 8 9 >")
  await timeline.loadNewer()
  for (const text of ["13", "14", "15", "16"]) await group.post(text)
  await has("< 1 2 3 4 five 6 7 8 9 10 11 12 13 14 15 16")

  assert.equal(group.watchTimeline({ limit: 3, around: ids[5], quiet: true }), timeline)
  const idle = group.watchTimeline({ after: ids[11] })
  for (let limit = 1; limit <= 200; limit++) group.watchTimeline({ limit })
  assert.ok(group.watchTimeline({ around: ids[5], limit: 3 }) === timeline && group.watchTimeline({ after: ids[11] }) !== idle)
  t.after(idle.subscribe(() => {}))
  await shows(idle, (page) => outline(page) === "< 12 13 14 15 16")
  await group.post("17")
  await shows(idle, (page) => outline(page) === "< 12 13 14 15 16 17")
})

test("a snapshot outlives the message that it has jumped to, and a jump to an unknown one shows the newest page", async (t) => {
  const ann = await newPerson(t)
  const group = await ann.create()
  const first = await group.post("a")
  const brief = await group.post("b", { expiresInMs: 5000 })
  for (const text of ["c", "d", "e"]) await group.post(text)
  const timeline = group.watchTimeline({ after: first, limit: 2 })
  const alone = group.watchTimeline({ around: brief, limit: 1 })
  for (const snapshot of [timeline, alone]) t.after(snapshot.subscribe(() => {}))
  await shows(timeline, (page) => outline(page) === "< b c >")
  await shows(timeline, (page) => outline(page) === "< c d >")
  await shows(alone, (page) => outline(page) === "< e")

  const [lost, problem] = [group.watchTimeline({ around: "00".repeat(32), limit: 2 }), ann.once("problem")]
  t.after(lost.subscribe(() => {}))
  assert.equal((await problem).error.reason, "UNKNOWN_MESSAGE")
  await shows(lost, (page) => outline(page) === "< d e")
})

test("a snapshot can begin at the first unread message, without quiet messages and with changes", async (t) => {
  const [ann, bob] = [await newPerson(t), await newPerson(t)]
  const [group] = await Promise.all([ann.create({ members: [bob.id] }), bob.once("joined")])
  const [theirs, ids] = [bob.group(group.id) ?? assert.fail(), [] as string[]]
  for (let n = 0; n < 10; n++) ids.push(await group.post(String(n)))
  await group.rename("Harbour")
  await group.send("a receipt", { quiet: true })
  await theirs.sync()
  await theirs.markRead(ids[3])
  const timeline = theirs.watchTimeline({ firstUnread: true, limit: 3, quiet: false, changes: true })
  t.after(timeline.subscribe(() => {}))
  const { items } = await shows(timeline, ({ items }) => items.length === 3)
  assert.equal(items.find(({ isUnread }) => isUnread)?.id, ids[4])
  await theirs.markRead()
  const read = await shows(timeline, ({ items }) => !items.some(({ isUnread }) => isUnread))
  assert.equal(read.items[0]?.id, items[0]?.id)
  while (timeline.getSnapshot().hasNewer) await timeline.loadNewer()
  assert.deepEqual(timeline.getSnapshot().items.at(-1)?.change, { kind: "renamed", subject: "Harbour" })
})

test("search takes any text, and wrong options are rejected", async (t) => {
  const ann = await newPerson(t)
  const [group, other] = [await ann.create(), await ann.create()]
  const id = await group.post('Grüße aus 東京都, "NEAR" the café')
  await other.post("Grüße")
  await Promise.all([group.flush(), other.flush()])
  for (const words of ["CAFE grü", "京都", '"near', "near*", "(the) -aus"]) {
    const { hits, next, isComplete } = await ann.search(words)
    assert.deepEqual([hits.map(({ groupId, item }) => [groupId, item.id]), next, isComplete], [[[group.id, id]], undefined, true], words)
  }
  assert.deepEqual([(await ann.search("grü")).hits.length, (await other.search("grü")).hits.length, (await ann.search("")).hits], [2, 1, []])
  const wrong = [
    ann.search({} as never),
    ann.search("words", { cursor: "no cursor" }),
    group.timeline({ before: id, after: id }),
    group.timeline({ around: id, firstUnread: true }),
    group.timeline({ quiet: "no" as never }),
    group.retry({} as never),
    group.discard("no id"),
  ]
  await Promise.all(wrong.map((call) => assert.rejects(call, { reason: "MALFORMED" })))
  assert.throws(() => group.watchTimeline({ changes: 1 as never }), { reason: "MALFORMED" })
})

test("closing a client shares what it has read", async (t) => {
  const laptop = await newPerson(t, 600, { device: "laptop" })
  const token = await gateway.token(laptop.person, 600)
  const [phone, ann] = [await newPerson(t, 600, { id: laptop.person, device: "phone", token }), await newPerson(t)]
  const [group] = await Promise.all([ann.create({ members: [laptop.person] }), laptop.once("joined"), phone.once("joined")])
  const list = laptop.watchConversations()
  t.after(list.subscribe(() => {}))
  await Promise.all([phone.once("message"), group.post("read me")])
  await shows(list, ([first]) => first?.unread === 1)
  await phone.group(group.id)?.markRead()
  await phone.close()
  await shows(list, ([first]) => first?.unread === 0)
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
  for (const end = Date.now() + 12_000; Date.now() < end;) await Promise.all([ann.once("message"), group.post("ping")])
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
  const calls = [theirs.timeline(), theirs.search("post"), theirs.retry("id"), theirs.discard("id"), bob.search("post"), bob.takeNotifications()]
  await Promise.all(calls.map((call) => assert.rejects(call, { reason: "UNSUPPORTED" })))
  await theirs.send("plain")
  await group.sync()
  assert.deepEqual(
    (await group.timeline()).items.map(({ text }) => text),
    ["a post", "plain"],
  )
})

for (const kind of ["mls", "demls", "dimls"] as const) {
  test(`a file of a post in a ${kind} group waits in the outbox, survives a restart, and goes to the gateway's store`, async (t) => {
    const [state, bob] = [join(await newFolder(), "state"), await newPerson(t)]
    const first = await newPerson(t, 600, { state, ...(kind !== "dimls" && { device: "phone" }) })
    const { id: groupId } = await first.create({ kind, members: [bob.id] })
    await first.group(groupId)?.sync()
    if (kind === "dimls") await bob.joinDimls()
    // Bob can read only what is sent after he has joined.
    await first.group(groupId)?.sync()
    await first.close()
    const again = { state, id: first.person, token: await gateway.token(first.person, 600), ...(first.device && { device: first.device }) }
    const offline = await newPerson(t, 600, { ...again, gateway: "https://127.0.0.1:1" })
    const data = new Uint8Array(kind === "mls" ? MAX_ATTACHMENT_BYTES : 300_000).fill(7)
    const picture = { width: 4, height: 3, preview: Uint8Array.of(1, 2), previewType: "image/png" }
    const group = offline.group(groupId) ?? assert.fail()
    await assert.rejects(group.post("", { files: [{ data: picture.preview, picture: { ...picture, previewType: "image/svg+xml" } }] }), {
      reason: "MALFORMED",
    })
    const id = await group.post("look", { files: [{ data, picture }] })
    const queued = (await group.item(id)) ?? assert.fail()
    const attachment = queued.attachments[0] ?? assert.fail()
    assert.deepEqual(queued.upload, { done: 0, total: data.length + 16 })
    assert.equal(Buffer.compare(await offline.attachmentStore().download(attachment), data), 0)
    await assert.rejects(bob.attachmentStore().download(attachment), {
      reason: "ATTACHMENT_UNAVAILABLE",
      isTemporary: true,
      facts: { cause: "NOT_FOUND" },
    })
    await offline.close()
    const arrived = bob.once("message")
    await newPerson(t, 600, again)
    await arrived
    assert.deepEqual((await bob.group(groupId)?.item(id))?.pictures, [picture])
    assert.equal(Buffer.compare(await bob.attachmentStore().download(attachment), data), 0)
    await assert.rejects(bob.attachmentStore().download({ ...attachment, size: data.length - 1 }), { reason: "ATTACHMENT_INVALID" })
  })
}

test("a file that was uploaded before a restart is confirmed, and its post is sent", async (t) => {
  const [state, bob] = [join(await newFolder(), "state"), await newPerson(t)]
  const ann = await newPerson(t, 600, { state })
  const [group, arrived] = [await ann.create({ members: [bob.id] }), bob.once("message")]
  const data = new Uint8Array(100_000).fill(7)
  const id = await group.post("", { files: Array.from({ length: 60 }, () => ({ data })) })
  let done = 0
  while (done < 2 * data.length) done = (await group.item(id))?.upload?.done ?? Infinity
  await ann.close()
  await newPerson(t, 600, { state, id: ann.person, token: await gateway.token(ann.person, 600) })
  await arrived
  const { attachments } = (await bob.group(group.id)?.item(id)) ?? assert.fail()
  assert.equal(attachments.length, 60)
  for (const attachment of attachments) assert.equal(Buffer.compare(await bob.attachmentStore().download(attachment), data), 0)
})
