// The packed package in a real browser, over gRPC-Web, with its state in IndexedDB.
import assert from "node:assert/strict"
import { once } from "node:events"
import { createServer, type Server } from "node:http"
import type { AddressInfo } from "node:net"
import { after, before, test } from "node:test"
import { gzipSync } from "node:zlib"
import { build } from "esbuild"
import type { Browser, Page } from "playwright-core"
import type * as library from "../src/browser.js"
import { open } from "./people.js"
import { launch, type Running, startGateway } from "./programs.js"

let gateway: Running
let browser: Browser
let pages: Server

/** What an app's service worker does when it is woken. */
const WOKEN = `
  import { connect } from "@concordat/client"
  const woken = async (options) => {
    const client = await connect(options)
    await client.sync()
    const unread = await client.takeNotifications()
    await client.close()
    return unread.map(({ item }) => item.text)
  }
  onpush = (event) => event.waitUntil(woken(event.data.json()).catch(String).then((heard) => new BroadcastChannel("woken").postMessage(heard)))`

/** The files of a bundle by their paths. The WebAssembly module and the client on ts-mls have files of their own. */
async function bundle(name: string, contents: string, conditions: string[] = []): Promise<[string, string][]> {
  const stdin = { contents, resolveDir: `${import.meta.dirname}/../node_modules/.packed` }
  const { outputFiles } = await build({
    stdin,
    conditions,
    bundle: true,
    format: "esm",
    minify: true,
    write: false,
    splitting: true,
    // Only apps that use P-256 or P-384 on ts-mls install it.
    external: ["@noble/curves"],
    outdir: "/",
    entryNames: name,
  })
  return outputFiles.map(({ path, text }) => [path, text])
}

before(async () => {
  const scripts = new Map([
    ...(await bundle("client", `export { connect, IndexedDbStore, MemoryStore } from "@concordat/client"`)),
    ...(await bundle("woken", WOKEN)),
  ])
  pages = createServer((request, response) => {
    const script = scripts.get(request.url ?? "")
    response.setHeader("content-type", script ? "text/javascript" : "text/html")
    response.end(script ?? "<!doctype html><title>A page</title>")
  }).listen(0, "127.0.0.1")
  await once(pages, "listening")
  gateway = await startGateway()
  browser = await launch()
})
after(async () => {
  await browser?.close()
  pages?.close()
  await gateway?.stop()
})

declare global {
  var client: library.Client
  var heard: string[]
}

/** Opens a page and the client `id` in it. */
async function visit(page: Page, id: string, address = gateway.address): Promise<void> {
  await page.goto(`http://127.0.0.1:${(pages.address() as AddressInfo).port}/`)
  await page.evaluate(
    async ([script, id, gateway]) => {
      const { connect } = (await import(script as string)) as typeof library
      globalThis.heard = []
      globalThis.client = await connect({ id: id as string, state: id as string, gateway: gateway as string })
      client.on("message", ({ sender, text }) => heard.push(`${sender}: ${text}`))
    },
    ["/client.js", id, address],
  )
}

test("a page and a program talk; the page is closed, opened again, and goes on", async (t) => {
  const [tab, bob] = [await (await browser.newContext()).newPage(), await open(gateway.address, "bob")]
  t.after(() => bob.client.close())
  await visit(tab, "ann")
  const id = await tab.evaluate(async () => {
    const group = await client.create()
    await group.invite("bob")
    await group.send("hello from a browser")
    return group.id
  })
  const { group } = await bob.next("joined")
  assert.equal((await bob.next("message")).text, "hello from a browser")
  await tab.goto("about:blank")
  await group.send("while the page was closed")
  await visit(tab, "ann")
  await tab.waitForFunction(() => heard.includes("bob: while the page was closed"))
  const [members, said] = await tab.evaluate(async (id) => {
    await client.group(id)?.send("back again")
    return [client.group(id)?.members, (await client.group(id)?.messages())?.map(({ text }) => text)]
  }, id)
  assert.deepEqual(members, ["ann", "bob"])
  assert.deepEqual(said, ["hello from a browser", "while the page was closed", "back again"])
  await bob.next("message", ({ text }) => text === "back again")
})

test("a page starts with 125 kB, and loads less than 2.43 MB in all, unless it has a state of format 1", async () => {
  const files = (await bundle("app", `export { connect } from "@concordat/client"`)).filter(([path]) => !path.startsWith("/client-"))
  const size = (some: typeof files) => some.reduce((sum, [, text]) => sum + gzipSync(text, { level: 9 }).length, 0)
  const [first, all] = [size(files.filter(([path]) => !path.startsWith("/packed"))), size(files)]
  assert.ok(first <= 125_000 && all > 1_000_000 && all < 2_430_000, `${first} and ${all} bytes`)
})

