// What a proxy answers in the gateway's place.
import assert from "node:assert/strict"
import { once } from "node:events"
import { createServer as createHttp1Server } from "node:http"
import { createServer, type OutgoingHttpHeaders, type ServerHttp2Stream } from "node:http2"
import type { AddressInfo, Server } from "node:net"
import { type TestContext, test } from "node:test"
import { createClient } from "@connectrpc/connect"
import { createGrpcTransport, Http2SessionManager } from "@connectrpc/connect-node"
import { createGrpcWebTransport } from "@connectrpc/connect-web"
import { Gateway } from "../gen/concordat/gateway/v1/gateway_pb.js"
import { atGateway } from "../src/attachments.js"
import { toConcordatError } from "../src/error.js"
import { checkingRoute, fetchGrpc, identify } from "../src/gateway.js"
import { get, put } from "../src/transfers.js"

const interceptors = [identify("ann", undefined)]
const failure = (call: Promise<unknown>) => call.then(() => assert.fail("the call has succeeded"), toConcordatError)

async function listen(t: TestContext, server: Server) {
  await once(server.listen(0, "127.0.0.1"), "listening")
  t.after(() => void server.close())
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`
}

async function behind(t: TestContext, server: Server) {
  const baseUrl = await listen(t, server)
  const sessionManager = new Http2SessionManager(baseUrl)
  t.after(() => sessionManager.abort())
  return createClient(Gateway, checkingRoute(createGrpcTransport({ baseUrl, sessionManager, interceptors })))
}

for (const status of [200, 302, 404, 500, 502]) {
  const answer = (_: unknown, response: { writeHead(status: number, headers: OutgoingHttpHeaders): { end(body: string): unknown } }) =>
    response.writeHead(status, { "content-type": "text/plain" }).end("no route")

  test(`a proxy's ${status} is a temporary error that names the proxy`, async (t) => {
    const error = await failure((await behind(t, createServer(answer))).getTime({}))
    assert.deepEqual([error.reason, error.isTemporary], ["UNAVAILABLE", true])
    assert.match(error.message, status === 200 ? /a proxy .*text\/plain/ : new RegExp(`a proxy .*HTTP ${status}`))
  })

  test(`a proxy's ${status} is no attachment, and stores none`, async (t) => {
    const store = { ...atGateway(await listen(t, createHttp1Server(answer)), async () => ({})), isGateway: true }
    for (const transfer of [() => get(store, store.url, 8, {}), () => put(store, store.url, new Uint8Array(8), {})]) {
      const error = await failure(transfer())
      assert.deepEqual([error.reason, error.isTemporary], ["ATTACHMENT_UNAVAILABLE", true])
      assert.match(error.message, status === 302 ? /proxy|redirects/ : new RegExp(`a proxy has answered ${status}`))
    }
  })

  test(`a proxy's ${status} is named over gRPC-Web`, async (t) => {
    const baseUrl = await listen(t, createHttp1Server(answer))
    const error = await failure(createClient(Gateway, createGrpcWebTransport({ baseUrl, interceptors, fetch: fetchGrpc })).getTime({}))
    assert.deepEqual([error.reason, error.isTemporary], ["UNAVAILABLE", true])
    assert.match(error.message, new RegExp(`a proxy .*HTTP ${status}`))
  })
}

test("no status without details is the gateway's answer", async (t) => {
  let code = 0
  const server = createServer().on("stream", (stream: ServerHttp2Stream) =>
    stream.resume().respond({ ":status": 200, "content-type": "application/grpc", "grpc-status": code }, { endStream: true }),
  )
  const gateway = await behind(t, server)
  for (code = 1; code <= 16; code++) {
    const { reason, message } = await failure(gateway.getTime({}))
    assert.equal(reason, { 7: "PERMISSION_DENIED", 16: "UNAUTHENTICATED" }[code] ?? "UNAVAILABLE")
    assert.match(message, /a proxy has answered/)
  }
})

for (const served of ["nothing", "ListDgroups", "GetKeyPackageStatus"]) {
  test(`UNIMPLEMENTED is the gateway's only if one answers: ${served} is served`, async (t) => {
    const server = createServer().on("stream", (stream: ServerHttp2Stream, headers) => {
      const head = { ":status": 200, "content-type": "application/grpc" }
      if (!headers[":path"]?.endsWith(served)) return stream.resume().respond({ ...head, "grpc-status": "12" }, { endStream: true })
      stream.resume().respond(head, { waitForTrailers: true })
      stream.on("wantTrailers", () => stream.sendTrailers({ "grpc-status": "0" })).end(new Uint8Array(5))
    })
    const gateway = await behind(t, server)
    for (const call of [() => gateway.getTime({}), () => gateway.subscribe({})[Symbol.asyncIterator]().next()]) {
      const { reason, isTemporary } = await failure(call())
      assert.deepEqual([reason, isTemporary], served === "nothing" ? ["UNAVAILABLE", true] : ["UNIMPLEMENTED", false])
    }
  })
}
