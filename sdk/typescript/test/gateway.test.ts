// Clients of this package and of OpenMLS in one group, through a real gateway and cluster.
import assert from "node:assert/strict"
import { spawn } from "node:child_process"
import { once } from "node:events"
import { copyFile, rm } from "node:fs/promises"
import { join } from "node:path"
import { after, before, test } from "node:test"
import { Code, ConnectError, type Interceptor } from "@connectrpc/connect"
import { build } from "esbuild"
import { utf8 } from "../src/bytes.js"
import { connect, FileStore } from "../src/node.js"
import { agree, ENGINE, LEGACY, open, type Person, person, plainApi, until } from "./people.js"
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
  const met = await open(gateway.address, id, circumstances)
  people.push(met)
  return met
}

test("a group is created in the named region or not at all", async () => {
  const { client } = await meet("regina")
  await assert.rejects(client.create({ region: "mars" }), { reason: "MALFORMED" })
  await assert.rejects(client.create({ region: "" }), { reason: "MALFORMED" })
  const group = await client.create({ region: "main" })
  assert.deepEqual(client.groups, [group])
})

test("invitations are taken in while KeyPackages cannot be uploaded, and the last resort is replaced later", async () => {
  let [isCut, replacements] = [false, 0]
  const directory: Interceptor = (next) => async (request) => {
    if (request.method.name !== "UploadKeyPackages") return next(request)
    if (isCut) throw new ConnectError("the directory has no quorum", Code.Unavailable)
    const response = await next(request)
    if ("replace" in request.message && request.message.replace) replacements++
    return response
  }
  const [host, guest] = [await meet("hosea"), await meet("guido", { weather: directory, keyPackages: 1 })]
  ;[isCut, replacements] = [true, 0]
  for (let count = 0; count < 3; count++) {
    await (await host.client.create()).invite("guido")
    await guest.next("joined")
  }
  isCut = false
  await until(
    () => replacements > 0,
    () => "the last resort is not replaced",
  )
})

test("two people talk, and each sees the same conversation", async () => {
  const [ann, bob] = [await meet("ann"), await meet("bob")]
  const group = await ann.client.create()
  await group.invite("bob")
  const { group: bobs } = await bob.next("joined")
  await group.send("hello, bob")
  assert.equal((await bob.next("message")).sender, "ann")
  await bobs.send("hello, ann")
  await ann.next("message", ({ sender }) => sender === "bob")
  await agree(group, bobs)
  const said = [
    { sender: "ann", text: "hello, bob" },
    { sender: "bob", text: "hello, ann" },
  ]
  for (const side of [group, bobs]) {
    await side.sync()
    assert.deepEqual(
      (await side.messages()).map(({ sender, text }) => ({ sender, text })),
      said,
    )
  }
  const [first, second] = await group.messages()
  assert.deepEqual([first?.isOwn, second?.isOwn], [true, false])
  assert.equal((await group.messages(first?.seq)).length, 1)
})

test("members on OpenMLS and on ts-mls share a group, whoever created it and whoever invites", async () => {
  const [carla, dan] = [await meet("carla"), await openMls("dan", gateway.address)]
  const group = await carla.client.create()
  await group.invite("dan")
  await dan("join")
  await dan("send", "from OpenMLS")
  assert.equal((await carla.next("message")).text, "from OpenMLS")
  const erik = await meet("erik")
  await dan("invite", "erik")
  const { group: eriks } = await erik.next("joined")
  await eriks.send("from ts-mls")
  await carla.next("message", ({ text }) => text === "from ts-mls")
  assert.match(await dan("status"), /members +carla, dan, erik/)
  await agree(group, eriks)

  const fay = await meet("fay")
  const theirs = await dan("create")
  await dan("invite", "-g", theirs, "fay")
  assert.equal((await fay.next("joined")).group.id, theirs)
})

test("people come in by external commits, from either library to the other", async () => {
  const [gil, hal, ida] = [await meet("gil"), await openMls("hal", gateway.address), await meet("ida")]
  const group = await gil.client.create()
  await hal("rejoin", "-g", group.id)
  await gil.next("commit", ({ added }) => added.includes("hal"))
  const theirs = await hal("create")
  const joined = await ida.client.join(theirs)
  await joined.send("I let myself in")
  assert.match(await hal("status"), /members +hal, ida/)
})

