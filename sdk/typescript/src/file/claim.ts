// The lock of a state file. Node.js has no `flock`, and a process id means nothing in another container. So the holder listens on a Unix socket
// next to the file. The kernel closes it when the process ends, and a client in any PID or network namespace can connect to it.
//
// A client creates a socket of its own first, and then tries all others. So of two clients at least one finds the other. It deletes the
// sockets that do not answer. That also revokes the lock of a holder on another machine, which checks for its socket around every write.
import { createHash, randomBytes } from "node:crypto"
import { once } from "node:events"
import { lstatSync } from "node:fs"
import { type FileHandle, open, readdir, readFile, rm, stat, writeFile } from "node:fs/promises"
import { connect, createServer, type Server } from "node:net"
import { hostname, tmpdir } from "node:os"
import { basename, dirname, join } from "node:path"
import { setTimeout } from "node:timers/promises"
import { ConcordatError, STATE_UNWRITABLE } from "../error.js"

/** The longest path of a socket on every system. */
const ADDRESS_BYTES = 100
/** A longer name of a state is replaced by its hash, so that the name of its socket fits. */
const NAME_BYTES = 40
/** Two clients that start together may both withdraw. */
const ATTEMPTS = 6
const PAUSE_MS = 20
/** After the prefix: where the lock was taken, a random token, and an ending for the holder's copy of the state. */
const ENTRY = /^([0-9a-f]{8})-([0-9a-f]{12})(\.new)?$/

const held = new Set<string>()
const hashOf = (text: string, digits: number) => createHash("sha256").update(text).digest("hex").slice(0, digits)

export const inUse = (path: string, remedy = "each needs a state of its own") =>
  new ConcordatError("STATE_IN_USE", `${path} is used by another client: ${remedy}`)
export const readOrEmpty = (path: string): Promise<string> => readFile(path, "utf8").catch(() => "")
export const bootId = async (): Promise<string> => (await readOrEmpty("/proc/sys/kernel/random/boot_id")).trim()

/** Where a holder listens whose folder cannot have sockets. Its entry is then an empty file. */
const outsideFolder = (token: string) => join(process.platform === "win32" ? "\\\\.\\pipe" : tmpdir(), `concordat-${token}`)

/** `dead` is certain. An `unknown` holder may be running on another machine. */
type Holder = "alive" | "dead" | "unknown"

export class Claim {
  /** What is known of the clients whose locks this one has deleted. */
  previous: "none" | "dead" | "unknown" = "none"
  readonly #state: string
  readonly #prefix: string
  /** Identifies the kernel and the mount. A socket answers nowhere else. */
  readonly #place: string
  readonly #folder: FileHandle | undefined
  #name = ""
  #server: Server | undefined

  private constructor(state: string, place: string, folder: FileHandle | undefined) {
    const name = basename(state)
    this.#state = state
    this.#prefix = `${Buffer.byteLength(name) > NAME_BYTES ? hashOf(name, NAME_BYTES) : name}.lock-`
    this.#place = place
    this.#folder = folder
  }

  static async take(state: string): Promise<Claim> {
    if (held.has(state)) throw inUse(state)
    held.add(state)
    let claim: Claim | undefined
    try {
      const place = hashOf(`${(await bootId()) || hostname()} ${(await stat(dirname(state))).dev}`, 8)
      claim = new Claim(state, place, process.platform === "linux" ? await open(dirname(state)) : undefined)
      for (let attempt = 1; attempt <= ATTEMPTS; attempt++) {
        await claim.#announce()
        if (await claim.#isAlone()) return claim
        await claim.#withdraw()
        await setTimeout(Math.random() * attempt * PAUSE_MS)
      }
      throw inUse(state)
    } catch (error) {
      await (claim ? claim.release() : held.delete(state))
      if (!["ENOSPC", "EDQUOT"].includes((error as NodeJS.ErrnoException).code ?? "")) throw error
      const message = `${state} cannot be locked, because its file system has no room for another file: delete any file there`
      throw new ConcordatError(STATE_UNWRITABLE, message, {}, true, 0, { cause: error })
    }
  }

  get isHeld(): boolean {
    return lstatSync(this.#pathOf(this.#name), { throwIfNoEntry: false }) !== undefined
  }

  /** The path for a copy of the state. The next holder deletes it, so a former one cannot put it in place of the state. */
  get draft(): string {
    return this.#pathOf(`${this.#name}.new`)
  }

  async release(): Promise<void> {
    try {
      await this.#withdraw()
    } finally {
      held.delete(this.#state)
      await this.#folder?.close()
    }
  }

  #pathOf(name: string): string {
    return join(dirname(this.#state), name)
  }

  #addressOf(name: string): string | undefined {
    if (Buffer.byteLength(this.#pathOf(name)) <= ADDRESS_BYTES && process.platform !== "win32") return this.#pathOf(name)
    return this.#folder && `/proc/self/fd/${this.#folder.fd}/${name}`
  }

  async #announce(): Promise<void> {
    const token = randomBytes(6).toString("hex")
    this.#name = `${this.#prefix}${this.#place}-${token}`
    this.#server = await listen(this.#addressOf(this.#name))
    if (this.#server) return
    this.#server = await listen(outsideFolder(token))
    await writeFile(this.#pathOf(this.#name), "", { flag: "wx", mode: 0o600 })
  }

  async #withdraw(): Promise<void> {
    this.#server?.close()
    this.#server = undefined
    if (this.#name) await rm(this.#pathOf(this.#name), { force: true })
  }

  async #isAlone(): Promise<boolean> {
    const [names, holders] = [[] as string[], [] as Holder[]]
    for (const entry of await readdir(dirname(this.#state), { withFileTypes: true })) {
      const [, place, token, isDraft] = (entry.name.startsWith(this.#prefix) && ENTRY.exec(entry.name.slice(this.#prefix.length))) || []
      if (!token || entry.name === this.#name) continue
      names.push(entry.name)
      if (isDraft) continue
      const holder = await probe(entry.isSocket() ? this.#addressOf(entry.name) : outsideFolder(token))
      if (holder === "alive") return false
      // Another container has a temporary folder of its own.
      holders.push(place === this.#place && (entry.isSocket() || process.platform === "win32") ? holder : "unknown")
    }
    if (holders.length > 0) this.previous = this.previous === "unknown" || holders.includes("unknown") ? "unknown" : "dead"
    for (const name of names) await rm(this.#pathOf(name), { force: true })
    // Another client may have tried this socket before it was listening.
    return this.isHeld
  }
}

/** `undefined` if there can be no socket at this address. */
async function listen(path: string | undefined): Promise<Server | undefined> {
  if (!path) return undefined
  const server = createServer((socket) => socket.destroy()).unref()
  try {
    // Another container may run as another user.
    await once(server.listen({ path, exclusive: true, writableAll: true }), "listening")
    return server.on("error", () => {})
  } catch {
    server.close()
    return undefined
  }
}

async function probe(path: string | undefined): Promise<Holder> {
  if (!path) return "unknown"
  const socket = connect(path)
  try {
    await once(socket, "connect")
    return "alive"
  } catch (error) {
    const { code } = error as NodeJS.ErrnoException
    // The queue of a process that is stopped fills up.
    return code === "EAGAIN" ? "alive" : code === "ECONNREFUSED" || code === "ENOENT" ? "dead" : "unknown"
  } finally {
    socket.destroy()
  }
}
