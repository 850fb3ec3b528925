// A named device with an encrypted state, in two tabs of a real browser.
import assert from "node:assert/strict"
import { once } from "node:events"
import { createServer } from "node:http"
import type { AddressInfo } from "node:net"
import { test } from "node:test"
import { build } from "esbuild"
import type * as library from "../src/browser.js"
import { open } from "./people.js"
import { launch, startGateway } from "./programs.js"

declare global {
  var device: library.Client
  var told: string[]
}

test("tabs share invitations and events, and each needs the state's key", { timeout: 120_000 }, async (t) => {
  const stdin = { contents: `export { connect } from "@concordat/client"`, resolveDir: `${import.meta.dirname}/../node_modules/.packed` }
  const [script] = (await build({ stdin, bundle: true, format: "esm", write: false })).outputFiles
  const pages = createServer(({ url }, response) => {
    response.setHeader("content-type", url === "/client.js" ? "text/javascript" : "text/html")
    response.end(url === "/client.js" ? script?.contents : "<!doctype html><title>A page</title>")
  }).listen(0, "127.0.0.1")
  await once(pages, "listening")
  const [gateway, browser] = [await startGateway(), await launch()]
  const bob = await open(gateway.address, "bob")
  t.after(async () => {
    await Promise.all([bob.client.close(), browser.close()])
    pages.close()
    await gateway.stop()
  })
  const context = await browser.newContext()
  /** `fill`: each byte of the key, or 0 for none. */
  const visit = async (fill: number) => {
    const tab = await context.newPage()
    await tab.goto(`http://127.0.0.1:${(pages.address() as AddressInfo).port}/`)
    const outcome = await tab.evaluate(
      async ({ script, gateway, fill }) => {
        const { connect } = (await import(script)) as typeof library
        const key = fill ? { stateKey: new Uint8Array(32).fill(fill) } : {}
        try {
          globalThis.device = await connect({ id: "ann", device: "web", state: "ann", gateway, invitations: "ask", ...key })
        } catch (error) {
          return (error as library.ConcordatError).reason
        }
        globalThis.told = []
        for (const name of ["invited", "joined", "renamed", "transient"] as const) device.on(name, () => told.push(name))
        return device.id
      },
      { script: "/client.js", gateway: gateway.address, fill },
    )
    return { tab, outcome }
  }

  const plain = await visit(0)
  // The refusal races with the request for the lock.
  for (let tries = 0; tries < 4; tries++) assert.equal((await visit(7)).outcome, "STATE_IN_USE")
  await plain.tab.close()
  const [{ tab: first }, { tab: second, outcome }] = [await visit(7), await visit(7)]
  assert.deepEqual([outcome, (await visit(8)).outcome, (await visit(0)).outcome], ["ann;device=web", "STATE_KEY_WRONG", "STATE_KEY_MISSING"])

  const group = await bob.client.create({ members: ["ann"] })
  await second.waitForFunction(() => told.includes("invited"))
  await second.evaluate(() => device.invitations[0]?.accept())
  await group.rename("ours")
  for (const tab of [first, second]) await tab.waitForFunction(() => told.join() === "invited,joined,renamed" && device.groups[0]?.name === "ours")
  await group.sendTransient("typing")
  await second.waitForFunction(() => told.includes("transient"))
  await first.close()
  // This one is asked again of the tab that takes over.
  await second.evaluate(() => device.groups[0]?.page())
  await second.evaluate(() => device.groups[0]?.send("from the second"))
  assert.equal((await bob.next("message")).device, "web")
})
