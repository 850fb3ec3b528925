// The store of a client on Node.js: one file. file/indexed.ts has its format, and file/claim.ts its lock.
//
// A write counts only if this store has the lock, and the file at its path, both before and after it. If an earlier writer may still be running,
// the store first puts a copy in place of the file, so whatever that writer still does goes to a file without a name.
import { renameSync, statSync } from "node:fs"
import { open, realpath, rm, writeFile } from "node:fs/promises"
import { dirname } from "node:path"
import { isSameValue } from "./bytes.js"
import { stateDeleted, stateTaken } from "./error.js"
import { readAppended } from "./file/appended.js"
import { Claim } from "./file/claim.js"
import { type Changes, FORMAT, formatOf, IndexedFile } from "./file/indexed.js"
import { releaseOlderLock, takeOlderLock } from "./file/older-lock.js"
import { Lock } from "./lock.js"
import type { Store } from "./store.js"

/** How much is copied with one sync when the file is written anew. */
const COPY_BYTES = 8 << 20

/** A file that is empty or of format 1 is in memory until the first write. */
type Values = IndexedFile | Map<string, Uint8Array>

/** Keeps the stores alive until they are closed. Node.js ends the process if it collects the handle of an open file. */
const unclosed = new Set<FileStore>()

/** A {@link Store} in one file. Its calls fail for good once the file was deleted, replaced, or taken over by another client. */
export class FileStore implements Store {
  readonly #path: string
  readonly #claim: Claim
  readonly #turn = new Lock()
  readonly #lost = new AbortController()
  #values: Values = new Map()
  #fileId: string | undefined
  /** An earlier writer may still have the file open. */
  #isShared = false
  #hasOlderLock = false
  /** Reads that are asked for together share a check. */
  #isJustChecked = false
  /** An earlier process may have renamed the file, too. */
  #isRenameSynced = false
  #isClosed = false

  private constructor(path: string, claim: Claim) {
    this.#path = path
    this.#claim = claim
    unclosed.add(this)
  }

  /** Opens the file, or makes it. Fails if another client uses it. */
  static async open(name: string): Promise<FileStore> {
    await writeFile(name, "", { flag: "a", mode: 0o600 })
    return FileStore.openExisting(name)
  }

  /** @internal */
  static async openExisting(name: string): Promise<FileStore> {
    // One file has one lock, however its path is spelt.
    const path = await realpath(name).catch((error) => Promise.reject(error.code === "ENOENT" ? stateDeleted(name) : error))
    const store = new FileStore(path, await Claim.take(path))
    try {
      await store.#load()
      return store
    } catch (error) {
      await store.#release()
      throw error
    }
  }

  /** @internal */
  get lost(): AbortSignal {
    return this.#lost.signal
  }

