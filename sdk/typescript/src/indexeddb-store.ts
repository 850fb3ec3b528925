// The store of a client in a browser: a database of its own in IndexedDB.
import { ConcordatError } from "./error.js"
import type { Store } from "./store.js"

const VERSION = 1
const TABLE = "state"

export class IndexedDbStore implements Store {
  readonly #database: IDBDatabase
  readonly #release: () => void

  private constructor(database: IDBDatabase, release: () => void) {
    this.#database = database
    this.#release = release
  }

  /** Opens the database, or makes it. Fails if another tab uses it. */
  static async open(name: string): Promise<IndexedDbStore> {
    return IndexedDbStore.openUnlocked(name, await claim(name))
  }

  /** @internal For whoever only looks, or holds the lock already. */
  static async openUnlocked(name: string, release = () => {}): Promise<IndexedDbStore> {
    // Without this Safari deletes the keys after a week without a visit. Not awaited: Firefox asks the user.
    navigator.storage?.persist?.().catch(() => {})
    try {
      const request = indexedDB.open(name, VERSION)
      request.onupgradeneeded = () => request.result.createObjectStore(TABLE)
      return new IndexedDbStore(await result(request), release)
    } catch (error) {
      release()
      throw error
    }
  }

  get(key: string): Promise<Uint8Array | undefined> {
    return result<Uint8Array | undefined>(this.#database.transaction(TABLE).objectStore(TABLE).get(key))
  }

  async list(prefix: string): Promise<[string, Uint8Array][]> {
    const table = this.#database.transaction(TABLE).objectStore(TABLE)
    const range = IDBKeyRange.bound(prefix, `${prefix}\uffff`)
    const [keys, values] = await Promise.all([result(table.getAllKeys(range)), result<Uint8Array[]>(table.getAll(range))])
    return values.map((value, i) => [String(keys[i]), value])
  }

  write(changes: ReadonlyMap<string, Uint8Array | undefined>): Promise<void> {
    const transaction = this.#database.transaction(TABLE, "readwrite", { durability: "strict" })
    const table = transaction.objectStore(TABLE)
    for (const [key, value] of changes) {
      if (value) table.put(value, key)
      else table.delete(key)
    }
    return new Promise((resolve, reject) => {
      transaction.oncomplete = () => resolve()
      transaction.onabort = () => reject(transaction.error)
    })
  }

  async close(): Promise<void> {
    this.#database.close()
    this.#release()
  }
}

const result = <T>(request: IDBRequest<T>): Promise<T> =>
  new Promise((resolve, reject) => {
    request.onsuccess = () => resolve(request.result)
    request.onerror = () => reject(request.error)
  })

/** The Web Lock of whoever writes to a state. */
export const lockOf = (name: string) => `concordat ${name}`

/** Held until it is released or the tab is gone. */
function claim(name: string): Promise<() => void> {
  return new Promise((resolve, reject) => {
    const holding = navigator.locks.request(lockOf(name), { ifAvailable: true }, (lock) => {
      if (!lock) throw new ConcordatError("STATE_IN_USE", `another tab uses the state ${name}: each client needs one of its own`)
      return new Promise<void>((release) => resolve(release))
    })
    holding.catch(reject)
  })
}
