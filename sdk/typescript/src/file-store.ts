// The store of a client on Node.js: one file.
//
// It begins with a line that names its format. Each write is added as a record: the length of its payload (4 bytes, big-endian), the first 8
// bytes of the payload's SHA-256, the payload. When something is deleted, most of the file is old values, or the store is
// closed, the file is written anew and takes the old one's place: nothing that was deleted or replaced stays readable.

import { createHash, randomUUID } from "node:crypto"
import { constants, copyFile, type FileHandle, link, open, readFile, realpath, rename, rm, writeFile } from "node:fs/promises"
import { dirname } from "node:path"
import { create, fromBinary, toBinary } from "@bufbuild/protobuf"
import { WriteSchema } from "../gen/concordat/client/v1/state_pb.js"
import { ConcordatError } from "./error.js"
import { Lock } from "./lock.js"
import { MemoryStore, type Store } from "./store.js"

const HEADER = Buffer.from("concordat client 1\n")
const RECORD_HEADER_BYTES = 12
/** Old values that a file may hold beside twice the size of the present ones, in bytes. */
const SLACK_BYTES = 1 << 20

type Changes = ReadonlyMap<string, Uint8Array | undefined>

export class FileStore implements Store {
  readonly #path: string
  readonly #values = new MemoryStore()
  readonly #turn = new Lock()
  #file: FileHandle
  #size = HEADER.length
  #presentBytes = 0
  /** The file has values that were replaced or deleted since. */
  #hasOldValues = false
  #hasDeleted = false
  /** A write has failed, and part of it may lie after `#size`. */
  #isTorn = false
  #isClosed = false

  private constructor(path: string, file: FileHandle) {
    this.#path = path
    this.#file = file
  }

