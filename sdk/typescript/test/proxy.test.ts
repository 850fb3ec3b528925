// What a proxy answers in the gateway's place.
import assert from "node:assert/strict"
import { once } from "node:events"
import { createServer } from "node:http2"
import type { AddressInfo } from "node:net"
import { test } from "node:test"
import { createClient } from "@connectrpc/connect"
import { createGrpcTransport, Http2SessionManager } from "@connectrpc/connect-node"
import { Gateway } from "../gen/concordat/gateway/v1/gateway_pb.js"
import { toConcordatError } from "../src/error.js"
import { identify } from "../src/gateway.js"

for (const status of [200, 404, 500, 502]) {
  test(`a proxy's ${status} is a temporary error that names the proxy`, async (t) => {
    const proxy = createServer((_, response) => response.writeHead(status, { "content-type": "text/plain" }).end("no route")).listen(0, "127.0.0.1")
    await once(proxy, "listening")
    const baseUrl = `http://127.0.0.1:${(proxy.address() as AddressInfo).port}`
    const sessionManager = new Http2SessionManager(baseUrl)
    t.after(() => {
      sessionManager.abort()
      proxy.close()
    })
    const gateway = createClient(Gateway, createGrpcTransport({ baseUrl, sessionManager, interceptors: [identify("ann", undefined)] }))
    const error = await gateway.getTime({}).then(() => assert.fail("the call has succeeded"), toConcordatError)
    assert.deepEqual([error.reason, error.isTemporary], ["UNAVAILABLE", true])
    assert.match(error.message, status === 200 ? /a proxy .*text\/plain/ : new RegExp(`a proxy .*HTTP ${status}`))
  })
}
