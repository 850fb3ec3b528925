// People, consent and waiting messages: what the example messenger does not reach.
import assert from "node:assert/strict"
import { after, before, type TestContext, test } from "node:test"
import { Code, ConnectError, type Interceptor } from "@connectrpc/connect"
import { deviceOf, MemoryStore, personOf, tsMls } from "../src/node.js"
import { type Circumstances, open } from "./people.js"
import { type Running, startGateway } from "./programs.js"

let gateway: Running
before(async () => {
  gateway = await startGateway()
})
after(() => gateway?.stop())

async function signIn(t: TestContext, id: string, circumstances: Circumstances = {}) {
  const person = await open(gateway.address, id, circumstances)
  t.after(() => person.client.close())
  return person
}

const timeout = 90_000

test("a client id says person and device", () => {
  assert.deepEqual([personOf("ann;device=phone"), deviceOf("ann;device=phone")], ["ann", "phone"])
  assert.equal(personOf("ann ;device=phone"), "ann\\u{20}")
  for (const id of ["ann", ";device=x", "ann;device=", "ann;device=a b", "a;device=b;device=c"])
    assert.deepEqual([personOf(id), deviceOf(id)], [id, undefined])
})

test("options that make no sense are refused before anything is stored", async () => {
  const store = new MemoryStore()
  for (const options of [{ device: "" }, { device: "my phone" }, { invitations: "never" as never }]) {
    await assert.rejects(open(gateway.address, "ann", { store, ...options }), { reason: "MALFORMED" })
  }
  await assert.rejects(open(gateway.address, "ann", { store, device: "phone", engine: tsMls() }), { reason: "UNSUPPORTED" })
  assert.deepEqual(await store.list(""), [])
})

for (const kind of ["mls", "demls"] as const) {
  test(`${kind}: an invitation waits across a restart, and speaking accepts it`, { timeout }, async (t) => {
    const [ann, bob, store] = [`ann-${kind}`, `bob-${kind}`, new MemoryStore()]
    const host = await signIn(t, ann, { device: "pc" })
    const first = await signIn(t, bob, { store, invitations: "ask" })
    const phone = await signIn(t, bob, { device: "phone", invitations: "ask" })
    const [invited, renamed] = [first.client.once("invited"), first.client.once("renamed")]
    const group = await host.client.create({ kind, name: "lunch", rights: ["add"], members: [bob] })
    assert.equal((await invited).inviter, ann)
    assert.equal((await renamed).name, "lunch")
    await first.client.close()

    const guest = await signIn(t, bob, { store, invitations: "ask" })
    const [invitation = assert.fail()] = guest.client.invitations
    assert.deepEqual([guest.client.groups, invitation.inviter, invitation.name], [[], ann, "lunch"])
    assert.deepEqual(invitation.roles, { admins: [ann], banned: [], memberRights: ["add"] })
    await invitation.send("count me in")
    await guest.next("joined")
    assert.deepEqual([guest.client.groups, guest.client.invitations], [[invitation], []])
    await phone.next("joined")
    assert.deepEqual([(await phone.next("message")).isOwn, phone.client.invitations], [true, []])
    await assert.rejects(invitation.decline(), { reason: "MEMBER" })
    const { person, device, isOwn } = await host.next("message")
    assert.deepEqual([person, device, isOwn], [bob, undefined, false])

    await assert.rejects(group.setRights("all" as never), { reason: "MALFORMED" })
    await assert.rejects(group.setRights(["fly" as never]), { reason: "MALFORMED" })
    await assert.rejects(group.setRole(bob, "king" as never), { reason: "MALFORMED" })
    await assert.rejects(invitation.remove(ann), { reason: "PERMISSION_DENIED" })
    await group.setRole(bob, "banned")
    await guest.next("left", ({ reason }) => reason === "removed")
    assert.deepEqual([invitation.status, group.people], ["removed", [ann]])
  })

  test(`${kind}: a revoked device is told so`, { timeout }, async (t) => {
    const id = `cyd-${kind}`
    const pc = await signIn(t, id)
    const group = await pc.client.create({ kind })
    const phone = await signIn(t, id, { device: "phone" })
    const { group: phones } = await phone.next("joined")
    await phones.send("hello, me")
    assert.equal((await pc.next("message")).isOwn, true)
    assert.deepEqual(
      new Map((await phone.client.devices()).map(({ name, isThis }) => [name, isThis])),
      new Map([
        [undefined, false],
        ["phone", true],
      ]),
    )
    await assert.rejects(pc.client.revokeDevice("fone"), { reason: "UNKNOWN_DEVICE" })
    await pc.client.revokeDevice("phone")
    assert.deepEqual(group.members, [id])
    await assert.rejects(phone.client.devices(), { reason: "DEVICE_REVOKED", isTemporary: false })
    await phone.next("problem", ({ error }) => error.reason === "DEVICE_REVOKED")
    assert.deepEqual([phones.status, (await phone.client.conversations())[0]?.status], ["removed", "removed"])
  })

  test(`${kind}: messages wait with an id while no gateway answers, and can be taken back`, { timeout }, async (t) => {
    let isDown = false
    const weather: Interceptor = (next) => (request) => (isDown ? Promise.reject(new ConnectError("no network", Code.Unavailable)) : next(request))
    const dan = await signIn(t, `dan-${kind}`, { weather })
    const group = await dan.client.create({ kind })
    isDown = true
    const ids = [await group.queue("one"), await group.queue("two"), await group.queue("three", { quiet: true })] as const
    assert.deepEqual(
      (await group.waiting()).map(({ id, text }) => [id, text]),
      [
        [ids[0], "one"],
        [ids[1], "two"],
        [ids[2], "three"],
      ],
    )
    assert.equal(await group.cancel(ids[1]), true)
    isDown = false
    const sent = [await dan.next("message"), await dan.next("message")]
    assert.deepEqual(
      sent.map(({ id, text }) => [id, text]),
      [
        [ids[0], "one"],
        [ids[2], "three"],
      ],
    )
    assert.deepEqual([await group.waiting(), await group.cancel(ids[0])], [[], false])
    await group.sync()
    assert.deepEqual(
      (await group.page({ limit: 1 })).map(({ id, acceptedAt }) => [id, typeof acceptedAt]),
      [[ids[2], "number"]],
    )
    const messageIds = (await group.page({ limit: 2 })).map(({ messageId }) => messageId)
    assert.deepEqual(messageIds, [sent[0]?.messageId, sent[1]?.messageId])
    assert.match(messageIds.join(), /^[0-9a-f]{64},[0-9a-f]{64}$/)
  })
}

