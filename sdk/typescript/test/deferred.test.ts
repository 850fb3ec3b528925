// The client on ts-mls makes each change that it has stored, unless a later removal or request to leave has withdrawn it.
import assert from "node:assert/strict"
import { after, before, type TestContext, test } from "node:test"
import { create, fromBinary } from "@bufbuild/protobuf"
import { Code, ConnectError, type Interceptor } from "@connectrpc/connect"
import { GroupSchema } from "../gen/concordat/client/v1/state_pb.js"
import { nameOf } from "../src/bytes.js"
import { type Group, MemoryStore, tsMls } from "../src/node.js"
import { agree, type Circumstances, open, until } from "./people.js"
import { type Running, startGateway } from "./programs.js"

let gateway: Running
before(async () => {
  gateway = await startGateway()
})
after(() => gateway.stop())

const down = () => Promise.reject(new ConnectError("down", Code.Unavailable))
const losing =
  (methods: RegExp): Interceptor =>
  (next) =>
  (request) =>
    methods.test(request.method.name) ? down() : next(request)
const passing: Interceptor = (next) => next
let scenes = 0

/** Uma and Tom are in a group, and `weather` decides about Uma's calls. */
async function scene(t: TestContext) {
  const suffix = scenes++
  const meet = async (name: string, circumstances: Circumstances = {}, device = "") => {
    const met = await open(gateway.address, `${name}${suffix}${device}`, { engine: tsMls(), keyPackages: 3, ...circumstances })
    t.after(() => met.client.close())
    return met
  }
  let stored = create(GroupSchema)
  const store = new (class extends MemoryStore {
    override async write(changes: Parameters<MemoryStore["write"]>[0]) {
      await super.write(changes)
      for (const [key, value] of changes) if (value && key.startsWith("group/")) stored = fromBinary(GroupSchema, value)
    }
  })()
  const line = { weather: passing }
  const start = () => meet("uma", { store, patienceMs: 500, weather: (next) => (request) => line.weather(next)(request) })
  const [tom, target, other] = await Promise.all([meet("tom"), meet("target"), meet("other")])
  let uma = await start()
  const toms = await tom.client.create()
  await toms.invite(uma.client.id)
  let { group } = await uma.next("joined")
  return {
    line,
    tom,
    toms,
    target,
    id: target.client.id,
    other,
    meet,
    isSettled: () => !stored.deferred && !stored.change,
    group: () => group,
    async restart(meanwhile: () => Promise<unknown>, weather = passing) {
      await uma.client.close()
      await meanwhile()
      line.weather = weather
      uma = await start()
      group = uma.client.group(toms.id) as Group
    },
    /** Rejoins before the client can read or submit anything else. */
    async resync() {
      line.weather = (next) => async (request) => {
        if (request.method.name !== "GetGroupInfo") return down()
        line.weather = passing
        return next(request)
      }
      await group.rejoin()
    },
    /** Stored changes are made in order, so one that was stored last shows that none is left. */
    async hasTarget() {
      await agree(group, toms, (await other.next("joined")).group)
      return toms.members.includes(target.client.id)
    },
  }
}

for (const lost of [/^Claim/, /^Submit/]) {
  test(`a removal withdraws an invitation whose call has not returned, while ${lost.source} fails`, async (t) => {
    const { line, toms, id, other, group, hasTarget } = await scene(t)
    const held: (() => void)[] = []
    line.weather = (next) => async (request) => {
      if (!lost.test(request.method.name)) return next(request)
      await new Promise<void>((release) => held.push(release))
      return down()
    }
    const call = assert.rejects(group().invite(id, other.client.id), { isTemporary: true })
    await until(
      () => held.length > 0,
      () => "nothing was called",
    )
    await toms.invite(id)
    await toms.remove(id)
    await until(
      () => group().epoch === toms.epoch,
      () => "the removal was not read",
    )
    line.weather = losing(lost)
    for (const release of held) release()
    await call
    line.weather = passing
    assert.equal(await hasTarget(), false)
  })

  test(`a request to leave withdraws an older invitation, which was stored because ${lost.source} failed`, async (t) => {
    const { line, toms, target, id, other, group, restart, hasTarget } = await scene(t)
    line.weather = losing(lost)
    await assert.rejects(group().invite(id, other.client.id), { isTemporary: true })
    await restart(async () => {
      await toms.invite(id)
      await (await target.next("joined")).group.leave()
      await toms.remove(id)
    })
    assert.equal(await hasTarget(), false)
  })

  test(`a resync keeps an invitation that was stored because ${lost.source} failed`, async (t) => {
    const { line, id, other, group, resync, hasTarget } = await scene(t)
    line.weather = losing(lost)
    await assert.rejects(group().invite(id, other.client.id), { isTemporary: true })
    await resync()
    assert.equal(await hasTarget(), true)
  })
}

