// The scenarios of docs/apps/ in Chromium and Firefox, on the packed package, with TLS and tokens. Each browser loads a page that posts its
// transcript back, so Firefox needs no driver.
import assert from "node:assert/strict"
import { spawn } from "node:child_process"
import { X509Certificate } from "node:crypto"
import { EventEmitter, once } from "node:events"
import { readFile, writeFile } from "node:fs/promises"
import { createServer, type Server } from "node:http"
import type { AddressInfo } from "node:net"
import { join } from "node:path"
import { after, before, test } from "node:test"
import { build } from "esbuild"
import { launch, newFolder, type Running, type Secured, startGateway, startSecured } from "./programs.js"

const MANUAL = join(import.meta.dirname, "../../test/manual")
const transcripts = new EventEmitter()
let [origin, script] = ["", ""]
let pages: Server
let gateway: Secured
let dev: Running

before(async () => {
  pages = createServer(async (request, response) => {
    const [, kind, name = ""] = (request.url ?? "").split("/")
    if (kind === "transcript") transcripts.emit(name, Buffer.concat(await request.toArray()).toString())
    response.setHeader("content-type", kind === "script" ? "text/javascript" : "text/html")
    if (kind === "token") response.end(await gateway.token(decodeURIComponent(name), 3600))
    else response.end(kind === "script" ? script : '<!doctype html><meta charset="utf-8"><script type="module" src="/script"></script>')
  }).listen(0, "127.0.0.1")
  await once(pages, "listening")
  origin = `http://127.0.0.1:${(pages.address() as AddressInfo).port}`
  dev = await startGateway()
  gateway = await startSecured(() => ["--allow-origin", origin, "--push-host", "push.invalid"])
  // Browsers connect to no port 1.
  const addresses = { gateway: gateway.address, unreachable: "https://127.0.0.1:1", store: `${dev.page}/attachments` }
  const contents = `${await readFile(join(MANUAL, "manual.ts"))}
    const [browser, transcript] = [location.hash.slice(1), []]
    const print = (line) => transcript.push(line + "\\n")
    const fetchToken = async (person) => (await fetch("/token/" + encodeURIComponent(person))).text()
    await run({ ...${JSON.stringify(addresses)}, run: browser, token: fetchToken, state: (name) => name, print }).catch(print)
    await fetch("/transcript/" + browser, { method: "POST", body: transcript.join("") })`
  const stdin = { contents, loader: "ts" as const, resolveDir: join(import.meta.dirname, "../node_modules/.packed") }
  script = (await build({ stdin, bundle: true, format: "esm", write: false })).outputFiles[0]?.text ?? ""
})
after(async () => {
  pages?.close().closeAllConnections()
  await Promise.all([gateway?.stop(), dev?.stop()])
})

async function check(browser: string, open: (address: string) => Promise<unknown>): Promise<void> {
  const [[transcript]] = await Promise.all([once(transcripts, browser), open(`${origin}/#${browser}`)])
  assert.equal(transcript, await readFile(join(MANUAL, "expected.txt"), "utf8"))
}

test("the scenarios of the manual run in Chromium", async (t) => {
  const browser = await launch()
  t.after(() => browser.close())
  await check("chromium", async (address) => (await browser.newPage({ ignoreHTTPSErrors: true })).goto(address))
})

const withoutFirefox = !process.env.FIREFOX && "SKIPPED: install Firefox, or name it in FIREFOX"

test("the scenarios of the manual run in Firefox", { skip: withoutFirefox }, async (t) => {
  const profile = await newFolder()
  const { fingerprint256 } = new X509Certificate(await readFile(join(gateway.certs, "gateway-1.pem")))
  await writeFile(join(profile, "cert_override.txt"), `${new URL(gateway.address).host}:\tOID.2.16.840.1.101.3.4.2.1\t${fingerprint256}\t\n`)
  // Without DNS, Firefox reaches only the servers of this test.
  await writeFile(join(profile, "user.js"), 'user_pref("network.dns.disabled", true);\nuser_pref("network.proxy.type", 0);\n')
  await check("firefox", async (address) => {
    const flags = ["--headless", "--no-remote", "--profile", profile, address]
    const firefox = spawn(process.env.FIREFOX ?? "", flags, { stdio: "ignore", env: { ...process.env, HOME: profile } })
    t.after(() => firefox.kill())
    await once(firefox, "spawn")
  })
})
