// The project's own programs, as the tests use them: `mls-gateway dev`, and `mls-client`, whose engine is OpenMLS.
import { execFile, spawn } from "node:child_process"
import { once } from "node:events"
import { existsSync } from "node:fs"
import { mkdtemp, readFile } from "node:fs/promises"
import { type AddressInfo, createServer } from "node:net"
import { tmpdir } from "node:os"
import { join, resolve } from "node:path"
import { createInterface } from "node:readline"
import type { Readable } from "node:stream"
import { setTimeout } from "node:timers/promises"
import { promisify } from "node:util"
import { type Browser, chromium } from "playwright-core"

const root = resolve(import.meta.dirname, "../../..")
const folders = [process.env.CONCORDAT_BIN, join(process.env.CARGO_TARGET_DIR ?? join(root, "target"), "debug"), join(root, "target/release")]

export function program(name: string): string {
  const found = folders.flatMap((folder) => (folder ? [join(folder, name)] : [])).find(existsSync)
  if (!found) throw new Error(`${name} is not built: cargo build -p ${name}, or name its folder in CONCORDAT_BIN`)
  return found
}

export const newFolder = (): Promise<string> => mkdtemp(join(tmpdir(), "sdk-"))

interface Process {
  readonly address: string
  stop(): Promise<void>
}

export interface Running extends Process {
  /** Where its page for browsers is. */
  readonly page: string
}

/** Chromium, without its calls home. */
export const CHROMIUM = {
  executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium",
  args: ["--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync"],
}

/** insecure.test is a name for pages that are no secure context. */
export const launch = (): Promise<Browser> =>
  chromium.launch({ ...CHROMIUM, args: [...CHROMIUM.args, "--host-resolver-rules=MAP insecure.test 127.0.0.1"] })

/** Starts a server, which ends with this process at the latest. */
function serve(name: string, args: string[]): { stdout: Readable; stop(): Promise<void> } {
  const child = spawn(program(name), args, { env: { CONCORDAT_LOG: "error", ...process.env }, stdio: ["ignore", "pipe", "pipe"] })
  // Not inherited: the test runner would wait for ever for a server that has outlived its test file.
  child.stderr.on("data", (logged) => process.stderr.write(logged))
  const kill = () => child.kill()
  process.once("exit", kill)
  const ended = once(child, "exit").finally(() => process.off("exit", kill))
  return {
    stdout: child.stdout,
    stop: async () => {
      kill()
      await ended
    },
  }
}

/** A cluster and a gateway on a port of their own. */
export async function startGateway(): Promise<Running> {
  // Programs from elsewhere would look for the page of the checkout in which they were built.
  const pageFile = process.env.CONCORDAT_BIN ? ["--page-file", join(root, "sdk/typescript/page/dist/page.html")] : []
  const { stdout, stop } = serve("mls-gateway", ["dev", "--listen", "127.0.0.1:0", ...pageFile])
  let greeting = ""
  for await (const line of createInterface(stdout)) {
    greeting += `${line}\n`
    const address = /^gateway\s+(\S+)$/m.exec(greeting)?.[1]
    const page = /^page\s+(http:\/\/[^:]+:\d+)/m.exec(greeting)?.[1]
    if (!address || !page || !line.startsWith("Ctrl-C")) continue
    stdout.resume()
    return { address, page, stop }
  }
  throw new Error("the gateway did not start")
}

const run = promisify(execFile)

async function freeAddress(): Promise<string> {
  const server = createServer().listen(0, "127.0.0.1")
  await once(server, "listening")
  const { port } = server.address() as AddressInfo
  server.close()
  return `127.0.0.1:${port}`
}

export interface Secured extends Process {
  readonly ca: Buffer
  /** The folder with all certificates and keys. */
  readonly certs: string
  /** A token for this client that is good for so long. */
  token(client: string, seconds: number): Promise<string>
}

/** A gateway with TLS that wants tokens, in front of a cluster of one node. `flags` gives it more settings. */
export async function startSecured(flags: (certs: string) => string[] | Promise<string[]> = () => []): Promise<Secured> {
  const folder = await newFolder()
  const certs = join(folder, "certs")
  await run(program("concordat-certs"), ["init", certs])
  const shown = (name: string) => [
    "--tls-cert",
    join(certs, `${name}.pem`),
    "--tls-key",
    join(certs, `${name}.key`),
    "--tls-ca",
    join(certs, "ca.pem"),
  ]
  const [node, peer, nodeAdmin, listen, admin] = (await Promise.all(Array.from({ length: 5 }, freeAddress))) as [
    string,
    string,
    string,
    string,
    string,
  ]
  const stops: (() => Promise<void>)[] = []
  const start = (name: string, ...args: string[]) => {
    const { stdout, stop } = serve(name, ["serve", ...args])
    stdout.resume()
    stops.push(stop)
  }
  const stop = async () => {
    for (const stopOne of stops) await stopOne()
  }
  const eventually = async (what: () => Promise<unknown>) => {
    for (let tries = 0; ; tries++) {
      try {
        return await what()
      } catch (error) {
        if (tries === 100) throw error
        await setTimeout(300)
      }
    }
  }
  try {
    start(
      "ordering-service",
      "--node-id",
      "1",
      "--data-dir",
      join(folder, "node"),
      "--listen",
      node,
      "--peer-listen",
      peer,
      "--admin-listen",
      nodeAdmin,
      ...shown("node-1"),
    )
    const bootstrap = ["admin", "--server", node, ...shown("operator-1"), "bootstrap", "--node", `1=${peer},${node}`]
    await eventually(() => run(program("ordering-service"), bootstrap))
    start(
      "mls-gateway",
      "--ordering",
      node,
      "--listen",
      listen,
      "--admin-listen",
      admin,
      "--data-dir",
      join(folder, "gateway"),
      "--token-keys",
      join(certs, "tokens.pem"),
      ...shown("gateway-1"),
      ...(await flags(certs)),
    )
    await eventually(async () => {
      if (!(await fetch(`http://${admin}/readyz`)).ok) throw new Error("the gateway is not ready")
    })
  } catch (error) {
    await stop()
    throw error
  }
  return {
    address: `https://${listen}`,
    ca: await readFile(join(certs, "ca.pem")),
    certs,
    token: async (client, seconds) => (await run(program("concordat-certs"), ["token", certs, client, "--seconds", String(seconds)])).stdout.trim(),
    stop,
  }
}

/** Somebody who uses `mls-client`: each call is one command, and returns what it printed. */
export async function openMls(name: string, address: string): Promise<(...args: string[]) => Promise<string>> {
  const state = join(await newFolder(), `${name}.state`)
  const client = async (...args: string[]) => {
    const env = { ...process.env, CONCORDAT_STATE: state, CONCORDAT_GATEWAY: address }
    const { stdout } = await run(program("mls-client"), args, { env, timeout: 60_000 })
    return stdout.trim()
  }
  await client("identity", name)
  return client
}
