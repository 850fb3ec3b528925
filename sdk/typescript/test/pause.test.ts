// The life of an app: pausing, a change of network, and muting.
import assert from "node:assert/strict"
import { once } from "node:events"
import { type AddressInfo, createConnection, createServer, type Socket } from "node:net"
import { join } from "node:path"
import { after, before, type TestContext, test } from "node:test"
import { type ConnectOptions, connect, MemoryStore } from "../src/node.js"
import { person } from "./people.js"
import { newFolder, type Running, startGateway } from "./programs.js"

let gateway: Running
before(async () => {
  gateway = await startGateway()
})
after(() => gateway?.stop())

/** A client behind a proxy, with its open connections. */
async function meet(t: TestContext, id: string, options: Partial<ConnectOptions> = {}) {
  const sockets = new Set<Socket>()
  const proxy = createServer((near) => {
    const far = createConnection(Number(new URL(gateway.address).port), "127.0.0.1").on("error", () => {})
    sockets.add(near.on("error", () => {}).on("close", () => sockets.delete(near) && far.destroy()))
    near.pipe(far).pipe(near)
  })
  await once(proxy.listen(0, "127.0.0.1").unref(), "listening")
  const client = await connect({ id, state: new MemoryStore(), gateway: `http://127.0.0.1:${(proxy.address() as AddressInfo).port}`, ...options })
  t.after(() => client.close())
  const disconnected = () => Promise.all([...sockets].map((socket) => new Promise((closed) => socket.on("close", closed))))
  return { ...person(client), sockets, disconnected }
}

test("a paused client has no connection and no lock, and its handles work again after another client has used the state", async (t) => {
  const options = { state: join(await newFolder(), "state"), stateKey: new Uint8Array(32) }
  const [ann, bob] = [await meet(t, "ann", options), await meet(t, "bob")]
  const group = await ann.client.create({ members: ["bob"] })
  await group.post("before")
  await Promise.all([ann.client.pause(), ann.client.resume(), ann.client.pause()])
  await ann.disconnected()
  assert.deepEqual([ann.client.isPaused, ann.client.connection], [true, "offline"])
  await assert.rejects(group.post("refused"), { reason: "STATE_UNWRITABLE" })

  const worker = await meet(t, "ann", options)
  await worker.client.group(group.id)?.send("between")
  await assert.rejects(ann.client.resume(), { reason: "STATE_IN_USE" })
  await worker.client.close()
  await worker.disconnected()
  await ann.client.resume()
  await group.post("after")
  for (const text of ["before", "between", "after"]) assert.equal((await bob.next("message")).text, text)

  await bob.client.pause()
  await group.send("missed")
  await bob.client.resume()
  assert.equal((await bob.next("message")).text, "missed")
})

test("after a change of network, a call on the dead connection is repeated on a new one", async (t) => {
  const [cat, dan] = [await meet(t, "cat"), await meet(t, "dan")]
  const group = await cat.client.create({ members: ["dan"] })
  for (const socket of cat.sockets) socket.unpipe().resume()
  const dead = cat.disconnected()
  await group.post("hello")
  await cat.client.networkChanged()
  await dead
  assert.equal((await dan.next("message")).text, "hello")
})

test("muting holds on the person's other device, whose notifications pass over the conversation", async (t) => {
  const accountKey = new Uint8Array(32)
  const [phone, laptop] = [await meet(t, "eve", { device: "phone", accountKey }), await meet(t, "eve", { device: "laptop", accountKey })]
  const direct = await (await meet(t, "fay")).client.direct("eve")
  const [{ group }, { group: other }] = [await phone.next("joined"), await laptop.next("joined")]
  const notified = async (text: string) => {
    await direct.send(text)
    await laptop.client.sync()
    return [await other.mutedUntil(), (await laptop.client.takeNotifications()).map(({ item }) => item.text)]
  }
  await assert.rejects(group.mute({ forMs: -1 }), { reason: "MALFORMED" })
  await group.mute()
  assert.deepEqual(await notified("unheard"), [8.64e15, []])
  await group.unmute()
  assert.deepEqual(await notified("heard"), [undefined, ["heard"]])
})