test("changes wait while no gateway answers, and are made, taken back or told as failed", { timeout }, async (t) => {
  let isDown = false
  const weather: Interceptor = (next) => (request) => (isDown ? Promise.reject(new ConnectError("no network", Code.Unavailable)) : next(request))
  const { client } = await signIn(t, "eli", { weather, patienceMs: 300 })
  await signIn(t, "flo")
  const group = await client.create()
  isDown = true
  for (const change of [() => group.invite("flo"), () => group.invite("nobody"), () => client.block("mal")])
    await assert.rejects(change, { isTemporary: true })
  const waiting = await client.waitingChanges()
  assert.deepEqual(
    waiting.map(({ kind, subject }) => `${kind} ${subject}`),
    ["block mal", "invite flo", "invite nobody"],
  )
  assert.equal(await client.cancelChange(waiting[0] ?? assert.fail()), true)
  const failed = client.once("changeFailed")
  isDown = false
  assert.equal((await failed).change.subject, "nobody")
  assert.deepEqual([group.members, await client.waitingChanges(), await client.blocked()], [["eli", "flo"], [], []])
})

test("devices share an answer and verified marks, and one signs out", { timeout }, async (t) => {
  const shared = { invitations: "ask", accountKey: new Uint8Array(32).fill(7) } as const
  const [gus, phone, pc] = [
    await signIn(t, "gus"),
    await signIn(t, "hal", { device: "phone", ...shared }),
    await signIn(t, "hal", { device: "pc", ...shared }),
  ]
  const invited = [phone.client.once("invited"), pc.client.once("invited")] as const
  const group = await gus.client.create({ members: ["hal"] })
  const [{ group: phones }, { group: pcs }] = await Promise.all(invited)
  await phones.accept()
  await pc.next("joined")
  await phone.client.verifyWith(phones, ({ member }) => member === "gus")
  while (!(await pc.client.isVerified(pcs, "gus"))) await new Promise((resolve) => setTimeout(resolve, 20))

  await phone.client.signOut()
  assert.deepEqual([phone.client.groups, await pc.client.lostGroups()], [[], []])
  await group.send("not for the phone")
  assert.deepEqual(group.members, ["gus", "hal;device=pc"])
})

test("a DiMLS group has named devices as members, and none of the rest", { timeout }, async (t) => {
  const [eve, fay] = [await signIn(t, "eve", { device: "pc" }), await signIn(t, "fay", { device: "pc" })]
  await assert.rejects(eve.client.create({ kind: "dimls", members: [fay.client.id], name: "no" }), { reason: "WRONG_KIND" })
  const group = await eve.client.create({ kind: "dimls", members: [fay.client.id] })
  const calls = [group.rename("no"), group.setRights("everybody"), group.page(), group.sendTransient("no"), group.decline()]
  await Promise.all(calls.map((call) => assert.rejects(call, { reason: "WRONG_KIND" })))
  await group.sync()
  assert.equal((await fay.client.joinDimls()).length, 1)
  await group.send("hello")
  const { person, device } = await fay.next("message")
  assert.deepEqual([person, device], ["eve", "pc"])
})
