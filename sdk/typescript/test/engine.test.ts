import assert from "node:assert/strict"
import { test } from "node:test"
import { getCiphersuiteFromName } from "ts-mls/crypto/ciphersuite.js"
import { getCiphersuiteImpl } from "ts-mls/crypto/getCiphersuiteImpl.js"
import { generateKeyPackage } from "ts-mls/keyPackage.js"
import { decodeMlsMessage, encodeMlsMessage } from "ts-mls/message.js"
import { nameOf, utf8 } from "../src/bytes.js"
import type { MlsGroup } from "../src/engine.js"
import { tsMls } from "../src/ts-mls.js"

const DAY_MS = 24 * 3600_000
const engine = tsMls()
const names = (group: MlsGroup) => group.members.map(({ clientId }) => nameOf(clientId))

async function groupOf(...others: string[]) {
  const ann = await engine.newIdentity(utf8("ann"))
  const begun = await engine.create(ann, utf8("group"), Date.now() + DAY_MS, 5)
  const keys = await Promise.all(others.map(async (name) => engine.newKeyPackage(await engine.newIdentity(utf8(name)), Date.now() + DAY_MS, false)))
  const added = await begun.commit(
    keys.map(({ keyPackage }) => keyPackage),
    [],
  )
  return [added.next, ...(await Promise.all(keys.map((own) => engine.join(added.welcome, own.keys, 5))))] as const
}

async function handshake(group: MlsGroup, message: Uint8Array): Promise<MlsGroup> {
  const received = await group.receive(message)
  assert.equal(received.kind, "handshake")
  return (received as { next: MlsGroup }).next
}

test("external_pub carries its length, as RFC 9420 writes it", async () => {
  const [ann] = await groupOf()
  const message = decodeMlsMessage(await ann.groupInfo(), 0)?.[0]
  assert.ok(message?.wireformat === "mls_group_info")
  const published = message.groupInfo.extensions.find(({ extensionType }) => extensionType === "external_pub")
  assert.equal(published?.extensionData.length, 33)
  assert.equal(published?.extensionData[0], 32)
})

test("whoever comes in by an external commit takes the place of its old leaf, with new keys too", async () => {
  const [ann, bob] = await groupOf("bob")
  const newPhone = await engine.newIdentity(utf8("bob"))
  const joined = await engine.joinExternal(newPhone, await ann.groupInfo(), 5)
  const [annAfter, bobAfter] = await Promise.all([handshake(ann, joined.message), handshake(bob as MlsGroup, joined.message)])
  assert.deepEqual(names(annAfter), ["ann", "bob"])
  assert.deepEqual(annAfter.authenticator, joined.next.authenticator)
  assert.equal(bobAfter.isRemoved, true)
  const said = await annAfter.receive((await joined.next.encrypt(utf8("it is me"))).message)
  assert.deepEqual(said.kind === "application" && nameOf(said.sender), "bob")
})

test("a stored state goes on as if it had never been away; one's own messages are told apart", async () => {
  const [ann, bob] = await groupOf("bob")
  const stored = engine.load((bob as MlsGroup).save(), 5)
  const made = await ann.encrypt(utf8("hello"))
  const received = await stored.receive(made.message)
  assert.ok(received.kind === "application")
  assert.deepEqual([nameOf(received.sender), nameOf(received.data)], ["ann", "hello"])
  await assert.rejects(received.next.receive(made.message), "nothing is read twice")
  assert.equal((await made.next.receive(made.message)).kind, "own")
})

test("what was read after a commit was made is not read again when the commit holds", async () => {
  const [ann, bob] = await groupOf("bob")
  const commit = await ann.commit([], [])
  const said = await (bob as MlsGroup).encrypt(utf8("meanwhile"))
  const received = await ann.receive(said.message)
  assert.ok(received.kind === "application")
  const after = received.next.advance(commit.next.save())
  assert.equal(after.epoch, ann.epoch + 1n)
  await assert.rejects(after.receive(said.message))
  const late = await after.receive((await said.next.encrypt(utf8("late"))).message)
  assert.ok(late.kind === "application" && nameOf(late.data) === "late")
})

test("a proposal to leave is committed by another member, and not by the one who leaves", async () => {
  const [ann, bob, carol] = await groupOf("bob", "carol")
  const left = await (bob as MlsGroup).proposeToLeave()
  assert.deepEqual([left.next.hasProposals, left.next.hasCommittable], [true, false])
  const proposed = await handshake(ann, left.message)
  assert.deepEqual([proposed.hasProposals, proposed.hasCommittable], [true, true])
  const commit = await proposed.commit([], [])
  assert.deepEqual(names(commit.next), ["ann", "carol"])
  const after = await handshake(await handshake(carol as MlsGroup, left.message), commit.message)
  assert.deepEqual(after.authenticator, commit.next.authenticator)
  assert.equal((await handshake(left.next, commit.message)).isRemoved, true)
})

test("a leaf is renewed by a commit", async () => {
  const [ann, bob] = await groupOf("bob")
  assert.ok((bob?.leafUntilMs ?? 0) > Date.now())
  const renewed = await (bob as MlsGroup).commit([], [])
  assert.equal(renewed.next.leafUntilMs, undefined)
  assert.equal(renewed.isMembersOnly, false)
  await handshake(ann, renewed.message)
})

/** A correctly signed KeyPackage whose leaf has this encryption key. */
async function keyPackageWith(leafKey: Uint8Array): Promise<Uint8Array> {
  const crypto = await getCiphersuiteImpl(getCiphersuiteFromName("MLS_128_DHKEMX25519_AES128GCM_SHA256_Ed25519"))
  // The key of the leaf is exported first.
  const keys = [leafKey]
  const { publicPackage } = await generateKeyPackage(
    { credentialType: "basic", identity: utf8("mal") },
    { versions: ["mls10"], ciphersuites: [crypto.name], extensions: [], proposals: [], credentials: ["basic"] },
    { notBefore: 0n, notAfter: 2n ** 40n },
    [],
    { ...crypto, hpke: { ...crypto.hpke, exportPublicKey: async (key) => keys.pop() ?? crypto.hpke.exportPublicKey(key) } },
  )
  assert.equal(publicPackage.leafNode.hpkePublicKey, leafKey)
  return encodeMlsMessage({ version: "mls10", wireformat: "mls_key_package", keyPackage: publicPackage })
}

test("a KeyPackage with an invalid key is refused, and a leaf with one prevents no commit", async () => {
  for (const key of [new Uint8Array(32), new Uint8Array(31).fill(9)]) {
    const keyPackage = await keyPackageWith(key)
    await assert.rejects(engine.readKeyPackage(keyPackage), /valid public keys/)
    const [ann, bob] = await groupOf("bob")
    const added = await ann.commit([keyPackage], [])
    const update = await (await handshake(bob as MlsGroup, added.message)).commit([], [])
    const resync = await engine.joinExternal(await engine.newIdentity(utf8("bob")), update.groupInfo, 5)
    const removal = await (await handshake(await handshake(added.next, update.message), resync.message)).commit([], [2])
    const after = await handshake(resync.next, removal.message)
    assert.deepEqual([names(after), after.authenticator], [["ann", "bob"], removal.next.authenticator])
  }
})