test("a removal that a resync reveals withdraws an invitation", async (t) => {
  const { line, toms, id, other, group, restart, resync, hasTarget } = await scene(t)
  line.weather = losing(/^Claim/)
  await assert.rejects(group().invite(id, other.client.id), { isTemporary: true })
  await toms.invite(id)
  await group().sync()
  await restart(() => toms.remove(id), losing(/^(Read|Subscribe|ClaimKeyPackage$)/))
  await resync()
  assert.equal(await hasTarget(), false)
})

test("a resync withdraws the invitation of somebody who has come and gone in the skipped entries", async (t) => {
  const { line, toms, id, other, group, restart, resync, hasTarget } = await scene(t)
  line.weather = losing(/^Claim/)
  await assert.rejects(group().invite(id, other.client.id), { isTemporary: true })
  await restart(
    async () => {
      await toms.invite(id)
      await toms.remove(id)
    },
    losing(/^(Read|Subscribe|ClaimKeyPackage$)/),
  )
  await resync()
  assert.equal(await hasTarget(), false)
})

test("a resync keeps a pending removal, which is made before the next message", async (t) => {
  const { line, target, id, group, resync } = await scene(t)
  await group().invite(id)
  const targets = (await target.next("joined")).group
  line.weather = losing(/^Submit/)
  await assert.rejects(group().remove(id), { isTemporary: true })
  await resync()
  await group().send("my new address")
  await target.next("left")
  assert.deepEqual(await targets.messages(), [])
})

test("an invitation that follows an own pending removal is made", async (t) => {
  const { line, id, other, group, hasTarget } = await scene(t)
  await group().invite(id)
  line.weather = losing(/^Submit/)
  await assert.rejects(group().remove(id), { isTemporary: true })
  await assert.rejects(group().invite(id, other.client.id), { isTemporary: true })
  line.weather = passing
  assert.equal(await hasTarget(), true)
})

test("an invitation that keeps failing holds back no other one, and no message", async (t) => {
  const { line, tom, id, other, group, hasTarget } = await scene(t)
  line.weather = losing(/^(Claim|Submit)/)
  await assert.rejects(group().invite(id, other.client.id), { isTemporary: true })
  await assert.rejects(group().send("stored"), { isTemporary: true })
  const isForTarget = (message: object) => "clientId" in message && nameOf(message.clientId as Uint8Array) === id
  line.weather = (next) => (request) => (request.method.name.startsWith("Claim") && isForTarget(request.message) ? down() : next(request))
  assert.equal(await hasTarget(), false)
  await tom.next("message", ({ text }) => text === "stored")
})

test("removing a person withdraws the stored invitation of their device", async (t) => {
  const { line, toms, id, other, group, meet, hasTarget } = await scene(t)
  const phone = (await meet("target", {}, ";device=phone")).client.id
  line.weather = losing(/^Claim/)
  await assert.rejects(group().invite(phone, other.client.id), { isTemporary: true })
  await toms.invite(phone)
  await group().sync()
  await group().remove(id)
  line.weather = passing
  await hasTarget()
  assert.ok(!toms.members.includes(phone))
})

// The last call about the target decides, whatever fails in between.
const CALLS = ["invite", "remove", "refused invitation"] as const
for (const isMember of [false, true]) {
  for (const isOnline of [false, true]) {
    test(`concurrent calls take effect in their order, ${isOnline ? "online" : "offline"}, for a ${isMember ? "member" : "stranger"}`, async (t) => {
      const { line, toms, id, group, isSettled } = await scene(t)
      for (const calls of CALLS.flatMap((first) => CALLS.filter((second) => second !== first).map((second) => [first, second]))) {
        await (isMember ? toms.invite(id) : toms.remove(id))
        await agree(group(), toms)
        // A claim is refused in any case.
        line.weather = isOnline ? passing : losing(/^(Read|Submit)/)
        const make = (call: string | undefined) =>
          call === "remove" ? group().remove(id) : group().invite(id, ...(call === "invite" ? [] : ["nobody"]))
        const outcomes = await Promise.allSettled(calls.map(make))
        line.weather = passing
        const counting = calls.filter((_, at) => outcomes[at]?.status === "fulfilled" || (outcomes[at] as PromiseRejectedResult).reason.isTemporary)
        const expected = counting.length === 0 ? isMember : counting.at(-1) !== "remove"
        await until(isSettled, () => `a change is still stored after ${calls}`)
        await group().sync()
        assert.equal(group().members.includes(id), expected, `after ${calls}, of which ${counting} count`)
      }
    })
  }
}

