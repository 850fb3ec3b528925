// What rarely happens to a group: a commit that nobody can process, and an end for which another group follows.
import assert from "node:assert/strict"
import { after, afterEach, before, test } from "node:test"
import { fromBinary } from "@bufbuild/protobuf"
import { createClient, type Interceptor } from "@connectrpc/connect"
import { createGrpcTransport } from "@connectrpc/connect-node"
import { type ClientState, createGroup, encodeGroupState, makePskIndex } from "ts-mls/clientState.js"
import { createCommit } from "ts-mls/createCommit.js"
import { getCiphersuiteFromName } from "ts-mls/crypto/ciphersuite.js"
import { getCiphersuiteImpl } from "ts-mls/crypto/getCiphersuiteImpl.js"
import { generateKeyPackage } from "ts-mls/keyPackage.js"
import { decodeMlsMessage, encodeMlsMessage } from "ts-mls/message.js"
import type { Proposal } from "ts-mls/proposal.js"
import { makeResumptionPsk } from "ts-mls/resumption.js"
import { GroupSchema } from "../gen/concordat/client/v1/state_pb.js"
import { Gateway, type SubmitRequest } from "../gen/concordat/gateway/v1/gateway_pb.js"
import { GroupKind } from "../gen/concordat/log/v1/log_pb.js"
import { hex, randomBytes, utf8 } from "../src/bytes.js"
import { identify } from "../src/gateway.js"
import { type Group, MemoryStore, tsMls } from "../src/node.js"
import { agree, LEGACY, open, type Person } from "./people.js"
import { openMls, type Running, startGateway } from "./programs.js"

let gateway: Running
const people: Person[] = []

before(async () => {
  gateway = await startGateway()
})
// Names come again, and a client that stayed would be a second device that takes their invitations.
afterEach(() => Promise.all(people.splice(0).map(({ client }) => client.close())))
after(() => gateway.stop())

async function meet(id: string, circumstances?: Parameters<typeof open>[2]): Promise<Person> {
  const met = await open(gateway.address, id, circumstances)
  people.push(met)
  return met
}

/** Spoils the next commit: its confirmation tag is wrong, which only members can see. */
function faulty(): { weather: Interceptor; spoil: () => Promise<void> } {
  let spoilt: (() => void) | undefined
  const weather: Interceptor = (next) => async (request) => {
    const tell = spoilt
    if (!tell || request.method.name !== "Submit" || request.stream) return next(request)
    spoilt = undefined
    const commit = request.message as SubmitRequest
    commit.message = Uint8Array.from(commit.message)
    // A public message ends with two tags of 33 bytes: this one, and that of the membership.
    commit.message[commit.message.length - 40] = (commit.message.at(-40) ?? 0) ^ 1
    commit.groupInfo = new Uint8Array()
    const answer = await next(request)
    tell()
    return answer
  }
  const spoil = () =>
    new Promise<void>((resolve) => {
      spoilt = resolve
    })
  return { weather, spoil }
}

test("a commit that nobody can process is void: the others go on before it, and its author comes back", async () => {
  const { weather, spoil } = faulty()
  const [ann, bob, carl, dora] = [await meet("ann"), await openMls("bob", gateway.address), await meet("carl", { weather }), await meet("dora")]
  const group = await ann.client.create()
  await group.invite("bob", "carl", "dora")
  await bob("join")
  const { group: carls } = await carl.next("joined")
  const { group: doras } = await dora.next("joined")
  const cameBack: string[] = []
  for (const { client } of [ann, carl, dora]) client.on("joined", () => cameBack.push(client.id))
  const spoilt = spoil()
  const updated = carls.update()
  await spoilt
  await bob("send", "on OpenMLS it cannot be used either")
  await updated
  await ann.next("message", ({ sender }) => sender === "bob")
  await carls.send("I am back")
  await ann.next("message", ({ sender }) => sender === "carl")
  // Commits name what is void, also those of somebody who joins after it.
  await bob("update")
  const eve = await meet("eve")
  const eves = await eve.client.join(group.id)
  await Promise.all([eves.update(), doras.update()])
  await agree(group, carls, doras, eves)
  assert.deepEqual(group.members, ["ann", "bob", "carl", "dora", "eve"])
  // If the author's resync overtakes the reports, it is voided with the commit, and the author resyncs again.
  assert.deepEqual([...new Set(cameBack)], ["carl"])
})

