// Where a client keeps its state.

/** Values by key. One client at a time uses a store. If a second one opens it, the first stops with `STATE_IN_USE`. */
export interface Store {
  get(key: string): Promise<Uint8Array | undefined>
  /** The values whose keys begin with `prefix`, in the order of their keys. */
  list(prefix: string): Promise<[key: string, value: Uint8Array][]>
  /** Makes all of these changes or none, and returns when they survive a crash. `undefined` deletes. */
  write(changes: ReadonlyMap<string, Uint8Array | undefined>): Promise<void>
  /**
   * Like `write`, but only if `key` has the value `expected`, or none for `undefined`. Returns whether it has written. The comparison and the
   * changes are one transaction. Implement it if two processes can reach the store: without it, the client compares just before each write.
   */
  writeIf?(key: string, expected: Uint8Array | undefined, changes: ReadonlyMap<string, Uint8Array | undefined>): Promise<boolean>
  /** @internal Aborted with the error when the store finds that the state was deleted, replaced or taken over. */
  readonly lost?: AbortSignal
  /** Lets others use it. */
  close(): Promise<void>
}

/** A store for tests, and for clients that live no longer than their process. */
export class MemoryStore implements Store {
  readonly #values = new Map<string, Uint8Array>()

  async get(key: string): Promise<Uint8Array | undefined> {
    return this.#values.get(key)
  }

  async list(prefix: string): Promise<[string, Uint8Array][]> {
    return [...this.#values].filter(([key]) => key.startsWith(prefix)).sort(([a], [b]) => (a < b ? -1 : 1))
  }

  async write(changes: ReadonlyMap<string, Uint8Array | undefined>): Promise<void> {
    for (const [key, value] of changes) {
      if (value) this.#values.set(key, value)
      else this.#values.delete(key)
    }
  }

  async close(): Promise<void> {}
}