test("a bundle for a worker does not load the WebAssembly module later", async () => {
  const later = (await bundle("app", WOKEN, ["worker"])).filter(([path]) => path.startsWith("/packed"))
  assert.ok(later.every(([, text]) => text.length < 1000))
})

test("a page opens its state although a deployment has deleted the WebAssembly module", async () => {
  const page = await (await browser.newContext()).newPage()
  await visit(page, "kim")
  await page.evaluate(async () => {
    await client.create()
    while ((await (await caches.open("concordat-core")).keys()).length === 0);
  })
  await page.route("**/packed-*", (route) => route.fulfill({ status: 404 }))
  await visit(page, "kim")
  assert.equal(await page.evaluate(() => client.groups.length), 1)
})

test("a browser that can neither suspend WebAssembly nor start a worker opens its state again", async () => {
  const page = await (await browser.newContext()).newPage()
  await page.addInitScript("delete WebAssembly.Suspending; delete WebAssembly.promising; delete window.Worker")
  await visit(page, "old")
  await page.evaluate(async () => (await client.create()).send("kept"))
  await visit(page, "old")
  assert.equal(await page.evaluate(async () => (await client.groups[0]?.messages())?.[0]?.text), "kept")
})

test("tabs share one state, whose core runs in a worker, and go on when the first of them is closed", async () => {
  const context = await browser.newContext()
  const [first, second] = [await context.newPage(), await context.newPage()]
  await visit(first, "eve")
  await visit(second, "eve")
  assert.deepEqual([first.workers().length, second.workers().length], [1, 0])
  const id = await second.evaluate(async () => {
    const group = await client.create()
    await group.send("from the second")
    return group.id
  })
  await first.waitForFunction((id) => heard.includes("eve: from the second") && client.group(id)?.status === "member", id)
  await first.close()
  const said = await second.evaluate(async (id) => {
    await client.group(id)?.send("alone")
    return (await client.group(id)?.messages())?.map(({ text }) => text)
  }, id)
  assert.deepEqual(said, ["from the second", "alone"])
})

test("a service worker that is woken joins and reads while no page has the client", async (t) => {
  const [tab, gus] = [await (await browser.newContext()).newPage(), await open(gateway.address, "gus")]
  t.after(() => gus.client.close())
  await visit(tab, "fay")
  await tab.evaluate(() => client.close())
  const group = await gus.client.create({ members: ["fay"] })
  await group.send("wake up")
  const devTools = await tab.context().newCDPSession(tab)
  const registered = new Promise<string>((resolve) =>
    devTools.on("ServiceWorker.workerRegistrationUpdated", ({ registrations: [one] }) => one && resolve(one.registrationId)),
  )
  await devTools.send("ServiceWorker.enable")
  await tab.evaluate(async () => {
    new BroadcastChannel("woken").addEventListener("message", ({ data }) => heard.push(`woken: ${data}`))
    await navigator.serviceWorker.register("/woken.js", { type: "module" })
    await navigator.serviceWorker.ready
  })
  const data = JSON.stringify({ id: "fay", state: "fay", gateway: gateway.address })
  await devTools.send("ServiceWorker.deliverPushMessage", { origin: new URL(tab.url()).origin, registrationId: await registered, data })
  await tab.waitForFunction(() => heard.length > 0)
  assert.deepEqual(await tab.evaluate(() => heard), ["woken: wake up"])
})

test("two browsers talk on both sides of a cut, and have read everything after it", async () => {
  const ask = (method: string, path: string) => fetch(`${gateway.page}/${path}`, { method })
  const { gateways } = await (await ask("POST", "people")).json()
  const [north, south] = [await (await browser.newContext()).newPage(), await (await browser.newContext()).newPage()]
  await visit(north, "nina", gateways.north)
  await visit(south, "sam", gateways.south)
  await north.evaluate(async () => void (await (await client.create({ kind: "demls", members: ["sam"] })).send("before")))
  await south.waitForFunction(() => heard.includes("nina: before"))
  await ask("DELETE", "link")
  const talk = async () => {
    const [group] = client.groups
    await group?.update()
    await group?.send("apart")
    return (await group?.messages())?.map(({ sender, isProvisional }) => `${sender} ${isProvisional}`)
  }
  const apart = await Promise.all([north.evaluate(talk), south.evaluate(talk)])
  assert.deepEqual(apart, [
    ["nina false", "nina false"],
    ["nina false", "sam true"],
  ])
  await south.evaluate(() => void client.on("settled", () => heard.push("settled")))
  await ask("PUT", "link")
  await north.waitForFunction(() => heard.includes("sam: apart"), null, { timeout: 90_000 })
  await south.waitForFunction(() => heard.includes("nina: apart") && heard.includes("settled"), null, { timeout: 90_000 })
})

