// What a client does not believe, and what it does not lose.
import assert from "node:assert/strict"
import { readFile } from "node:fs/promises"
import { join } from "node:path"
import { after, before, test } from "node:test"
import { Code, ConnectError, type Interceptor } from "@connectrpc/connect"
import type { GetGroupInfoResponse } from "../gen/concordat/gateway/v1/gateway_pb.js"
import { GroupKind } from "../gen/concordat/log/v1/log_pb.js"
import { fromHex, hex, idOf, nameOf, utf8 } from "../src/bytes.js"
import { identify } from "../src/gateway.js"
import { FileStore, type Group, MemoryStore, tsMls } from "../src/node.js"
import { agree, LEGACY, open, type Person, plainApi, until } from "./people.js"
import { newFolder, openMls, type Running, startGateway } from "./programs.js"

let gateway: Running
const people: Person[] = []

before(async () => {
  gateway = await startGateway()
})
after(async () => {
  await Promise.all(people.map(({ client }) => client.close()))
  await gateway.stop()
})

async function meet(id: string, circumstances?: Parameters<typeof open>[2]): Promise<Person> {
  const met = await open(gateway.address, id, { keyPackages: 3, ...circumstances })
  people.push(met)
  return met
}

async function together(creator: Person, other: Person): Promise<[Group, Group]> {
  const group = await creator.client.create()
  await group.invite(other.client.id)
  return [group, (await other.next("joined", (event) => event.group.id === group.id)).group]
}

const api = (id: string) => plainApi(gateway.address, id)
const texts = async (group: Group) => (await group.messages()).map(({ text }) => text)

/** A way to the gateway on which the calls that `isLost` names fail. */
const losing =
  (isLost: (method: string) => boolean): Interceptor =>
  (next) =>
  (request) =>
    isLost(request.method.name) ? Promise.reject(new ConnectError("down", Code.Unavailable)) : next(request)

test("ids that differ invisibly have different names, which name them again", () => {
  const ids = ["ann", "\ufeffann", "an\u200dn", "ann ", "ann\u00a0", "\u202enna", "\\u{feff}ann"]
  const names = ids.map((id) => nameOf(utf8(id)))
  assert.equal(new Set(names).size, ids.length)
  for (const name of names) assert.match(name, /^[!-~]+$/)
  assert.deepEqual(names.map(idOf), ids.map(utf8))
  for (const plain of ["Ann Lee", "corp\\user", "علی\u200cرضا"]) assert.equal(nameOf(utf8(plain)), plain)
})

test("words are shown under a name only if that client submitted them", async () => {
  let isMal = false
  const weather: Interceptor = (next) => (isMal ? identify("mal", undefined)(next) : next)
  const [ann, bob] = [await meet("ann", { weather: (next) => (request) => weather(next)(request) }), await meet("bob")]
  const [group, bobs] = await together(ann, bob)
  isMal = true
  await group.send("pay the bill")
  isMal = false
  await group.send("good morning")
  assert.equal((await bob.next("unreadable")).author, "mal")
  await bobs.sync()
  assert.deepEqual(await texts(bobs), ["good morning"])
})

test("a new key under a known name is told to all, its owner included, and kept", async () => {
  const host = await meet("host")
  for (const name of ["invited", "uninvited"]) {
    const old = await meet(name)
    const [group, olds] = await together(host, old)
    await olds.update()
    await group.sync()
    assert.deepEqual(group.keyChanges, [])
    const replacement = await meet(name)
    await (name === "invited" ? group.invite(name) : replacement.client.join(group.id))
    for (const [person, its] of [[host, group] as const, [old, olds] as const]) {
      const { member, signatureKey, seq } = await person.next("keyChanged")
      assert.deepEqual(its.keyChanges, [{ member: name, signatureKey, seq }])
      assert.equal(member, name)
    }
  }
})