test("a group ends for another one, and everybody comes into that", async () => {
  const [store, anns] = [new MemoryStore(), new MemoryStore()]
  const [ann, bob, cem, zoe] = [
    await meet("ann", { store: anns }),
    await meet("bob"),
    await openMls("cem", gateway.address),
    await meet("zoe", { store, engine: tsMls() }),
  ]
  const group = await ann.client.create()
  await group.invite("bob", "cem", "zoe")
  const { group: bobs } = await bob.next("joined")
  await cem("join")
  await zoe.next("joined")
  // This package begins no such group itself, so zoe goes on with ts-mls alone.
  await zoe.client.close()
  const crypto = await getCiphersuiteImpl(getCiphersuiteFromName("MLS_128_DHKEMX25519_AES128GCM_SHA256_Ed25519"))
  const api = createClient(Gateway, createGrpcTransport({ baseUrl: gateway.address, interceptors: [identify("zoe", undefined)] }))
  const { state, epoch } = fromBinary(GroupSchema, (await store.get(`group/${group.id}`)) as Uint8Array)
  const last = (tsMls().load(state, 5) as unknown as { state: ClientState }).state
  const next = randomBytes(16)
  const commit = (from: ClientState, extraProposals: Proposal[], known: ClientState) =>
    createCommit(
      { state: from, pskIndex: makePskIndex(known, {}), cipherSuite: crypto },
      { wireAsPublicMessage: true, ratchetTreeExtension: true, extraProposals },
    )

  const reinit: Proposal = { proposalType: "reinit", reinit: { groupId: next, version: "mls10", cipherSuite: crypto.name, extensions: [] } }
  const ending = await commit(last, [reinit], last)
  const { outcome } = await api.submit({ message: encodeMlsMessage(ending.commit) })
  assert.equal(outcome.case, "accepted")
  for (const [person, its] of [
    [ann, group],
    [bob, bobs],
  ] as const) {
    const { reason } = await person.next("left")
    assert.deepEqual([reason, its.status, its.next, its.members], ["closed", "closed", hex(next), []])
  }
  await assert.rejects(group.send("is anybody there?"), { reason: "NOT_A_MEMBER" })

  const keyPackages = await Promise.all(
    ["ann", "bob", "cem"].map(async (name) => {
      const { keyPackage } = await api.claimKeyPackage({ clientId: utf8(name), claimId: randomBytes(16) })
      return { clientId: utf8(name), keyPackageRef: keyPackage?.keyPackageRef as Uint8Array, bytes: keyPackage?.keyPackage as Uint8Array }
    }),
  )
  const adds = keyPackages.map(({ bytes }): Proposal => {
    const message = decodeMlsMessage(new Uint8Array(bytes), 0)?.[0]
    assert.ok(message?.wireformat === "mls_key_package")
    return { proposalType: "add", add: { keyPackage: message.keyPackage } }
  })
  const own = await generateKeyPackage(
    { credentialType: "basic", identity: utf8("zoe") },
    { versions: ["mls10"], ciphersuites: [crypto.name], extensions: [], proposals: [], credentials: ["basic"] },
    { notBefore: 0n, notAfter: BigInt(Math.floor(Date.now() / 1000) + 3600) },
    [],
    crypto,
  )
  const empty = await createGroup(next, own.publicPackage, own.privatePackage, [], crypto, last.clientConfig)
  const ended = ending.newState
  const psk: Proposal = { proposalType: "psk", psk: { preSharedKeyId: makeResumptionPsk(ended, "reinit", crypto).id } }
  const begun = await commit(empty, [...adds, psk], ended)
  assert.ok(begun.welcome)
  const first = tsMls().load(encodeGroupState(begun.newState), 5)
  await api.beginGroup({
    create: { groupInfo: await first.groupInfo(), kind: GroupKind.MLS },
    welcome: encodeMlsMessage({ version: "mls10", wireformat: "mls_welcome", welcome: begun.welcome }),
    recipients: keyPackages.map(({ clientId, keyPackageRef }) => ({ clientId, keyPackageRef })),
  })

  const joined: Group[] = []
  for (const person of [ann, bob]) joined.push((await person.next("joined", ({ group: its }) => its.id === hex(next))).group)
  // OpenMLS cannot use the PSK of a ReInit, so the core comes in by an external commit.
  if (LEGACY) for (const its of joined) assert.equal(its.epoch, 1, "it came in by the Welcome, and not by a commit of its own")
  assert.equal(epoch, 1n)
  await cem("join")
  await cem("send", "-g", hex(next), "here we are")
  await Promise.all([ann, bob].map((person) => person.next("message", ({ text }) => text === "here we are")))
  await agree(...joined)
  if (!LEGACY) return
  const kept = fromBinary(GroupSchema, (await anns.get(`group/${group.id}`)) as Uint8Array)
  assert.equal(kept.state.length, 0, "what was needed to come in is deleted")
})

test("whoever created a group reads a message that was on its way for several epochs", async () => {
  let meanwhile: (() => Promise<void>) | undefined
  const weather: Interceptor = (next) => async (request) => {
    if (request.method.name === "Submit") await meanwhile?.()
    return next(request)
  }
  const [founder, late] = [await meet("founder"), await meet("late", { weather })]
  const group = await founder.client.create()
  await group.invite("late")
  const { group: lates } = await late.next("joined")
  meanwhile = async () => {
    meanwhile = undefined
    for (let epoch = 0; epoch < 3; epoch++) await group.update()
  }
  await lates.send("sorry, I am late")
  await founder.next("message", ({ sender }) => sender === "late")
})