test("only pages of allowed origins may call", async () => {
  const ask = async (origin: string) => {
    const headers = { origin, "access-control-request-method": "POST", "access-control-request-headers": "x-grpc-web,concordat-client-bin" }
    const answer = await fetch(`${gateway.address}/concordat.gateway.v1.Gateway/Submit`, { method: "OPTIONS", headers })
    return answer.headers.get("access-control-allow-origin")
  }
  assert.equal(await ask("http://localhost:5173"), "http://localhost:5173")
  assert.equal(await ask("https://chat.example"), null)
})

test("a page that is no secure context is told to use https", async () => {
  const tab = await (await browser.newContext()).newPage()
  await tab.goto(`http://insecure.test:${(pages.address() as AddressInfo).port}/`)
  const failures = await tab.evaluate(async (script) => {
    const { connect, IndexedDbStore, MemoryStore } = (await import(script)) as typeof library
    const results = await Promise.allSettled([
      connect({ id: "ida", state: "ida" }),
      connect({ id: "ida", state: new MemoryStore(), stateKey: new Uint8Array(32) }),
      connect({ id: "ida", state: new MemoryStore(), engine: {} as library.MlsEngine }),
      IndexedDbStore.open("ida"),
    ])
    return results.map((result) => (result.status === "rejected" ? `${result.reason.reason}: ${result.reason.message}` : "succeeds"))
  }, "/client.js")
  for (const failure of failures) assert.match(failure, /^UNSUPPORTED: .* https/)
})

test("an upload that the store redirects fails", async (t) => {
  const cors = { "access-control-allow-origin": "*", "access-control-allow-methods": "PUT", "access-control-allow-headers": "content-type" }
  const store = createServer((request, response) => {
    const status = (request.method === "PUT" && Number(request.url?.split("/")[1])) || 200
    request.resume().on("end", () => response.writeHead(status, { ...cors, location: "/sign-in" }).end())
  }).listen(0, "127.0.0.1")
  t.after(() => store.close())
  await once(store, "listening")
  const context = await browser.newContext()
  t.after(() => context.close())
  const tab = await context.newPage()
  await visit(tab, "uma")
  const upload = (path: string) =>
    tab.evaluate(
      async (url) => {
        const [result] = await Promise.allSettled([client.attachmentStore(url).upload(new Uint8Array(1000))])
        return result.status === "rejected" ? result.reason.reason : "stored"
      },
      `http://127.0.0.1:${(store.address() as AddressInfo).port}/${path}`,
    )
  assert.equal(await upload("201/für alle"), "stored")
  for (const status of ["302", "303", "307"]) assert.equal(await upload(status), "ATTACHMENT_UNAVAILABLE", status)
})

const say = (page: Page, text: string) =>
  page.evaluate(async (text) => {
    await client.groups[0]?.send(text)
    return (await client.groups[0]?.messages())?.map(({ text }) => text)
  }, text)

test("a tab gives the state up when it is frozen or hidden, and continues afterwards", async () => {
  const context = await browser.newContext()
  const [first, second] = [await context.newPage(), await context.newPage()]
  await visit(first, "fay")
  await first.evaluate(() => client.create().then(() => {}))
  await visit(second, "fay")
  const emit = (page: Page, name: string) => page.evaluate((name) => document.dispatchEvent(new Event(name)), name)
  await emit(first, "freeze")
  assert.deepEqual(await say(second, "one"), ["one"])
  assert.equal(await second.evaluate(async () => (await navigator.locks.query()).pending?.length), 0)
  await emit(first, "resume")
  await emit(second, "pagehide")
  assert.deepEqual(await say(first, "two"), ["one", "two"])
  await emit(first, "freeze")
  await emit(first, "resume")
  assert.deepEqual(await say(first, "three"), ["one", "two", "three"])
  await emit(second, "pageshow")
  assert.deepEqual(await say(second, "four"), ["one", "two", "three", "four"])
})

test("a database connection that the browser closes is opened again, and a deleted database is not written in part", async () => {
  const tab = await (await browser.newContext()).newPage()
  await tab.addInitScript(`{
    const open = IDBFactory.prototype.open, all = []
    IDBFactory.prototype.open = function (...args) {
      const request = open.apply(this, args)
      request.addEventListener("success", () => all.push(request.result))
      return request
    }
    globalThis.closeAll = () => all.forEach((connection) => connection.close())
  }`)
  await visit(tab, "gus")
  await tab.evaluate(() => client.create().then(() => {}))
  await tab.evaluate("closeAll()")
  assert.deepEqual(await say(tab, "one"), ["one"])
  await visit(tab, "gus")
  assert.deepEqual(await say(tab, "two"), ["one", "two"])
  await tab.evaluate(`closeAll(); indexedDB.deleteDatabase("gus"); undefined`)
  await assert.rejects(say(tab, "three"), /was deleted or replaced/)
  await visit(tab, "gus")
  assert.equal(await tab.evaluate(() => client.groups.length), 0)
})