test("a member does not resync into a group that was made up under the same id, and is told of a longer retention", async () => {
  let forged: Uint8Array | undefined
  const weather: Interceptor = (next) => async (request) => {
    const response = await next(request)
    if (forged && !response.stream && request.method.name === "GetGroupInfo") (response.message as GetGroupInfoResponse).groupInfo = forged
    return response
  }
  const [cem, dora] = [await meet("cem"), await meet("dora", { weather })]
  const [group, doras] = await together(cem, dora)
  const mls = tsMls()
  const { keyPackage } = await api("forger").claimKeyPackage({ clientId: utf8("dora") })
  const madeUp = await mls.create(await mls.newIdentity(utf8("cem")), fromHex(group.id), Date.now() + 3600_000, 5)
  forged = (await madeUp.commit([keyPackage?.keyPackage as Uint8Array], [])).groupInfo
  await assert.rejects(doras.rejoin(), { reason: "FOREIGN_STATE" })
  await agree(group, doras)
  forged = undefined
  await doras.rejoin()
  await agree(group, doras)
  await api("cem").setPolicy({ groupId: fromHex(group.id), epoch: BigInt(group.epoch), policy: { pastEpochs: 60 } })
  assert.equal((await dora.next("keysKeptLonger")).pastEpochs, 60)
})

test("a Welcome that leads to another state than its commit is not used", async () => {
  const [invitee, mls, eve] = [await meet("fay"), tsMls(), api("eve")]
  for (const name of ["eve", "gil;device=tablet"]) {
    const groupId = crypto.getRandomValues(new Uint8Array(16))
    const alone = async (leaf: string) => mls.create(await mls.newIdentity(utf8(leaf)), groupId, Date.now() + 3600_000, 5)
    const real = await alone("eve")
    await eve.createGroup({ groupInfo: await real.groupInfo(), kind: GroupKind.MLS })
    const claimed = (await eve.claimKeyPackage({ clientId: utf8("fay") })).keyPackage
    assert.ok(claimed)
    const { message, groupInfo } = await real.commit([claimed.keyPackage], [])
    const { welcome } = await (await alone(name)).commit([claimed.keyPackage], [])
    await eve.submit({ message, groupInfo, welcome, recipients: [{ clientId: utf8("fay"), keyPackageRef: claimed.keyPackageRef }] })
    const { group } = await invitee.next("joined", (event) => event.group.id === hex(groupId))
    assert.deepEqual([...group.members].sort(), ["eve", "fay"])
    assert.ok(group.epoch >= 2, "it joined by an external commit")
  }
})

test("messages and invitations that failed for now are made as soon as they can be", async () => {
  let isDown = false
  const weather = losing(() => isDown)
  const [eve, finn, gus] = [await meet("eve", { weather, patienceMs: 100 }), await meet("finn"), await meet("gus")]
  await meet("withdrawn")
  const [group] = await together(eve, finn)
  isDown = true
  await assert.rejects(group.send("stored"), { isTemporary: true })
  await assert.rejects(group.invite("ghost", "gus", "withdrawn", "gus"), { isTemporary: true })
  await assert.rejects(
    group.remove("withdrawn").then(() => group.update()),
    { isTemporary: true },
  )
  isDown = false
  await finn.next("message", ({ text }) => text === "stored")
  await agree(group, (await gus.next("joined")).group)
  assert.deepEqual(group.members, ["eve", "finn", "gus"])
})

test("a removal that failed for now is made before the next message, although the member has committed first", async () => {
  let isDown = false
  const weather = losing((method) => isDown && method === "Submit")
  const [vera, stalker] = [await meet("vera", { weather, patienceMs: 100 }), await meet("stalker")]
  const [group, his] = await together(vera, stalker)
  isDown = true
  await assert.rejects(group.remove("stalker"), { isTemporary: true })
  await his.update()
  await group.sync()
  isDown = false
  await group.send("my new address")
  assert.deepEqual(group.members, ["vera"])
  await stalker.next("left")
  assert.deepEqual(await texts(his), [])
})

