// The store of a client in a browser: a database of its own in IndexedDB.
import { isSameValue } from "./bytes.js"
import { ConcordatError, stateDeleted, stateTaken } from "./error.js"
import { idOf, openDatabase, reopenDatabase, TABLE, tryLock } from "./indexeddb-connection.js"
import type { Store } from "./store.js"

type Changes = Parameters<Store["write"]>[0]

/** A {@link Store} in IndexedDB. It opens its connection again if the browser closes it. Its calls fail for good once the database was deleted. */
export class IndexedDbStore implements Store {
  /** @internal Tells this database from others that had or will have its name. */
  readonly id: string
  readonly #name: string
  readonly #release: () => void
  readonly #lost = new AbortController()
  /** Writes that wait for the result of their condition. */
  readonly #undecided = new Set<IDBTransaction>()
  #database: IDBDatabase
  #reading: IDBObjectStore | undefined
  #isClosed = false

  private constructor(database: IDBDatabase, release = () => {}) {
    this.id = idOf(database)
    this.#name = database.name
    this.#database = this.#watch(database)
    this.#release = release
    // Without this Safari deletes the keys after a week without a visit. Not awaited: Firefox asks the user.
    navigator.storage?.persist?.().catch(() => {})
  }

  /** Opens the database, or creates it. Fails if another tab uses it. */
  static async open(name: string): Promise<IndexedDbStore> {
    const release = await tryLock(name)
    if (!release) throw new ConcordatError("STATE_IN_USE", `another tab uses the state ${name}: each client needs one of its own`)
    try {
      return new IndexedDbStore(await openDatabase(name, true), release)
    } catch (error) {
      release()
      throw error
    }
  }

  /** @internal For a caller that only reads, or holds the lock already. With an `id`, it opens only that database. */
  static async openUnlocked(name: string, id?: string): Promise<IndexedDbStore> {
    return new IndexedDbStore(await (id === undefined ? openDatabase(name, false) : reopenDatabase(name, id)))
  }

  /** @internal */
  get lost(): AbortSignal {
    return this.#lost.signal
  }

  get(key: string): Promise<Uint8Array | undefined> {
    return this.#use((database) => result<Uint8Array | undefined>(this.#reader(database).get(key)))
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

  async write(changes: Changes): Promise<void> {
    await this.#write(changes)
  }

  writeIf(key: string, expected: Uint8Array | undefined, changes: Changes): Promise<boolean> {
    return this.#write(changes, { key, expected })
  }

  #write(changes: Changes, condition?: { key: string; expected: Uint8Array | undefined }): Promise<boolean> {
    return this.#use((database) => {
      this.#reading = undefined
      const transaction = database.transaction(TABLE, "readwrite", { durability: "strict" })
      const table = transaction.objectStore(TABLE)
      const found = condition && table.get(condition.key)
      for (const [key, value] of changes) {
        if (value) table.put(value, key)
        else table.delete(key)
      }
      let holds = true
      // The transaction of a tab that is frozen would stay open, and block the other tabs. So it is committed as early as possible, and
      // `close` aborts it until then.
      const decide = () => {
        this.#undecided.delete(transaction)
        holds = isSameValue(found?.result, condition?.expected)
        if (holds) transaction.commit?.()
        else transaction.abort()
      }
      this.#undecided.add(transaction)
      if (found) found.onsuccess = decide
      else decide()
      return new Promise((resolve, reject) => {
        transaction.oncomplete = () => resolve(true)
        transaction.onabort = () => {
          this.#undecided.delete(transaction)
          if (holds) reject(transaction.error ?? new Error(`the state ${this.#name} was closed`))
          else resolve(false)
        }
      })
    })
  }

  async close(): Promise<void> {
    this.#isClosed = true
    for (const transaction of this.#undecided) {
      try {
        transaction.abort()
      } catch {
        // The browser has aborted it already.
      }
    }
    this.#database.close()
    this.#release()
  }

  #watch(database: IDBDatabase): IDBDatabase {
    // A connection that stayed open would block the deletion or the upgrade.
    database.onversionchange = ({ newVersion }) => this.#lose((newVersion === null ? stateDeleted : stateTaken)(`the state ${this.#name}`))
    // The user may have cleared the site's data.
    database.onclose = () => this.#replace(database).catch(() => {})
    return database
  }

  #lose(error: ConcordatError): void {
    void this.close()
    this.#lost.abort(error)
  }

  async #use<T>(work: (database: IDBDatabase) => Promise<T>, mayRepeat = true): Promise<T> {
    const used = this.#database
    try {
      return await work(used)
    } catch (error) {
      this.lost.throwIfAborted()
      // The errors of a connection that was closed or lost.
      const isLost = error instanceof DOMException && ["InvalidStateError", "UnknownError", "AbortError"].includes(error.name)
      if (this.#isClosed || !isLost || !mayRepeat) throw error
      await this.#replace(used)
      return this.#use(work, false)
    }
  }

  async #replace(closed: IDBDatabase): Promise<void> {
    closed.close()
    const database = await reopenDatabase(this.#name, this.id).catch((error) => {
      if (error instanceof ConcordatError && error.reason === "STATE_DAMAGED") this.#lose(error)
      throw error
    })
    if (!this.#isClosed && this.#database === closed) this.#database = this.#watch(database)
    else database.close()
  }
}

const result = <T>(request: IDBRequest<T>): Promise<T> =>
  new Promise((resolve, reject) => {
    request.onsuccess = () => resolve(request.result)
    request.onerror = () => reject(request.error)
  })
