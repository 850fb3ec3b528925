// The store of a client in a browser: a database of its own in IndexedDB.
import { ConcordatError, requireSecureContext } from "./error.js"
import type { Store } from "./store.js"

const VERSION = 1
const TABLE = "state"

/** A {@link Store} in IndexedDB. It opens its connection again if the browser closes it. */
export class IndexedDbStore implements Store {
  readonly #name: string
  readonly #release: () => void
  #database: IDBDatabase
  #reading: IDBObjectStore | undefined
  #hasData = false
  #isClosed = false

  private constructor(name: string, database: IDBDatabase, release: () => void) {
    this.#name = name
    this.#database = database
    this.#release = release
  }

  /** Opens the database, or creates it. Fails if another tab uses it. */
  static async open(name: string): Promise<IndexedDbStore> {
    return IndexedDbStore.openUnlocked(name, await claim(name))
  }

  /** @internal For a caller that only reads, or holds the lock already. */
  static async openUnlocked(name: string, release = () => {}): Promise<IndexedDbStore> {
    // Without this Safari deletes the keys after a week without a visit. Not awaited: Firefox asks the user.
    navigator.storage?.persist?.().catch(() => {})
    try {
      return new IndexedDbStore(name, await connect(name), release)
    } catch (error) {
      release()
      throw error
    }
  }

  async get(key: string): Promise<Uint8Array | undefined> {
    const value = await this.#use((database) => result<Uint8Array | undefined>(this.#reader(database).get(key)))
    this.#hasData ||= value !== undefined
    return value
  }

  /** Reads that are asked for together share a transaction, which costs more than a read. */
  #reader(database: IDBDatabase): IDBObjectStore {
    if (this.#reading?.transaction.db !== database) {
      this.#reading = database.transaction(TABLE).objectStore(TABLE)
      queueMicrotask(() => {
        this.#reading = undefined
      })
    }
    return this.#reading
  }

  list(prefix: string): Promise<[string, Uint8Array][]> {
    return this.#use(async (database) => {
      const table = database.transaction(TABLE).objectStore(TABLE)
      const range = IDBKeyRange.bound(prefix, `${prefix}\uffff`)
      const [keys, values] = await Promise.all([result(table.getAllKeys(range)), result<Uint8Array[]>(table.getAll(range))])
      return values.map((value, i) => [String(keys[i]), value])
    })
  }

  async write(changes: ReadonlyMap<string, Uint8Array | undefined>): Promise<void> {
    await this.#use((database) => {
      this.#reading = undefined
      const transaction = database.transaction(TABLE, "readwrite", { durability: "strict" })
      const table = transaction.objectStore(TABLE)
      for (const [key, value] of changes) {
        if (value) table.put(value, key)
        else table.delete(key)
      }
      // Otherwise the transaction of a tab that is frozen now would stay open, and block the other tabs.
      transaction.commit?.()
      return new Promise((resolve, reject) => {
        transaction.oncomplete = resolve
        transaction.onabort = () => reject(transaction.error)
      })
    })
    this.#hasData ||= changes.get("identity") !== undefined
  }

  async close(): Promise<void> {
    this.#isClosed = true
    this.#database.close()
    this.#release()
  }

  async #use<T>(work: (database: IDBDatabase) => Promise<T>): Promise<T> {
    const used = this.#database
    try {
      return await work(used)
    } catch (error) {
      // The errors of a connection that was closed or lost. A failed transaction has changed nothing.
      const isLost = error instanceof DOMException && ["InvalidStateError", "UnknownError", "AbortError"].includes(error.name)
      if (this.#isClosed || !isLost) throw error
      await this.#replace(used)
      return work(this.#database)
    }
  }

  async #replace(lost: IDBDatabase): Promise<void> {
    lost.close()
    const database = await connect(this.#name)
    try {
      // Changed blocks alone would make a damaged state of an empty one.
      if (this.#hasData && (await result(database.transaction(TABLE).objectStore(TABLE).count("identity"))) === 0) {
        throw new ConcordatError("STATE_DAMAGED", `the browser has deleted the state ${this.#name}: close the client, and sign in as a new device`)
      }
      if (!this.#isClosed && this.#database === lost) this.#database = database
    } finally {
      if (this.#database !== database) database.close()
    }
  }
}

function connect(name: string): Promise<IDBDatabase> {
  const request = indexedDB.open(name, VERSION)
  request.onupgradeneeded = () => request.result.createObjectStore(TABLE)
  return result(request)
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
  requireSecureContext("a state in IndexedDB")
  return new Promise((resolve, reject) => {
    const holding = navigator.locks.request(lockOf(name), { ifAvailable: true }, (lock) => {
      if (!lock) throw new ConcordatError("STATE_IN_USE", `another tab uses the state ${name}: each client needs one of its own`)
      return new Promise<void>((release) => resolve(release))
    })
    holding.catch(reject)
  })
}
