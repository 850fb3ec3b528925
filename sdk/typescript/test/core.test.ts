// What the built-in core adds, through a gateway with TLS and tokens.
import assert from "node:assert/strict"
import { after, before, test } from "node:test"
import { setTimeout } from "node:timers/promises"
import type { Interceptor } from "@connectrpc/connect"
import { createGrpcTransport } from "@connectrpc/connect-node"
import { identify } from "../src/gateway.js"
import { Client, type ClientOptions, MemoryStore, tsMls } from "../src/node.js"
import { agree, Counting, type Person, person, until } from "./people.js"
import { type Secured, startSecured } from "./programs.js"

let gateway: Secured
const people: Person[] = []

before(async () => {
  gateway = await startSecured()
})
after(async () => {
  await Promise.all(people.map(({ client }) => client.close()))
  await gateway.stop()
})

async function meet(id: string, store = new MemoryStore(), weather: Interceptor[] = [], options: Partial<ClientOptions> = {}): Promise<Person> {
  const interceptors = [identify(id, await gateway.token(id, 3600)), ...weather]
  const transport = createGrpcTransport({ baseUrl: gateway.address, interceptors, nodeOptions: { ca: gateway.ca } })
  const met = person(await Client.open(store, transport, { id, keyPackages: 2, ...options }))
  people.push(met)
  return met
}

test("a DeMLS group is used like any other", async () => {
  const [ann, bob] = [await meet("ann"), await meet("bob")]
  const group = await ann.client.create({ kind: "demls", members: ["bob"] })
  const { group: bobs } = await bob.next("joined")
  await Promise.all([bobs.send("hello"), bobs.update(), group.update()])
  assert.equal((await ann.next("message")).isProvisional, false)
  await agree(group, bobs)
  assert.deepEqual([bobs.kind, bobs.epoch, bobs.members], ["demls", 3, ["ann", "bob"]])
})

test("who is removed from a DeMLS group is told, reads nothing more, and can be invited again", async () => {
  const [nat, oli] = [await meet("nat"), await meet("oli")]
  const group = await nat.client.create({ kind: "demls", members: ["oli"] })
  const { group: olis } = await oli.next("joined")
  await group.remove("oli")
  const { reason, by } = await oli.next("left")
  assert.deepEqual([reason, by], ["removed", "nat"])
  await assert.rejects(olis.send("is anybody there?"), { reason: "NOT_A_MEMBER" })
  await group.send("without oli")
  await group.invite("oli")
  await oli.next("joined")
  await group.send("with oli")
  await oli.next("message")
  assert.deepEqual(
    (await olis.messages()).map(({ text }) => text),
    ["with oli"],
  )
})

test("who is removed while it reads a group has left, and has no problem", async () => {
  let beforeSubscribing = async () => {}
  const held: Interceptor = (next) => async (request) => {
    if (request.method.name === "Subscribe") await beforeSubscribing()
    return next(request)
  }
  const [rae, sam] = [await meet("rae"), await meet("sam", undefined, [held])]
  const problems: string[] = []
  sam.client.on("problem", ({ error }) => problems.push(error.reason))
  const group = await rae.client.create({ kind: "demls", members: ["sam"] })
  const { group: sams } = await sam.next("joined")
  beforeSubscribing = async () => {
    await group.remove("sam")
    await sam.next("left")
  }
  await sams.sync()
  assert.deepEqual([sams.status, problems], ["removed", []])
})

test("a DiMLS group shows who has joined, also if nobody speaks", async () => {
  const [tom, uma] = [await meet("tom"), await meet("uma")]
  const group = await tom.client.create({ kind: "dimls", members: ["uma"] })
  await group.sync()
  const [umas] = await uma.client.joinDimls()
  await until(
    () => group.members.length === 2 && umas?.members.length === 2,
    () => `the members are ${group.members} and ${umas?.members}`,
  )
})

test("who speaks in a DiMLS group that nobody has joined goes on", async () => {
  const group = await (await meet("vic")).client.create({ kind: "dimls", members: ["wes"] })
  await group.sync()
  await group.send("is anybody there?")
  const wes = await meet("wes")
  await wes.client.joinDimls()
  await group.send("there you are")
  assert.equal((await wes.next("message")).text, "there you are")
})

test("a DiMLS group needs nobody to agree, and goes on with other members in a successor", async () => {
  const [cem, dot] = [await meet("cem"), await meet("dot")]
  const group = await cem.client.create({ kind: "dimls", members: ["dot"] })
  await group.sync()
  const [dots] = await dot.client.joinDimls()
  await group.send("hello, dot")
  assert.equal((await dot.next("message")).group, dots)
  assert.deepEqual([dots?.kind, group.members], ["dimls", ["cem", "dot"]])
  await assert.rejects(group.invite("ann"), { reason: "WRONG_KIND" })
  const successor = await cem.client.create({ kind: "dimls", after: group.id, members: ["dot", "ann"] })
  await successor.sync()
  await dot.next("message", ({ text }) => text.includes(successor.id))
  assert.deepEqual([group.next, dots?.next], [successor.id, successor.id])
  await dots?.forget()
  await dot.client.joinDimls()
  assert.deepEqual(
    dot.client.groups.map(({ id }) => id),
    [successor.id],
  )
})