test("all of many concurrent commits are made, each on the one before", async () => {
  const names = ["jan", "kim", "lea", "mia"]
  const committers = await Promise.all(names.map((name) => meet(name)))
  const guests = names.map((name) => `guest of ${name}`)
  await Promise.all(guests.map((name) => meet(name)))
  const [jan, ...others] = committers as [Person, ...Person[]]
  const group = await jan.client.create()
  await group.invite(...names.slice(1))
  const groups = [group, ...(await Promise.all(others.map((other) => other.next("joined")))).map((event) => event.group)]
  await Promise.all(groups.map((side, i) => side.invite(guests[i] as string)))
  await agree(...groups)
  assert.deepEqual(group.members, [...names, ...guests].sort())
  assert.equal(group.epoch, 1 + names.length)
})

test("who is removed is told, reads nothing more, and can be invited again", async () => {
  const [nat, oli, pia] = [await meet("nat"), await meet("oli"), await openMls("pia", gateway.address)]
  const group = await nat.client.create()
  await group.invite("oli", "pia")
  const { group: olis } = await oli.next("joined")
  await pia("join")
  await pia("remove", "oli")
  assert.deepEqual((({ reason, by }) => ({ reason, by }))(await oli.next("left")), { reason: "removed", by: "pia" })
  await assert.rejects(olis.send("is anybody there?"), { reason: "NOT_A_MEMBER" })
  await group.send("without oli")
  await group.invite("oli")
  await oli.next("joined")
  await group.send("with oli")
  assert.equal((await oli.next("message")).text, "with oli")
  assert.deepEqual(
    (await olis.messages()).map(({ text }) => text),
    ["with oli"],
  )
})

test("everybody can leave, also all at once", async () => {
  const [qin, ray] = [await meet("qin"), await meet("ray")]
  const group = await qin.client.create()
  await group.invite("ray")
  const { group: rays } = await ray.next("joined")
  await Promise.all([group.leave(), rays.leave()])
  const reasons = [await qin.next("left"), await ray.next("left")].map(({ reason }) => reason)
  // Whoever is last closes the group, which the other may learn before its own removal.
  assert.match(reasons.sort().join(), /^closed,(left|closed)$/)
})

/** Every other answer to a call that changes something is lost on the way back. */
function lossy(): Interceptor {
  let calls = 0
  return (next) => async (request) => {
    const answer = await next(request)
    if (["Submit", "CreateGroup", "UploadKeyPackages"].includes(request.method.name) && calls++ % 2 === 0) {
      throw new ConnectError("the answer was lost", Code.Unavailable)
    }
    return answer
  }
}

test("a lost answer costs nothing: the same bytes are in the log once", async () => {
  const [sam, tom] = [await meet("sam", { weather: lossy() }), await meet("tom")]
  const group = await sam.client.create()
  await group.invite("tom")
  const { group: toms } = await tom.next("joined")
  for (const text of ["one", "two", "three"]) await group.send(text)
  await tom.next("message", ({ text }) => text === "three")
  assert.deepEqual(
    (await toms.messages()).map(({ text }) => text),
    ["one", "two", "three"],
  )
  assert.equal(group.epoch, 1)
})

test("a killed process loses nothing, wherever it was", async () => {
  const folder = await newFolder()
  const uma = await meet("uma")
  const group = await uma.client.create()
  const state = join(folder, "vic.state")
  const first = person(await connect({ id: "vic", state, gateway: gateway.address, ...ENGINE }))
  await group.invite("vic")
  await first.next("joined")
  await first.client.close()
  const talker = join(folder, "talker.mjs")
  await build({ entryPoints: [join(import.meta.dirname, "talker.ts")], bundle: true, platform: "node", format: "esm", outfile: talker })
  let sent = 0
  for (let run = 0; run < 5; run++) {
    const child = spawn(process.execPath, [talker, state, gateway.address, String(run)], { stdio: ["ignore", "pipe", "inherit"] })
    const ended = once(child, "exit")
    // Killed at another moment each time, in the middle of whatever it does.
    let lines = 0
    for await (const chunk of child.stdout) {
      lines += String(chunk).split("\n").length - 1
      if (lines >= 3 + run) break
    }
    child.kill("SIGKILL")
    await ended
    sent += lines
  }
  const vic = person(await connect({ id: "vic", state, gateway: gateway.address, ...ENGINE }))
  people.push(vic)
  const vics = vic.client.group(group.id)
  await vics?.send("the end")
  await uma.next("message", ({ text }) => text === "the end")
  await agree(group, vics)
  const said = (await group.messages()).map(({ text }) => text)
  assert.ok(said.length > sent, `${said.length} of more than ${sent}`)
  assert.equal(new Set(said).size, said.length, "nothing is there twice")
  assert.deepEqual(
    (await vics?.messages())?.map(({ text }) => text),
    said,
  )
})

