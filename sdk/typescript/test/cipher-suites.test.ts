// Cipher suites other than the default, on the core and on ts-mls.
import assert from "node:assert/strict"
import { after, test } from "node:test"
import { type ClientOptions, connect, MemoryStore, tsMls } from "../src/node.js"
import { type Person, person } from "./people.js"
import { startGateway, startSecured } from "./programs.js"

const gateway = await startGateway()
const people: Person[] = []
after(async () => {
  await Promise.all(people.map(({ client }) => client.close()))
  await gateway.stop()
})

async function meet(id: string, options: Partial<ClientOptions>): Promise<Person> {
  const met = person(await connect({ id, gateway: gateway.address, state: new MemoryStore(), ...options }))
  people.push(met)
  return met
}

const SUITES = { p256: "MLS_128_DHKEMP256_AES128GCM_SHA256_P256", p384: "MLS_256_DHKEMP384_AES256GCM_SHA384_P384" } as const

for (const cipherSuite of ["p256", "p384"] as const) {
  test(`clients with ${cipherSuite} talk in every kind of group`, async () => {
    const [ann, bob] = [await meet(`ann-${cipherSuite}`, { cipherSuite }), await meet(`bob-${cipherSuite}`, { cipherSuite })]
    for (const kind of ["mls", "demls", "dimls"] as const) {
      const group = await ann.client.create({ kind, members: [bob.client.id] })
      await group.sync()
      await bob.client.joinDimls()
      await group.post(`hello in ${kind}`)
      assert.equal((await bob.next("message", ({ text }) => text === `hello in ${kind}`)).group.cipherSuite, cipherSuite)
    }
  })

  test(`the core and ts-mls share a group with ${cipherSuite}`, async () => {
    const [cid, dee] = [await meet(`cid-${cipherSuite}`, { cipherSuite }), await meet(`dee-${cipherSuite}`, { engine: tsMls(SUITES[cipherSuite]) })]
    await cid.client.create({ members: [dee.client.id] })
    const { group } = await dee.next("joined")
    await group.update()
    await group.send("hello")
    await cid.next("message", ({ text }) => text === "hello")
    assert.equal(group.cipherSuite, cipherSuite)
  })
}

test("a new device takes the first suite that its gateway allows", async (t) => {
  const secured = await startSecured(() => ["--cipher-suites", "p384,p256"])
  t.after(secured.stop)
  const token = await secured.token("eve", 600)
  const client = await connect({ id: "eve", device: "phone", gateway: secured.address, ca: secured.ca, token, state: new MemoryStore() })
  try {
    assert.equal((await client.create()).cipherSuite, "p384")
  } finally {
    await client.close()
  }
})