  async #load(): Promise<void> {
    const file = await open(this.#path, "r+")
    let mayHaveOlderWriter = false
    try {
      if (formatOf(file) !== FORMAT) {
        mayHaveOlderWriter = await takeOlderLock(this.#path)
        this.#hasOlderLock = true
      }
      await rm(`${this.#path}.new`, { force: true })
      this.#values = formatOf(file) ? await IndexedFile.load(this.#path, file) : readAppended(this.#path, await file.readFile())
    } finally {
      if (this.#values instanceof Map) await file.close()
    }
    this.#fileId = this.#findFile()
    if (this.#values instanceof Map) return
    const { previous } = this.#claim
    this.#isShared = mayHaveOlderWriter || previous === "unknown" || (previous === "none" && !this.#values.isClosed)
    // Both need room on the disk. The state can be read without them, and the next write tries again.
    await (this.#isShared ? this.#takeOver() : this.#values.recover()).catch(() => this.#check())
  }

  async get(key: string): Promise<Uint8Array | undefined> {
    this.#checkForReading()
    return this.#values.get(key)
  }

  async list(prefix: string): Promise<[string, Uint8Array][]> {
    this.#checkForReading()
    const keys = [...this.#values.keys()].filter((key) => key.startsWith(prefix)).sort()
    return keys.map((key) => [key, this.#values.get(key) as Uint8Array])
  }

  async write(changes: Changes): Promise<void> {
    await this.#write(changes, () => true)
  }

  writeIf(key: string, expected: Uint8Array | undefined, changes: Changes): Promise<boolean> {
    return this.#write(changes, () => isSameValue(this.#values.get(key), expected))
  }

  #write(changes: Changes, condition: () => boolean): Promise<boolean> {
    return this.#turn.run(async () => {
      this.#check()
      if (!condition()) return false
      if (this.#isShared) await this.#takeOver()
      const file = this.#values instanceof Map ? await this.#rewrite() : this.#values
      if (!this.#isRenameSynced) await syncFolder(this.#path)
      this.#isRenameSynced = true
      await file.write(changes)
      this.#check()
      if (this.#hasOlderLock) await releaseOlderLock(this.#path, true).catch(() => {})
      this.#hasOlderLock = false
      return true
    })
  }

  /** Identifies the file at the path. The number of an inode is reused unless the file is open. */
  #findFile(): string | undefined {
    const found = statSync(this.#path, { bigint: true, throwIfNoEntry: false })
    return found && (this.#values instanceof Map ? `${found.ino} ${found.size} ${found.mtimeNs}` : `${found.ino}`)
  }

  #check(): void {
    this.lost.throwIfAborted()
    if (this.#isClosed) throw new Error(`${this.#path} was closed`)
    const [found, isHeld] = [this.#findFile(), this.#claim.isHeld]
    if (isHeld && found === this.#fileId && (this.#values instanceof Map || !this.#values.isChangedByOthers)) return
    this.#lost.abort(found && (!isHeld || this.#isShared) ? stateTaken(this.#path) : stateDeleted(this.#path))
    this.lost.throwIfAborted()
  }

  #checkForReading(): void {
    if (this.#isJustChecked) return
    this.#check()
    this.#isJustChecked = true
    queueMicrotask(() => {
      this.#isJustChecked = false
    })
  }

  async #takeOver(): Promise<void> {
    try {
      await this.#rewrite()
    } catch (error) {
      this.#check()
      // A file that is a mount point cannot be replaced, and on Windows none that is open. Then the checks alone have to do.
      // The same holds without room for a copy, or nothing could ever be deleted. Older packages do not make those checks.
      const tolerated = this.#hasOlderLock ? ["EBUSY", "EPERM"] : ["EBUSY", "EPERM", "ENOSPC", "EDQUOT"]
      if (!tolerated.includes((error as NodeJS.ErrnoException).code ?? "")) throw error
    }
    this.#isShared = false
  }

  /** Copies all values into a new file, which takes the place of the old one. */
  async #rewrite(): Promise<IndexedFile> {
    const [old, path] = [this.#values, this.#claim.draft]
    const copy = new IndexedFile(this.#path, await open(path, "w+", 0o600))
    try {
      let [batch, bytes] = [new Map<string, Uint8Array | undefined>(), 0]
      for (const key of old.keys()) {
        const value = old.get(key)
        batch.set(key, value)
        bytes += value?.length ?? 0
        if (bytes < COPY_BYTES) continue
        await copy.write(batch)
        batch = new Map()
        bytes = 0
      }
      await copy.write(batch)
      this.#check()
      // Synchronous, so that no read finds the new file before this store knows it.
      renameSync(path, this.#path)
    } catch (error) {
      await copy.file.close()
      await rm(path, { force: true })
      throw error
    }
    this.#values = copy
    this.#fileId = this.#findFile()
    this.#isRenameSynced = false
    if (old instanceof Map) return copy
    try {
      // An older version that still runs stops at its next read, and cannot put a copy of its own in place. Under another name, the file is a backup.
      if (this.#isShared && (await old.file.stat()).nlink === 0) await syncFolder(this.#path).then(() => old.file.truncate())
    } finally {
      await old.file.close()
    }
    return copy
  }

  close(): Promise<void> {
    return this.#turn.run(async () => {
      if (this.#isClosed) return
      // This needs room on the disk, and the state is whole without it.
      await this.#tidy().catch(() => {})
      await this.#release()
    })
  }

  async #tidy(): Promise<void> {
    if (this.#values instanceof Map || this.#isShared) return
    this.#check()
    if (this.#values.isSparse) await this.#rewrite().catch(() => this.#check())
    await this.#values.markClosed()
  }

  async #release(): Promise<void> {
    unclosed.delete(this)
    this.#isClosed = true
    try {
      const isCurrent = this.#values instanceof IndexedFile && formatOf(this.#values.file) === FORMAT
      if (this.#values instanceof IndexedFile) await this.#values.file.close()
      if (this.#hasOlderLock && this.#claim.isHeld) await releaseOlderLock(this.#path, isCurrent)
    } finally {
      await this.#claim.release()
    }
  }
}

/** A rename or a new file is durable when its folder is. Windows cannot do that, and need not. */
async function syncFolder(path: string): Promise<void> {
  if (process.platform === "win32") return
  const folder = await open(dirname(path))
  await folder.sync().finally(() => folder.close())
}
