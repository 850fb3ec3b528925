// Transfers to and from a gateway that are cut, or exceed its limits.
import assert from "node:assert/strict"
import { randomBytes } from "node:crypto"
import { test } from "node:test"
import type { Answer, Send } from "../src/http.js"
import { Turns } from "../src/resume.js"
import { type Endpoint, get, put } from "../src/transfers.js"

const URL_OF_FILE = "https://gateway.example/attachments/hash"
const file = randomBytes(300_016)

const gateway = (send: Send): Endpoint => ({
  url: "",
  send,
  isGateway: true,
  headers: async () => ({}),
  turns: { up: new Turns(), down: new Turns() },
})

function answer(status: number, headers: Record<string, string | number>, body: Uint8Array[] = []): Answer {
  const all: typeof headers = { "content-type": "application/octet-stream", ...headers }
  return { status, header: (name) => all[name]?.toString(), body }
}

for (const knowsRange of [true, false]) {
  test(`a download that is cut continues at a gateway that ${knowsRange ? "takes" : "ignores"} Range`, async () => {
    const starts: number[] = []
    const store = gateway(async (_url, _body, { headers }) => {
      const asked = Number(/\d+/.exec(headers.range ?? "0"))
      const start = knowsRange ? asked : 0
      starts.push(asked)
      return answer(start ? 206 : 200, { "content-length": file.length - start }, [file.subarray(start, asked + 200_000)])
    })
    assert.equal(Buffer.compare(await get(store, URL_OF_FILE, file.length - 16, {}), file), 0)
    assert.deepEqual(starts, [0, 200_000])
  })
}

test("an upload that is cut sends only what the gateway lacks", async () => {
  let received = Buffer.alloc(0)
  const store = gateway(async (url, body = new Uint8Array()) => {
    if (body.length === 0) return answer(202, { "concordat-received": received.length })
    assert.equal(url, `${URL_OF_FILE}?renew&size=${file.length}&offset=${received.length}`)
    received = Buffer.concat([received, body.subarray(0, 200_000)])
    if (received.length < file.length) throw new Error("cut")
    return answer(201, {})
  })
  await put(store, `${URL_OF_FILE}?renew`, file, {})
  assert.equal(Buffer.compare(received, file), 0)
})

test("an older gateway gets the whole file in one request", async () => {
  const sizes: [string, number | undefined][] = []
  const store = gateway(async (url, body) => {
    sizes.push([new URL(url).search, body?.length])
    return body?.length ? answer(201, {}) : answer(400, { "concordat-reason": "HASH_MISMATCH" })
  })
  await put(store, `${URL_OF_FILE}?renew`, file, {})
  assert.deepEqual(sizes.at(-1), ["?renew", file.length])
})

test("downloads wait for their turn and for the rate, and can be cancelled meanwhile", async () => {
  let [running, most, requests] = [0, 0, 0]
  const store = gateway(async () => {
    if (requests++ === 0) return answer(429, { "concordat-reason": "RATE_LIMITED", "retry-after": 1 })
    most = Math.max(most, ++running)
    await new Promise(setImmediate)
    running--
    return answer(200, { "content-length": file.length }, [file])
  })
  const stop = new AbortController()
  const gallery = Array.from({ length: 100 }, () => get(store, URL_OF_FILE, file.length - 16, {}))
  const cancelled = get(store, URL_OF_FILE, file.length - 16, { signal: stop.signal })
  stop.abort(new Error("scrolled away"))
  await assert.rejects(cancelled, /scrolled away/)
  await Promise.all(gallery)
  assert.ok(most <= 32 && requests === 101, `${most} at once, ${requests} requests`)
})