test("a client that was restored from yesterday's copy goes on, and is understood", async () => {
  const folder = await newFolder()
  const [state, copy] = [join(folder, "wim.state"), join(folder, "copy")]
  const xia = await meet("xia")
  const group = await xia.client.create()
  const wim = person(await connect({ id: "wim", state, gateway: gateway.address, ...ENGINE }))
  await group.invite("wim")
  const { group: wims } = await wim.next("joined")
  await wims.send("before the copy")
  await copyFile(state, copy)
  await wims.send("after the copy")
  await wim.client.close()
  await rm(state)
  await copyFile(copy, state)
  const again = person(await connect({ id: "wim", state, gateway: gateway.address, ...ENGINE }))
  people.push(again)
  await again.client.group(group.id)?.send("restored")
  assert.equal((await xia.next("message", ({ text }) => text === "restored")).sender, "wim")
})

test("a new phone under the old name takes the place of the old one", async () => {
  const [yan, old] = [await meet("yan"), await meet("zoe")]
  const group = await yan.client.create()
  await group.invite("zoe")
  const { group: olds } = await old.next("joined")
  const phone = await meet("zoe")
  await group.invite("zoe")
  const { group: zoes } = await phone.next("joined")
  await old.next("left")
  assert.equal(olds.status, "removed")
  await group.send("for the new phone")
  await phone.next("message")
  assert.deepEqual(zoes.members, ["yan", "zoe"])
})

test("keys are renewed before they end", async () => {
  const keyLifetimeMs = 9_000
  const [abe, bea] = [await meet("abe", { keyLifetimeMs }), await meet("bea", { keyLifetimeMs })]
  const group = await abe.client.create()
  await group.invite("bea")
  await bea.next("joined")
  // Both leaves, that of the creator and that of the KeyPackage, are replaced by commits.
  await abe.next("commit", ({ by, added }) => by === "abe" && added.length === 0)
  await abe.next("commit", ({ by }) => by === "bea")
  await new Promise((resolve) => setTimeout(resolve, keyLifetimeMs))
  const cem = await openMls("cem", gateway.address)
  await group.invite("cem")
  await cem("join")
  assert.match(await cem("status"), /members +abe, bea, cem/)
  const other = await abe.client.create()
  await other.invite("bea")
  await bea.next("joined")
})

test("a policy changes, its entry is checked like any other, and members commit in turn", async () => {
  const [fee, gus] = [await meet("fee"), await meet("gus")]
  const group = await fee.client.create()
  await group.invite("gus")
  const { group: guss } = await gus.next("joined")
  const policy = { pastEpochs: 7, retainEntries: 1000n, retainHours: 5, turns: { turnMs: 500, order: [utf8("fee"), utf8("gus")] } }
  const request = { groupId: Buffer.from(group.id, "hex"), epoch: BigInt(group.epoch), policy }
  const { accepted } = await plainApi(gateway.address, "fee").setPolicy(request)
  await Promise.all([guss.update(), group.update()])
  await agree(group, guss)
  assert.equal(group.epoch, 3)
  assert.ok(group.seq > Number(accepted?.seq))
})

test("who has no KeyPackage is named and costs the others nothing, and a stranger's group id is refused with a reason", async () => {
  const dot = await meet("dot")
  const group = await dot.client.create()
  const eli = await meet("eli", { keyPackages: 4 })
  for (let attempt = 0; attempt < 3; attempt++) {
    await assert.rejects(group.invite("eli", "ghost"), { reason: "KEY_PACKAGES_EXHAUSTED", message: /ghost cannot be (added|invited)/ })
  }
  const left = await plainApi(gateway.address, "eli").getKeyPackageStatus({})
  assert.equal(left.oneTimeLeft, LEGACY ? 3 : 4, "ts-mls has claimed one, and keeps it for the next attempt")
  await group.invite("eli")
  await eli.next("joined")
  await assert.rejects(dot.client.join("00ff"), { reason: "GROUP_NOT_FOUND" })
  await assert.rejects(dot.client.join("my group"), /hex/)
})

test("a state is of one client, one engine and one format", async () => {
  const path = join(await newFolder(), "eve.state")
  const eve = await connect({ id: "eve", state: path, gateway: gateway.address, ...ENGINE })
  await assert.rejects(connect({ id: "eve", state: path, gateway: gateway.address, ...ENGINE }), { reason: "STATE_IN_USE" })
  await eve.close()
  await assert.rejects(connect({ id: "eva", state: path, gateway: gateway.address, ...ENGINE }), {
    reason: "STATE_UNKNOWN",
    message: /of eve, not of eva/,
  })
  const store = await FileStore.open(path)
  assert.ok(await store.get("identity"))
  await store.close()
})
