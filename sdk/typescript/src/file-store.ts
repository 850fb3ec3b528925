// The store of a client on Node.js: one file. file/indexed.ts has its format.
import { open, realpath, rename, rm, writeFile } from "node:fs/promises"
import { dirname } from "node:path"
import { readAppended } from "./file/appended.js"
import { claim, release } from "./file/claim.js"
import { type Changes, HEADER, IndexedFile } from "./file/indexed.js"
import { Lock } from "./lock.js"
import type { Store } from "./store.js"

/** How much is copied with one sync when the file is written anew. */
const COPY_BYTES = 8 << 20

/** A file that is empty or of format 1 is in memory until the first write. */
type Values = IndexedFile | Map<string, Uint8Array>

export class FileStore implements Store {
  readonly #path: string
  readonly #turn = new Lock()
  #values: Values
  /** An earlier process may have renamed the file, too. */
  #isRenameSynced = false
  #isClosed = false

  private constructor(path: string, values: Values) {
    this.#path = path
    this.#values = values
  }

  /** Opens the file, or makes it. Fails if another client uses it. */
  static async open(name: string): Promise<FileStore> {
    // One file has one lock, however its path is spelt.
    await writeFile(name, "", { flag: "a", mode: 0o600 })
    const path = await realpath(name)
    await claim(path)
    try {
      await rm(`${path}.new`, { force: true })
      return new FileStore(path, await load(path))
    } catch (error) {
      await release(path)
      throw error
    }
  }

  async get(key: string): Promise<Uint8Array | undefined> {
    return this.#values.get(key)
  }

  async list(prefix: string): Promise<[string, Uint8Array][]> {
    const keys = [...this.#values.keys()].filter((key) => key.startsWith(prefix)).sort()
    return keys.map((key) => [key, this.#values.get(key) as Uint8Array])
  }

  write(changes: Changes): Promise<void> {
    return this.#turn.run(async () => {
      if (this.#isClosed) throw new Error(`${this.#path} was closed`)
      const file = this.#values instanceof Map ? await this.#rewrite() : this.#values
      if (!this.#isRenameSynced) await syncFolder(this.#path)
      this.#isRenameSynced = true
      await file.write(changes)
    })
  }

  /** Copies all values into a new file, which takes the place of the old one. */
  async #rewrite(): Promise<IndexedFile> {
    const [old, path] = [this.#values, `${this.#path}.new`]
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
      await rename(path, this.#path)
    } catch (error) {
      await copy.file.close()
      await rm(path, { force: true })
      throw error
    }
    this.#values = copy
    this.#isRenameSynced = false
    if (old instanceof IndexedFile) await old.file.close()
    return copy
  }

  close(): Promise<void> {
    return this.#turn.run(async () => {
      if (this.#isClosed) return
      this.#isClosed = true
      try {
        if (this.#values instanceof Map) return
        // Both need room on the disk, and the state is whole without them.
        if (this.#values.isSparse) await this.#rewrite().catch(() => {})
        await this.#values.markClosed().catch(() => {})
        await this.#values.file.close()
      } finally {
        await release(this.#path)
      }
    })
  }
}

async function load(path: string): Promise<Values> {
  const file = await open(path, "r+")
  let values: Values | undefined
  try {
    const { buffer } = await file.read(Buffer.alloc(HEADER.length), 0, HEADER.length, 0)
    values = buffer.equals(HEADER) ? await IndexedFile.load(path, file) : readAppended(path, await file.readFile())
    return values
  } finally {
    if (!(values instanceof IndexedFile)) await file.close()
  }
}

/** A rename or a new file is durable when its folder is. Windows cannot do that, and need not. */
async function syncFolder(path: string): Promise<void> {
  if (process.platform === "win32") return
  const folder = await open(dirname(path))
  await folder.sync().finally(() => folder.close())
}
