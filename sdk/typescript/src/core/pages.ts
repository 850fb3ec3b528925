// The database file as the core sees it: a cache of its pages, and the changes that the store needs after each step.
//
// Invariant: the store's pages with its log applied are the database after the last step. A message changes a few bytes in many pages, so a
// step stores one record of patches. A checkpoint stores the pages and deletes the log, and with it all older versions of the data.
import { type Change, ERASED, encodeHead, encodePatches, logKey, PAGE_BYTES, pageKey } from "./layout.js"
import { findPatches } from "./patches.js"

/** The most pages of one read. */
export const READ_PAGES = 32
/** Unchanged pages that stay in memory, in each of two generations. */
const CACHED_PAGES = 2048
/** A checkpoint is made when one of these is reached. They bound the memory, and the time to open after a crash. */
export const DIRTY_PAGES = 12_288
const LOG_BYTES = 48 << 20
const LOG_RECORDS = 1024

export class Pages {
  /** Collects the numbers of the pages that are read. */
  recorder: Set<number> | undefined
  #size: number
  #sizeBefore: number
  /** How many pages the store has. */
  #stored: number
  #recent = new Map<number, Uint8Array>()
  #older = new Map<number, Uint8Array>()
  /** Written since the last checkpoint, and those of them that differ from the store's. */
  readonly #dirty = new Map<number, Uint8Array>()
  readonly #changed = new Set<number>()
  /** The pages that this step has written, as they were before it. */
  readonly #before = new Map<number, Uint8Array>()
  #log = { records: 0, bytes: 0 }
  #lastRead = { end: -1, run: 0 }

  /** `keepsAll`: no page can be read later, so none is evicted. */
  constructor(
    size: number,
    private readonly keepsAll = false,
  ) {
    this.#size = this.#sizeBefore = size
    this.#stored = Math.ceil(size / PAGE_BYTES)
  }

  get hasLog(): boolean {
    return this.#log.records > 0
  }

  get changedPages(): number {
    return this.#changed.size
  }

  size(): number {
    return this.#size
  }