test("an invitation that failed for now does not bring back whom the group has removed since", async () => {
  for (const lost of ["Submit", "ClaimKeyPackage"]) {
    let isDown = false
    const weather = losing((method) => isDown && method.startsWith(lost))
    const [uma, tom] = [await meet(`uma-${lost}`, { weather, patienceMs: 100 }), await meet(`tom-${lost}`)]
    const [unwanted, wanted] = [await meet(`unwanted-${lost}`), await meet(`wanted-${lost}`)]
    const [group, toms] = await together(uma, tom)
    isDown = true
    await assert.rejects(group.invite(unwanted.client.id, wanted.client.id), { isTemporary: true })
    await toms.invite(unwanted.client.id)
    await toms.remove(unwanted.client.id)
    await group.sync()
    isDown = false
    await agree(group, (await wanted.next("joined")).group)
    assert.deepEqual(group.members, [tom.client.id, uma.client.id, wanted.client.id])
  }
})

for (const outcome of ["succeeds", "fails"]) {
  test(`a removal withdraws a stored invitation while a claim for it is in flight, which then ${outcome}`, async () => {
    let claims: "down" | "held" | "up" = "up"
    const held: (() => void)[] = []
    const weather: Interceptor = (next) => async (request) => {
      if (claims === "up" || !request.method.name.startsWith("ClaimKeyPackage")) return next(request)
      if (claims === "held") {
        await new Promise<void>((release) => held.push(release))
        if (outcome === "succeeds") return next(request)
      }
      throw new ConnectError("down", Code.Unavailable)
    }
    const [uma, tom] = [await meet(`uma-${outcome}`, { weather, patienceMs: 100 }), await meet(`tom-${outcome}`)]
    const [unwanted, wanted] = [await meet(`unwanted-${outcome}`), await meet(`wanted-${outcome}`)]
    const [group, toms] = await together(uma, tom)
    claims = "down"
    await assert.rejects(group.invite(unwanted.client.id, wanted.client.id), { isTemporary: true })
    claims = "held"
    await until(
      () => held.length > 0,
      () => "the invitation was not retried",
    )
    await toms.invite(unwanted.client.id)
    await toms.remove(unwanted.client.id)
    await group.sync()
    claims = "up"
    for (const release of held) release()
    await agree(group, (await wanted.next("joined")).group)
    // Stored invitations are made in order, so a later one shows that none is left.
    const last = await meet(`zoe-${outcome}`)
    await group.invite(last.client.id)
    assert.deepEqual(group.members, [tom.client.id, uma.client.id, wanted.client.id, last.client.id])
  })
}

test("a store that fails for a while loses nothing", async () => {
  let isFull = false
  const store = new (class extends MemoryStore {
    override write(changes: Parameters<MemoryStore["write"]>[0]) {
      return isFull ? Promise.reject(new Error("no space left")) : super.write(changes)
    }
  })()
  const [hal, ida] = [await meet("hal"), await meet("ida", { store })]
  const [group] = await together(hal, ida)
  isFull = true
  await group.send("while it is full")
  await ida.next("problem", ({ error }) => error.reason === "STATE_UNWRITABLE")
  isFull = false
  await ida.next("message", ({ text }) => text === "while it is full")
})

test("what is forgotten, or beyond the limit, is gone from the file", async () => {
  const path = join(await newFolder(), "jan.state")
  const jan = await meet("jan", { store: await FileStore.open(path), keptMessages: 2 })
  const group = await jan.client.create()
  const stored = async () => (await readFile(path, "latin1")).match(/secret \d/g)?.filter((text, at, all) => all.indexOf(text) === at) ?? []
  for (const n of [1, 2, 3]) await group.send(`secret ${n}`)
  assert.deepEqual((await stored()).sort(), ["secret 2", "secret 3"])
  await group.leave()
  await group.forget()
  assert.deepEqual(await stored(), [])
})

test("a name twice is invited once, and only who can join a DeMLS group is added to one", async () => {
  const [kim, lou] = [await meet("kim"), await openMls("lou", gateway.address)]
  const group = await kim.client.create()
  await group.invite("lou", "lou")
  assert.deepEqual(group.members, ["kim", "lou"])
  await lou("create", "--kind", "demls")
  if (LEGACY) return assert.rejects(lou("invite", "kim"), /cannot join DeMLS groups/)
  await lou("invite", "kim")
  await kim.next("joined", ({ group }) => group.kind === "demls")
})