  /** Opens the file, or makes it. Fails if another client uses it. */
  static async open(name: string): Promise<FileStore> {
    // One file has one lock, however its path is spelt.
    await writeFile(name, "", { flag: "a", mode: 0o600 })
    const path = await realpath(name)
    await claim(path)
    try {
      await rm(`${path}.new`, { force: true })
      const stored = await readFile(path)
      const file = await open(path, "r+")
      const store = new FileStore(path, file)
      await store.#load(stored).catch(async (error: unknown) => {
        await file.close()
        throw error
      })
      return store
    } catch (error) {
      await release(path)
      throw error
    }
  }

  async #load(stored: Buffer): Promise<void> {
    if (stored.length < HEADER.length && HEADER.subarray(0, stored.length).equals(stored)) {
      await writeAll(this.#file, HEADER, 0)
      await this.#file.sync()
      return syncFolder(this.#path)
    }
    if (!stored.subarray(0, HEADER.length).equals(HEADER)) {
      throw new ConcordatError("STATE_UNKNOWN", `${this.#path} is not the state of such a client, or was written by a newer version`)
    }
    while (this.#size < stored.length) {
      const payload = recordAt(stored, this.#size)
      if (!payload) {
        // The last write did not end: nobody was told that it did.
        if (isTorn(stored, this.#size)) break
        throw new ConcordatError("STATE_DAMAGED", `${this.#path} is damaged at byte ${this.#size}: restore it from a copy, or begin with a new one`)
      }
      const { changes } = fromBinary(WriteSchema, payload)
      await this.#apply(new Map(changes.map(({ key, value }) => [key, value])))
      this.#size += RECORD_HEADER_BYTES + payload.length
    }
    await this.#file.truncate(this.#size)
    await this.#compact()
  }

  async #apply(changes: Changes): Promise<void> {
    for (const [key, value] of changes) {
      const old = await this.#values.get(key)
      this.#hasOldValues ||= old !== undefined
      this.#presentBytes += (value ? key.length + value.length : 0) - (old ? key.length + old.length : 0)
    }
    await this.#values.write(changes)
  }

  get(key: string): Promise<Uint8Array | undefined> {
    return this.#values.get(key)
  }

  list(prefix: string): Promise<[string, Uint8Array][]> {
    return this.#values.list(prefix)
  }

  write(changes: Changes): Promise<void> {
    return this.#turn.run(async () => {
      const bytes = record(changes)
      if (this.#isTorn) await this.#file.truncate(this.#size)
      this.#isTorn = true
      await writeAll(this.#file, bytes, this.#size)
      await this.#file.datasync()
      this.#isTorn = false
      this.#size += bytes.length
      await this.#apply(changes)
      this.#hasDeleted ||= [...changes.values()].includes(undefined)
      if (this.#hasDeleted || this.#size > 2 * this.#presentBytes + SLACK_BYTES) await this.#compact()
    })
  }

  /** Writes the file anew without old values. If there is no room for that the old file stays, and it is tried again later. */
  async #compact(): Promise<void> {
    if (!this.#hasOldValues) return
    const path = `${this.#path}.new`
    let [file, size]: [FileHandle | undefined, number] = [undefined, 0]
    try {
      file = await open(path, "w", 0o600)
      // One record each: all of them together may be longer than a record can be.
      const bytes = Buffer.concat([HEADER, ...(await this.#values.list("")).map((change) => record(new Map([change])))])
      size = bytes.length
      await writeAll(file, bytes, 0)
      await file.sync()
      await rename(path, this.#path)
    } catch {
      await file?.close()
      return rm(path, { force: true })
    }
    const old = this.#file
    this.#file = file
    this.#size = size
    this.#hasOldValues = this.#hasDeleted = this.#isTorn = false
    await syncFolder(this.#path).finally(() => old.close())
  }

  close(): Promise<void> {
    return this.#turn.run(async () => {
      if (this.#isClosed) return
      this.#isClosed = true
      try {
        if (this.#isTorn) await this.#file.truncate(this.#size)
        await this.#compact()
      } finally {
        await this.#file.close().finally(() => release(this.#path))
      }
    })
  }
}

/** A write may end early without an error, as on a disk that is nearly full. */
async function writeAll(file: FileHandle, bytes: Buffer, at: number): Promise<void> {
  for (let done = 0; done < bytes.length; ) done += (await file.write(bytes, done, bytes.length - done, at + done)).bytesWritten
}

const digest = (payload: Uint8Array) => createHash("sha256").update(payload).digest().subarray(0, 8)

function record(changes: Changes): Buffer {
  const write = create(WriteSchema, { changes: [...changes].map(([key, value]) => (value ? { key, value } : { key })) })
  const payload = toBinary(WriteSchema, write)
  const length = Buffer.alloc(4)
  length.writeUInt32BE(payload.length)
  return Buffer.concat([length, digest(payload), payload])
}

function recordAt(stored: Buffer, at: number): Buffer | undefined {
  if (stored.length < at + RECORD_HEADER_BYTES) return undefined
  const begin = at + RECORD_HEADER_BYTES
  const payload = stored.subarray(begin, begin + stored.readUInt32BE(at))
  return digest(payload).equals(stored.subarray(at + 4, begin)) ? payload : undefined
}

/** Whether what follows can be a single write that a crash cut short: it goes up to the end of the file, or the end was never filled. */
function isTorn(stored: Buffer, at: number): boolean {
  if (stored.length < at + RECORD_HEADER_BYTES) return true
  const length = stored.readUInt32BE(at)
  return at + RECORD_HEADER_BYTES + length >= stored.length || (length === 0 && stored.subarray(at).every((byte) => byte === 0))
}

/** A rename or a new file is durable when its folder is. Windows cannot do that, and need not. */
async function syncFolder(path: string): Promise<void> {
  if (process.platform === "win32") return
  const folder = await open(dirname(path))
  await folder.sync().finally(() => folder.close())
}

// One client at a time: beside the file lies one that names the process using it. What a dead process left behind counts for nothing, nor what
// is from before the machine was started.

const held = new Set<string>()
const lockOf = (path: string) => `${path}.lock`
const readOrEmpty = (path: string) => readFile(path, "utf8").catch(() => "")

/** When a process was started, where the system says so. It tells a thread of this process from a dead process that had its id. */
const startOf = async (pid: number) => (await readOrEmpty(`/proc/${pid}/stat`)).split(") ").at(-1)?.split(" ")[19] ?? ""

async function claim(path: string): Promise<void> {
  const inUse = new ConcordatError("STATE_IN_USE", `${path} is used by another client: each needs a state of its own`)
  if (held.has(path)) throw inUse
  held.add(path)
  // The lock appears with its content, so nobody finds it empty.
  const draft = `${lockOf(path)}.${randomUUID()}`
  try {
    const boot = (await readOrEmpty("/proc/sys/kernel/random/boot_id")).trim()
    await writeFile(draft, `${process.pid} ${boot} ${await startOf(process.pid)}\n`, { mode: 0o600 })
    while (!(await place(draft, lockOf(path)))) {
      const found = await readOrEmpty(lockOf(path))
      const [pid = "", since = "", start = ""] = found.trim().split(" ")
      const now = start && (await startOf(Number(pid)))
      const isSame = now ? now === start : Number(pid) !== process.pid
      if (pid && since === boot && isSame && isAlive(Number(pid))) throw inUse
      if ((await readOrEmpty(lockOf(path))) === found) await rm(lockOf(path), { force: true })
    }
  } catch (error) {
    held.delete(path)
    throw error
  } finally {
    await rm(draft, { force: true })
  }
}

/** Puts a file at `path` unless one is there. Some file systems have no links. */
const place = (file: string, path: string): Promise<boolean> =>
  link(file, path)
    .catch((error: NodeJS.ErrnoException) => (error.code === "EEXIST" ? Promise.reject(error) : copyFile(file, path, constants.COPYFILE_EXCL)))
    .then(
      () => true,
      (error: NodeJS.ErrnoException) => (error.code === "EEXIST" ? false : Promise.reject(error)),
    )

async function release(path: string): Promise<void> {
  await rm(lockOf(path), { force: true }).finally(() => held.delete(path))
}

function isAlive(pid: number): boolean {
  try {
    process.kill(pid, 0)
    return true
  } catch (error) {
    return (error as NodeJS.ErrnoException).code === "EPERM"
  }
}
