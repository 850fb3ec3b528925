// Starts a device as a new process of Chromium, Node.js or the native client.
import { spawn } from "node:child_process"
import { once } from "node:events"
import { readFileSync } from "node:fs"
import { createServer } from "node:http"
import type { AddressInfo } from "node:net"
import { basename, join } from "node:path"
import { createInterface } from "node:readline"
import { setTimeout } from "node:timers/promises"
import { gzipSync } from "node:zlib"
import { build } from "esbuild"
import { chromium } from "playwright-core"
import { CHROMIUM } from "../test/programs.js"
import { processesWith } from "./usage.js"

export const PLATFORMS = ["chromium", "node", "native"] as const
export type Platform = (typeof PLATFORMS)[number]
export const NATIVE = join(process.env.CARGO_TARGET_DIR ?? join(import.meta.dirname, "../../../target"), "release/concordat-year")
const NODE = join(import.meta.dirname, "../dist/bench.js")
/** Chromium is busy for a while after its start. */
const SETTLE_MS = 3000

export interface Running {
  ask(command: string, argument?: string): Promise<string>
  processes(): string[]
  stop(): Promise<void>
}

/** Bundles the devices' programs, and serves the page. Also returns the gzipped size of what the page has downloaded, by file. */
export async function prepare(): Promise<{ origin: string; downloads: Map<string, number> }> {
  const source = (entry: string, rest: string) => ({
    contents: `import { connect } from "../dist/src/${entry}.js"; import { device } from "./device.js"; ${rest}`,
    resolveDir: import.meta.dirname,
  })
  const lines = `import { createInterface } from "node:readline"
    const perform = device(() => connect(JSON.parse(process.argv[2])))
    for await (const line of createInterface(process.stdin)) console.log(await perform(...line.split(" ")))`
  await build({ stdin: source("node", lines), bundle: true, platform: "node", format: "esm", external: ["../dist/*"], outfile: NODE })
  const stdin = source("browser", "window.perform = device(() => connect(window.options))")
  const { outputFiles } = await build({ stdin, bundle: true, minify: true, splitting: true, format: "esm", outdir: "/", write: false })
  const [sizes, downloads] = [new Map(outputFiles.map(({ path, contents }) => [path, gzipSync(contents, { level: 9 }).length])), new Map()]
  const server = createServer(({ url = "" }, response) => {
    const file = outputFiles.find(({ path }) => path === url)
    if (file) downloads.set(basename(url), sizes.get(url))
    response.setHeader("content-type", file ? "text/javascript" : "text/html").end(file?.contents ?? '<script type="module" src="/stdin.js"></script>')
  })
  await once(server.listen(0, "127.0.0.1").unref(), "listening")
  return { origin: `http://127.0.0.1:${(server.address() as AddressInfo).port}`, downloads }
}

/** A program that answers each line with one line. An empty command only waits for one. */
export function startProgram(program: string, ...args: string[]): Running {
  const child = spawn(program, args, { stdio: ["pipe", "pipe", "inherit"] })
  const [lines, ended] = [createInterface(child.stdout)[Symbol.asyncIterator](), once(child, "exit")]
  return {
    ask: async (command, argument = "") => {
      if (command) child.stdin.write(`${command} ${argument}\n`)
      const { done, value } = await lines.next()
      if (done) throw new Error(`${program} has ended`)
      return value
    },
    processes: () => [String(child.pid)],
    stop: async () => {
      child.stdin.end()
      await ended
    },
  }
}

/** The device's state is `NAME.state` in the folder. */
export async function startDevice(platform: Platform, name: string, folder: string, gateway: string, origin: string): Promise<Running> {
  const [state, read] = [join(folder, `${name}.state`), (file: string) => readFileSync(join(folder, file), "utf8")]
  const options = { id: "ann", device: name, state, gateway, token: read("ann.token"), ca: read("ca.pem"), patienceMs: 600_000 }
  if (platform !== "chromium") {
    const running = platform === "node" ? startProgram(process.execPath, NODE, JSON.stringify(options)) : startProgram(NATIVE, "device", folder, gateway, name)
    await running.ask("start")
    return running
  }
  // Only a profile on a disk has its IndexedDB there.
  const context = await chromium.launchPersistentContext(state, { ...CHROMIUM, args: [...CHROMIUM.args, "--disable-gpu", "--ignore-certificate-errors"] })
  const page = context.pages()[0] ?? (await context.newPage())
  await page.goto(origin)
  await page.evaluate(`window.options = ${JSON.stringify(options)}`)
  await setTimeout(SETTLE_MS)
  return {
    ask: async (...line) => String(await page.evaluate(`perform(...${JSON.stringify(line)})`)),
    processes: () => processesWith(state),
    stop: () => context.close(),
  }
}