test("all groups are followed on one stream", async () => {
  const streams: string[] = []
  const counting: Interceptor = (next) => (request) => {
    if (request.stream) streams.push(request.method.name)
    return next(request)
  }
  const [eli, fee] = [await meet("eli", undefined, [counting]), await meet("fee")]
  for (let count = 0; count < 30; count++) await eli.client.create({ members: ["fee"] })
  for (const { id } of eli.client.groups) {
    await (await fee.next("joined", ({ group }) => group.id === id)).group.send(id)
    await eli.next("message", ({ text }) => text === id)
  }
  assert.deepEqual(streams.sort(), ["Listen", "WatchInbox"])
})

test("groups that come while the stream is on its way get no stream of their own", async () => {
  const streams: string[] = []
  let arrive = () => {}
  const arrived = new Promise<void>((resolve) => {
    arrive = resolve
  })
  const slow: Interceptor = (next) => async (request) => {
    if (request.stream) streams.push(request.method.name)
    if (request.method.name === "Listen") await arrived
    return next(request)
  }
  const [pia, qin] = [await meet("pia", undefined, [slow]), await meet("qin")]
  for (let count = 0; count < 5; count++) await pia.client.create({ members: ["qin"] })
  arrive()
  for (const { id } of pia.client.groups) {
    await (await qin.next("joined", ({ group }) => group.id === id)).group.send(id)
    await pia.next("message", ({ text }) => text === id)
  }
  assert.deepEqual(streams.sort(), ["Listen", "WatchInbox"])
})

test("sync takes in invitations also over a slow network", async () => {
  const store = new MemoryStore()
  await (await meet("ray", store)).client.close()
  const group = await (await meet("sue")).client.create({ members: ["ray"] })
  await group.send("wake up")
  const slow: Interceptor = (next) => async (request) => {
    await setTimeout(600)
    return next(request)
  }
  const { client } = await meet("ray", store, [slow])
  const heard: string[] = []
  client.on("message", ({ text }) => heard.push(text))
  await client.sync()
  assert.deepEqual(heard, ["wake up"])
})

test("a message writes less than 10 kB, also to many members after many commits", async () => {
  const readers = Array.from({ length: 40 }, (_, number) => `reader-${number}`)
  for (const id of readers) await (await meet(id)).client.close()
  const store = new Counting()
  const group = await (await meet("gil", store)).client.create({ members: readers })
  for (let count = 0; count < 6; count++) await group.update()
  await group.send("the first of an epoch derives its keys")
  await group.sync()
  // A timer stores the pages that the commits have changed. They must not count for the messages.
  await until(
    () => store.logLength === 0,
    () => "no checkpoint was made",
  )
  store.bytes = 0
  for (let count = 0; count < 20; count++) await group.send("x".repeat(100))
  await group.sync()
  assert.ok(store.bytes / 20 < 10_000, `${store.bytes / 20} bytes`)
})

test("nothing is sent or told before it is stored", async () => {
  let written: Promise<void> | undefined
  const store = new (class extends MemoryStore {
    override async write(changes: Parameters<MemoryStore["write"]>[0]) {
      await written
      return super.write(changes)
    }
  })()
  const [hal, ida] = [await meet("hal", store), await meet("ida")]
  const group = await hal.client.create({ members: ["ida"] })
  const { group: idas } = await ida.next("joined")
  const told: string[] = []
  hal.client.on("message", ({ text }) => told.push(text))
  let release = () => {}
  written = new Promise((resolve) => {
    release = resolve
  })
  const sent = group.send("not yet")
  await idas.send("nor this")
  // Time to do what it must not.
  await setTimeout(300)
  await idas.sync()
  assert.deepEqual([told, (await idas.messages()).length], [[], 1])
  release()
  await sent
  await hal.next("message", ({ text }) => text === "nor this")
})

test("a verified key loses its mark when its name has another key in another group", async () => {
  const [lea, max] = [await meet("lea"), await meet("max")]
  const group = await lea.client.create({ members: ["max"] })
  const [his] = await max.client.keys((await max.next("joined")).group)
  assert.deepEqual(await lea.client.verifyWith(group, ({ safetyNumber }) => safetyNumber === his?.safetyNumber), [])
  assert.equal((await lea.client.keys(group))[0]?.isVerified, true)
  await (await meet("max")).client.create({ members: ["lea"] })
  assert.equal((await lea.next("keyChanged")).member, "max")
  assert.equal((await lea.client.keys(group))[0]?.isVerified, false)
})

test("a state with a missing page is refused, and one on ts-mls says what it cannot do", async () => {
  const store = new MemoryStore()
  await (await meet("jan", store)).client.close()
  await store.write(new Map([["page/00000000", undefined]]))
  await assert.rejects(meet("jan", store), { reason: "STATE_DAMAGED" })
  const { client } = await meet("kim", undefined, [], { engine: tsMls() })
  await assert.rejects(client.create({ kind: "demls" }), { reason: "UNSUPPORTED" })
})
