// Wake-ups from the gateway to a push service of the test's own, as a browser would subscribe to it.
import assert from "node:assert/strict"
import { createDecipheriv, createECDH, generateKeyPairSync, hkdfSync, randomBytes } from "node:crypto"
import { EventEmitter, once } from "node:events"
import { readFileSync, writeFileSync } from "node:fs"
import { createServer } from "node:https"
import type { AddressInfo } from "node:net"
import { join } from "node:path"
import { buffer } from "node:stream/consumers"
import { after, before, test } from "node:test"
import { createClient } from "@connectrpc/connect"
import { createGrpcTransport } from "@connectrpc/connect-node"
import { Gateway } from "../gen/concordat/gateway/v1/gateway_pb.js"
import { identify } from "../src/gateway.js"
import { type Client, connect, MemoryStore } from "../src/node.js"
import { type Secured, startSecured } from "./programs.js"

const vapid = generateKeyPairSync("ec", { namedCurve: "P-256" })
const VAPID_PUBLIC = vapid.publicKey.export({ type: "spki", format: "der" }).subarray(-65)

/** Emits each post under its path. */
const posts = new EventEmitter()
const pushService = createServer(async (request, response) => {
  posts.emit(request.url ?? "", request.headers.authorization, await buffer(request))
  response.writeHead(201).end()
})
let host: string
let gateway: Secured
const clients: Client[] = []

before(async () => {
  await once(pushService.listen(0, "127.0.0.1"), "listening")
  host = `localhost:${(pushService.address() as AddressInfo).port}`
  gateway = await startSecured((certs) => {
    const key = join(certs, "vapid.pem")
    writeFileSync(key, vapid.privateKey.export({ type: "sec1", format: "pem" }))
    return ["--push-private-host", host, "--push-ca", join(certs, "ca.pem"), "--vapid-key", key, "--vapid-contact", "mailto:push@example.com"]
  })
  pushService.setSecureContext({ cert: readFileSync(join(gateway.certs, "gateway-1.pem")), key: readFileSync(join(gateway.certs, "gateway-1.key")) })
})
after(async () => {
  await Promise.all(clients.map((client) => client.close()))
  await gateway?.stop()
  pushService.close()
})

async function open(id: string, state = new MemoryStore()): Promise<Client> {
  const client = await connect({ id, state, gateway: gateway.address, ca: gateway.ca, token: await gateway.token(id, 3600), keyPackages: 2 })
  clients.push(client)
  return client
}

/** A subscription as `toJSON()` gives it, and the browser's half of RFC 8291. */
function subscribe(path: string) {
  const [device, auth] = [createECDH("prime256v1"), randomBytes(16)]
  const publicKey = device.generateKeys()
  const hkdf = (secret: Buffer, salt: Buffer, info: Buffer | string, length: number) => Buffer.from(hkdfSync("sha256", secret, salt, info, length))
  return {
    subscription: { endpoint: `https://${host}${path}`, keys: { p256dh: publicKey.toString("base64url"), auth: auth.toString("base64url") } },
    decrypt(body: Buffer): string {
      const [salt, sender, sealed] = [body.subarray(0, 16), body.subarray(21, 86), body.subarray(86)]
      const secret = hkdf(device.computeSecret(sender), auth, Buffer.concat([Buffer.from("WebPush: info\0"), publicKey, sender]), 32)
      const [key, nonce] = [hkdf(secret, salt, "Content-Encoding: aes128gcm\0", 16), hkdf(secret, salt, "Content-Encoding: nonce\0", 12)]
      const cipher = createDecipheriv("aes-128-gcm", key, nonce).setAuthTag(sealed.subarray(-16))
      const padded = Buffer.concat([cipher.update(sealed.subarray(0, -16)), cipher.final()])
      return padded.subarray(0, padded.lastIndexOf(2)).toString()
    },
  }
}

test("a client that has registered is woken while it is closed, and then reads", async () => {
  const state = new MemoryStore()
  const [ann, bob] = [await open("ann"), await open("bob", state)]
  assert.deepEqual(Buffer.from(await bob.wakeupKey()), VAPID_PUBLIC)
  const { subscription, decrypt } = subscribe("/bob")
  await bob.registerWakeup(subscription)
  await bob.close()

  const posted = once(posts, "/bob", { signal: AbortSignal.timeout(60_000) })
  const group = await ann.create({ members: ["bob"] })
  await group.send("wake up")
  const [authorization, body] = await posted
  assert.ok(authorization.includes(`k=${VAPID_PUBLIC.toString("base64url")}`), authorization)
  assert.equal(decrypt(body), `{"concordat":"wake-up"}`)

  const woken = await open("bob", state)
  await woken.sync()
  assert.deepEqual(
    (await woken.group(group.id)?.messages())?.map(({ text }) => text),
    ["wake up"],
  )
})

test("one subscription is forgotten, or all; one that cannot be used is refused", async () => {
  const cem = await open("cem")
  const interceptors = [identify("cem", await gateway.token("cem", 3600))]
  const api = createClient(Gateway, createGrpcTransport({ baseUrl: gateway.address, interceptors, nodeOptions: { ca: gateway.ca } }))
  const registered = async () => (await api.listWakeups({})).wakeups.map(({ subscription }) => subscription?.endpoint.split("/").at(-1)).sort()
  for (const path of ["/a", "/b", "/c"]) await cem.registerWakeup(subscribe(path).subscription)
  await cem.forgetWakeup(`https://${host}/b`)
  assert.deepEqual(await registered(), ["a", "c"])
  await cem.forgetWakeup()
  const { endpoint, keys } = subscribe("/d").subscription
  for (const unusable of [{ endpoint }, { keys }, { endpoint, keys: { ...keys, auth: "not base64!" } }]) {
    await assert.rejects(cem.registerWakeup(unusable), { name: "ConcordatError", reason: "MALFORMED" })
  }
  assert.deepEqual(await registered(), [])
})