test("a rejected token discards no stored change", async (t) => {
  const { line, id, other, group, restart, hasTarget } = await scene(t)
  await group().invite(id)
  line.weather = losing(/^(Submit|Claim)/)
  for (const call of [() => group().update(), () => group().remove(id), () => group().invite(other.client.id)]) {
    await assert.rejects(call(), { isTemporary: true })
  }
  line.weather = () => () => Promise.reject(new ConnectError("expired", Code.Unauthenticated))
  await assert.rejects(group().send("hello"), { reason: "UNAUTHENTICATED" })
  await restart(async () => {})
  assert.equal(await hasTarget(), false)
})

test("a removal that waits behind another call survives a restart, and withdraws the invitation between them", async (t) => {
  const { line, id, other, group, restart, hasTarget } = await scene(t)
  await group().invite(id)
  line.weather = losing(/^Submit/)
  const calls = Promise.allSettled([group().update(), group().invite(id), group().remove(id)])
  await assert.rejects(group().send("hello"), { isTemporary: true })
  await restart(() => calls)
  await group().invite(other.client.id)
  assert.equal(await hasTarget(), false)
})

for (const before of ["a stranger", "a member", "removed by a call whose answer was lost"]) {
  test(`a removal holds for somebody who was ${before}, and whose new addition the client has not read`, async (t) => {
    const { line, toms, id, other, group, restart, hasTarget } = await scene(t)
    if (before !== "a stranger") await group().invite(id)
    const offline = losing(/^(Read|Subscribe|Submit)/)
    await restart(async () => {}, offline)
    if (before.startsWith("removed")) {
      line.weather = (next) => (request) => (request.method.name === "Submit" ? next(request).then(down) : offline(next)(request))
      await assert.rejects(group().remove(id), { isTemporary: true })
      line.weather = offline
    }
    await toms.sync()
    await toms.remove(id)
    await toms.invite(id)
    await assert.rejects(group().remove(id), { isTemporary: true })
    line.weather = losing(/^Subscribe/)
    await group().invite(other.client.id)
    assert.equal(await hasTarget(), false)
  })
}

test("an unread removal of a person does not withdraw a later invitation of their new device", async (t) => {
  const { line, toms, id, group, meet, restart } = await scene(t)
  const phone = (await meet("target", {}, ";device=phone")).client.id
  await group().invite(id)
  await restart(() => toms.sync().then(() => toms.remove(id)), losing(/^(Read|Subscribe)/))
  line.weather = losing(/^Subscribe/)
  await group().invite(phone)
  assert.ok(group().members.includes(phone))
})

test("another member's removal of a person withdraws the invitation of a device that was no member", async (t) => {
  const { line, toms, id, other, group, meet, hasTarget } = await scene(t)
  const phone = (await meet("target", {}, ";device=phone")).client.id
  await group().invite(id)
  line.weather = losing(/^Claim/)
  await assert.rejects(group().invite(phone, other.client.id), { isTemporary: true })
  await toms.sync()
  await toms.remove(id)
  await group().sync()
  line.weather = passing
  await hasTarget()
  assert.ok(!toms.members.includes(phone))
})

test("the refusal of one stored removal discards no other", async (t) => {
  const { line, toms, id, other, group, isSettled } = await scene(t)
  await group().invite(id, other.client.id)
  line.weather = losing(/^Submit/)
  await assert.rejects(group().remove(id, other.client.id), { isTemporary: true })
  // Once for the pending commit, and once for both stored removals.
  let refusals = 2
  line.weather = (next) => (request) =>
    request.method.name === "Submit" && refusals-- > 0 ? Promise.reject(new ConnectError("no", Code.InvalidArgument)) : next(request)
  await until(isSettled, () => "a change is still stored")
  await agree(group(), toms)
  assert.equal(toms.members.length, 2)
})
