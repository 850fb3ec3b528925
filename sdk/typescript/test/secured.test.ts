// A gateway as operators run it: TLS, and clients that are who their tokens say.
import assert from "node:assert/strict"
import { test } from "node:test"
import { connect, MemoryStore } from "../src/node.js"
import { person } from "./people.js"
import { startSecured } from "./programs.js"

test("a token ends, and the client goes on with the next one", async () => {
  const { address: gateway, ca, token, stop } = await startSecured()
  try {
    const lasting = await token("ann", 3600)
    const ann = person(await connect({ id: "ann", state: new MemoryStore(), gateway, ca, token: lasting }))
    let shown = await token("bob", 8)
    const bob = person(await connect({ id: "bob", state: new MemoryStore(), gateway, ca, token: () => shown }))
    const group = await ann.client.create()
    await group.invite("bob")
    const { group: bobs } = await bob.next("joined")
    await bob.next("problem", ({ error }) => error.reason === "UNAUTHENTICATED")
    await group.send("your token is over")
    const sending = bobs.send("so it is")
    shown = await token("bob", 3600)
    await sending
    await bob.next("message", ({ text }) => text === "your token is over")
    await ann.next("message", ({ text }) => text === "so it is")

    const stranger = { id: "bob", state: new MemoryStore(), gateway, ca, token: lasting }
    await assert.rejects(connect({ ...stranger, token: "nonsense" }), { reason: "UNAUTHENTICATED" })
    // Who shows ann's token is ann: KeyPackages that name bob are not hers.
    await assert.rejects(connect(stranger), { reason: /MALFORMED|PERMISSION_DENIED|INVALID/ })
    await Promise.all([ann.client.close(), bob.client.close()])
  } finally {
    await stop()
  }
})

test("the creator deletes a group, and the other members are told", async () => {
  const { address: gateway, ca, token, stop } = await startSecured()
  try {
    const signIn = async (id: string) => person(await connect({ id, state: new MemoryStore(), gateway, ca, token: await token(id, 3600) }))
    const [ann, bob] = [await signIn("ann"), await signIn("bob")]
    const group = await ann.client.create()
    await group.invite("bob")
    const { group: bobs } = await bob.next("joined")
    await assert.rejects(bobs.delete(), { reason: "PERMISSION_DENIED" })
    await group.delete()
    await bob.next("left", ({ reason }) => reason === "closed")
    assert.deepEqual([group.status, bobs.status], ["closed", "closed"])
    await Promise.all([ann.client.close(), bob.client.close()])
  } finally {
    await stop()
  }
})
