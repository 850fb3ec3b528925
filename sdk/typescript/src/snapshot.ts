// Values that are loaded asynchronously and read synchronously.

/**
 * A value that changes. Pass both functions to React's `useSyncExternalStore`, or call them yourself. The value is loaded and kept current
 * while there is a subscriber, and is empty before.
 */
export interface Snapshot<T> {
  /** Calls `listener` after every change. Returns a function that unsubscribes. */
  readonly subscribe: (listener: () => void) => () => void
  /** The same object until the value changes. Items that have not changed keep their identity. Do not modify it. */
  readonly getSnapshot: () => T
  /** Whether the value is still the empty one. The first load replaces that, and calls the listeners, even if it finds nothing. */
  readonly isLoading: boolean
}

/** Calls a program's listener. What it throws is reported as an uncaught error, and does not disturb the client. */
export function notify(listener: () => void): void {
  try {
    listener()
  } catch (error) {
    queueMicrotask(() => {
      throw error
    })
  }
}

export class Loaded<T> implements Snapshot<T> {
  readonly #listeners = new Set<() => void>()
  #value: T
  #isStale = false
  #loading: Promise<void> | undefined

  constructor(
    private readonly empty: T,
    /** Returns its argument if nothing has changed, but never `empty`. */
    private readonly load: (last: T) => Promise<T>,
    private readonly report: (error: unknown) => void,
    /** Called when the first subscriber comes, and when the last one leaves. */
    private readonly onSubscribed: (hasSubscribers: boolean) => void = () => {},
  ) {
    this.#value = empty
  }

  get isLoading(): boolean {
    return this.#value === this.empty
  }

  readonly getSnapshot = (): T => this.#value

  readonly subscribe = (listener: () => void): (() => void) => {
    const own = () => listener()
    if (this.#listeners.add(own).size === 1) {
      this.onSubscribed(true)
      void this.refresh()
    }
    return () => {
      if (!this.#listeners.delete(own) || this.#listeners.size > 0) return
      // A value that is not kept current must not show a deleted message later.
      this.#value = this.empty
      this.onSubscribed(false)
    }
  }

  /** Loads the value again. Changes that arrive during a load cause one more. */
  refresh(): Promise<void> {
    if (this.#listeners.size === 0) return Promise.resolve()
    this.#isStale = true
    this.#loading ??= Promise.resolve().then(() => this.#loadWhileStale())
    return this.#loading
  }

  async #loadWhileStale(): Promise<void> {
    while (this.#isStale && this.#listeners.size > 0) {
      this.#isStale = false
      const last = this.#value
      const value = await this.load(last).catch((error) => {
        this.report(error)
        return last
      })
      // A value that was emptied meanwhile is loaded from the start.
      if (this.#listeners.size === 0 || last !== this.#value || value === last) continue
      this.#value = value
      for (const listener of [...this.#listeners]) notify(listener)
    }
    this.#loading = undefined
  }
}

function isSame(a: unknown, b: unknown): boolean {
  if (a === b) return true
  if (typeof a !== "object" || typeof b !== "object" || !a || !b) return false
  if (a instanceof Uint8Array && b instanceof Uint8Array) return a.length === b.length && a.every((byte, i) => byte === b[i])
  const entries = Object.entries(a)
  return entries.length === Object.keys(b).length && entries.every(([key, value]) => isSame(value, Reflect.get(b, key)))
}

const hasItems = <T>(list: readonly T[], items: readonly T[]) => list.length === items.length && list.every((item, i) => item === items[i])

/** `items`, with the objects of `last` wherever they are equal; or `last` itself. */
export function reuse<T>(last: T[], items: T[], keyOf: (item: T) => string): T[] {
  // Most items of a long timeline are the same objects in the same places.
  const known = new Map(last.filter((item, i) => item !== items[i]).map((item) => [keyOf(item), item]))
  const kept = items.map((item, i) => {
    if (item === last[i]) return item
    const former = known.get(keyOf(item))
    return former && isSame(former, item) ? former : item
  })
  return hasItems(last, kept) ? last : kept
}

/** Returns the same array as the last time, unless the items differ or the program has modified that array. */
export function stable<T>(): (items: readonly T[]) => T[] {
  let last: T[] = []
  return (items) => {
    if (!hasItems(last, items)) last = [...items]
    return last
  }
}