/** The reason of the error with which an expression fails in a page. */
const failure = (page: Page, expression: string) =>
  page.evaluate(`(async () => ${expression})().then(() => "none", (error) => error.reason ?? error.name)`)

for (const how of ["deleted", "cleared"]) {
  test(`when the state is ${how}, its leading, following, frozen and paused tabs stop, and leave the next state alone`, async (t) => {
    const context = await browser.newContext()
    t.after(() => context.close())
    const newTab = async () => {
      const tab = await context.newPage()
      await visit(tab, how)
      return tab
    }
    const [leading, following, frozen, paused] = [await newTab(), await newTab(), await newTab(), await newTab()]
    await leading.evaluate(() => client.create().then(() => {}))
    await frozen.evaluate(() => document.dispatchEvent(new Event("freeze")))
    await paused.evaluate(() => client.pause())
    if (how === "deleted") await paused.evaluate(`new Promise((done) => { indexedDB.deleteDatabase("deleted").onsuccess = () => done() })`)
    else await (await context.newCDPSession(paused)).send("Storage.clearDataForOrigin", { origin: new URL(paused.url()).origin, storageTypes: "all" })
    for (const tab of [leading, following]) await tab.waitForFunction(() => client.connection === "offline")
    assert.deepEqual(await paused.evaluate(() => indexedDB.databases()), [])

    const next = await newTab()
    await frozen.evaluate(() => document.dispatchEvent(new Event("resume")))
    assert.equal(await failure(paused, "client.resume()"), "STATE_DAMAGED")
    for (const tab of [leading, following, frozen]) assert.equal(await failure(tab, "client.create()"), "STATE_DAMAGED")
    assert.equal(await next.evaluate(() => client.groups.length), 0)
    await next.evaluate(() => client.create().then(() => {}))
    assert.deepEqual(await say(next, "new"), ["new"])
  })
}

test("a tab that the browser gives the lock to a second time takes the state, and the first one writes nothing more", async (t) => {
  const context = await browser.newContext()
  t.after(() => context.close())
  const [first, second] = [await context.newPage(), await context.newPage()]
  await visit(first, "hal")
  await first.evaluate(() => client.create().then(() => {}))
  assert.deepEqual(await say(first, "one"), ["one"])
  await second.addInitScript(`{
    navigator.locks.request = async (name, options, hold) => hold(await {})
    BroadcastChannel.prototype.postMessage = () => {}
  }`)
  // It is refused if the first tab writes at that very moment.
  await visit(second, "hal").catch(() => visit(second, "hal"))
  assert.equal(await failure(first, `client.groups[0].send("late")`), "STATE_IN_USE")
  assert.deepEqual(await say(second, "two"), ["one", "two"])
})

test("an older library keeps its database until it lets go, and cannot open it afterwards", async (t) => {
  const context = await browser.newContext()
  t.after(() => context.close())
  const [older, tab] = [await context.newPage(), await context.newPage()]
  await visit(older, "ivy")
  await older.evaluate(async () => {
    await (await client.create()).send("kept")
    await client.close()
  })
  // The same records, in a database as older libraries make and hold it.
  await older.evaluate(`(async () => {
    const store = await (await import("/client.js")).IndexedDbStore.open("ivy")
    const records = (await store.list("")).filter(([key]) => key !== "owner")
    await store.close()
    indexedDB.deleteDatabase("ivy")
    globalThis.openOlder = () => new Promise((resolve, reject) => {
      const request = indexedDB.open("ivy", 1)
      request.onupgradeneeded = () => {
        const table = request.result.createObjectStore("state")
        for (const [key, value] of records) table.put(value, key)
      }
      request.onsuccess = () => resolve(request.result)
      request.onerror = () => reject(request.error)
    })
    const database = await openOlder()
    await new Promise((held) => navigator.locks.request("concordat ivy", () => new Promise((release) => {
      globalThis.letGo = () => release(database.close())
      held()
    })))
  })()`)
  await assert.rejects(visit(tab, "ivy"), /another version/)
  await older.evaluate("letGo()")
  await visit(tab, "ivy")
  assert.equal(await tab.evaluate(async () => (await client.groups[0]?.messages())?.[0]?.text), "kept")
  assert.equal(await failure(older, "openOlder()"), "VersionError")
})