  has(offset: number, length: number): boolean {
    const end = Math.min(Math.ceil((offset + length) / PAGE_BYTES), this.#stored)
    for (let number = Math.floor(offset / PAGE_BYTES); number < end; number++) if (!this.#find(number)) return false
    return true
  }

  /** The pages to read for a range. A long value lies in consecutive pages, so consecutive reads grow. */
  toRead(offset: number, length: number): [first: number, count: number] {
    const first = Math.floor(offset / PAGE_BYTES)
    const run = first === this.#lastRead.end ? this.#lastRead.run : 0
    const end = Math.min(Math.max(Math.ceil((offset + length) / PAGE_BYTES), first + Math.min(run >> 1, READ_PAGES)), this.#stored)
    this.#lastRead = { end, run: run + end - first }
    return [first, end - first]
  }

  /** Takes consecutive pages from the store. */
  add(first: number, bytes: Uint8Array): void {
    for (let at = 0, number = first; at < bytes.length; at += PAGE_BYTES, number++) {
      if (!this.#dirty.has(number)) this.#cache(number, bytes.slice(at, at + PAGE_BYTES))
    }
  }

  read(offset: number, into: Uint8Array): number {
    const length = Math.max(0, Math.min(into.length, this.#size - offset))
    eachPage(offset, length, (number, begin, end, done) => {
      this.recorder?.add(number)
      into.set(this.#page(number).subarray(begin, end), done)
    })
    return length
  }

  write(offset: number, data: Uint8Array): void {
    for (let hole = Math.ceil(this.#size / PAGE_BYTES); hole < Math.floor(offset / PAGE_BYTES); hole++) this.#change(hole)
    eachPage(offset, data.length, (number, begin, end, done) => this.#change(number).set(data.subarray(done, done + end - begin), begin))
    this.#size = Math.max(this.#size, offset + data.length)
  }

  /** SQLite truncates only in a rollback, what the same transaction has added. */
  truncate(size: number): void {
    for (let number = Math.floor(size / PAGE_BYTES); number * PAGE_BYTES < this.#size; number++) {
      if (this.#dirty.has(number)) this.#change(number).fill(0, Math.max(0, size - number * PAGE_BYTES))
    }
    this.#size = Math.min(this.#size, size)
  }

  /** Ends a step. `isNew` is false if the changes only move what the store has already. */
  takeChanges(wantsCheckpoint: boolean): { changes: Change[]; isNew: boolean } {
    const patches = findPatches([...this.#before].map(([page, before]) => ({ page, before, after: this.#page(page) })))
    for (const { page } of patches) this.#changed.add(page)
    this.#before.clear()
    const isNew = patches.length > 0 || this.#size !== this.#sizeBefore
    this.#sizeBefore = this.#size
    const isFull = this.#dirty.size >= DIRTY_PAGES || this.#log.bytes >= Math.min(LOG_BYTES, 2 * this.#size) || this.#log.records >= LOG_RECORDS
    if (isFull || (wantsCheckpoint && (isNew || this.hasLog))) return { changes: this.#checkpoint(), isNew }
    if (!isNew) return { changes: [], isNew }
    const record = encodePatches(patches)
    // As for a long message, the pages are hardly larger than their patches.
    if (record.length > 0.75 * this.#changed.size * PAGE_BYTES) return { changes: this.#checkpoint(), isNew }
    this.#log = { records: this.#log.records + 1, bytes: this.#log.bytes + record.length }
    return { changes: [[logKey(this.#log.records - 1), record], this.#head()], isNew }
  }

  #head(): Change {
    return encodeHead({ size: this.#size, pages: this.#stored, records: this.#log.records })
  }

  #checkpoint(): Change[] {
    const changes: Change[] = [[ERASED, undefined]]
    for (let record = 0; record < this.#log.records; record++) changes.push([logKey(record), undefined])
    this.#log = { records: 0, bytes: 0 }
    const firstNew = this.#stored
    this.#stored = Math.ceil(this.#size / PAGE_BYTES)
    // A backlog changes the same pages of the indexes again, so they stay until the next checkpoint, however many they are.
    if (this.#recent.size + this.#older.size > 2 * CACHED_PAGES && !this.keepsAll) [this.#older, this.#recent] = [new Map(), new Map()]
    for (const [number, page] of [...this.#dirty].filter(([number]) => number < this.#stored).sort(([a], [b]) => a - b)) {
      if (number >= firstNew || this.#changed.has(number)) changes.push([pageKey(number), page])
      this.#recent.set(number, page)
    }
    this.#dirty.clear()
    this.#changed.clear()
    return [...changes, this.#head()]
  }

  /** A page is copied before a step changes it, so one that the store has been given never changes. */
  #change(number: number): Uint8Array {
    if (!this.#before.has(number)) {
      const before = this.#page(number)
      this.#before.set(number, before)
      this.#dirty.set(number, before.slice())
      this.#recent.delete(number)
      this.#older.delete(number)
    }
    return this.#page(number)
  }

  #page(number: number): Uint8Array {
    const page = this.#find(number)
    if (!page && number < this.#stored) throw new Error(`page ${number} was not loaded`)
    return page ?? new Uint8Array(PAGE_BYTES)
  }

  #find(number: number): Uint8Array | undefined {
    return this.#dirty.get(number) ?? this.#recent.get(number) ?? this.#older.get(number)
  }

  #cache(number: number, page: Uint8Array): void {
    if (this.#recent.size >= CACHED_PAGES && !this.keepsAll) [this.#older, this.#recent] = [this.#recent, new Map()]
    this.#recent.set(number, page)
  }
}

function eachPage(offset: number, length: number, visit: (number: number, begin: number, end: number, done: number) => void): void {
  for (let done = 0; done < length;) {
    const begin = (offset + done) % PAGE_BYTES
    const end = Math.min(PAGE_BYTES, begin + length - done)
    visit(Math.floor((offset + done) / PAGE_BYTES), begin, end, done)
    done += end - begin
  }
}
