// Finds the patches that lead from some pages to their new versions. When SQLite splits a page, it moves all rows of its neighbours too, so
// most bytes that differ are found elsewhere in the old pages.
import { PAGE_BYTES, type Patch } from "./layout.js"

/** Equal words between two changes that are cheaper to repeat than a new patch. */
const GAP_WORDS = 2
/** Moved bytes are looked for only in pages with a change of this length. */
const LONG_CHANGE_BYTES = 256
/** The old pages are indexed in pieces of this size. */
const PIECE_BYTES = 16
/** A shorter copy is not worth its header. */
const COPY_BYTES = 28

export interface Versions {
  readonly page: number
  readonly before: Uint8Array
  readonly after: Uint8Array
}

type Range = [begin: number, end: number]

export function findPatches(pages: Versions[]): Patch[] {
  const changes = pages.map((versions) => ({ page: versions.page, before: versions.before, after: versions.after, ranges: differences(versions) }))
  const isRewritten = ({ ranges }: { ranges: Range[] }) => ranges.some(([begin, end]) => end - begin >= LONG_CHANGE_BYTES)
  const [sources, patches] = [new Sources(changes.filter(isRewritten)), [] as Patch[]]
  for (const change of changes) {
    const { page, after, ranges } = change
    const [view, hasMoves] = [new DataView(after.buffer), isRewritten(change)]
    let done = 0
    for (const [begin, end] of ranges) {
      done = Math.max(done, begin)
      for (let at = done; hasMoves && at < Math.min(end, PAGE_BYTES - PIECE_BYTES); at = Math.max(at + 1, done)) {
        const copy = sources.find(change, view, at, done)
        if (!copy) continue
        if (copy.offset > done) patches.push({ page, offset: done, bytes: after.subarray(done, copy.offset) })
        patches.push(copy)
        done = copy.offset + copy.length
      }
      if (done < end) patches.push({ page, offset: done, bytes: after.subarray(done, end) })
    }
  }
  return patches
}

function differences({ before, after }: Versions): Range[] {
  const [old, now, ranges] = [new Int32Array(before.buffer), new Int32Array(after.buffer), [] as Range[]]
  for (let word = 0; word < now.length; word++) {
    if (old[word] === now[word]) continue
    const first = word
    for (let next = word + 1; next < now.length && next <= word + 1 + GAP_WORDS; next++) if (old[next] !== now[next]) word = next
    ranges.push([4 * first, 4 * word + 4])
  }
  return ranges
}

/** A hash table of the pieces of old pages. A collision only costs a copy. */
class Sources {
  /** Offsets into all pages together, or -1. */
  readonly #places: Int32Array
  readonly #hashes: Int32Array
  readonly #shift: number

  constructor(private readonly pages: Versions[]) {
    this.#shift = Math.clz32(1 + (2 * pages.length * PAGE_BYTES) / PIECE_BYTES)
    this.#places = new Int32Array(2 ** (32 - this.#shift)).fill(-1)
    this.#hashes = new Int32Array(this.#places.length)
    for (const [index, { before }] of pages.entries()) {
      const view = new DataView(before.buffer)
      for (let at = PAGE_BYTES - PIECE_BYTES; at >= 0; at -= PIECE_BYTES) {
        const hash = hashAt(view, at)
        this.#places[hash >>> this.#shift] = index * PAGE_BYTES + at
        this.#hashes[hash >>> this.#shift] = hash
      }
    }
  }

  /** A copy that covers the byte `at`, and begins at `earliest` or later. */
  find({ page, after }: Versions, view: DataView, at: number, earliest: number): Extract<Patch, { from: object }> | undefined {
    const hash = hashAt(view, at)
    const place = this.#hashes[hash >>> this.#shift] === hash ? (this.#places[hash >>> this.#shift] ?? -1) : -1
    if (place < 0) return undefined
    const source = this.pages[Math.floor(place / PAGE_BYTES)] as Versions
    const shift = (place % PAGE_BYTES) - at
    let begin = at
    let end = at
    while (end < PAGE_BYTES && end + shift < PAGE_BYTES && after[end] === source.before[end + shift]) end++
    while (begin > earliest && begin + shift > 0 && after[begin - 1] === source.before[begin - 1 + shift]) begin--
    return end - begin < COPY_BYTES ? undefined : { page, offset: begin, length: end - begin, from: { page: source.page, offset: begin + shift } }
  }
}

function hashAt(view: DataView, at: number): number {
  const mixed = Math.imul(view.getInt32(at, true), 0x85ebca6b) ^ view.getInt32(at + 6, true) ^ Math.imul(view.getInt32(at + 12, true), 0x27d4eb2f)
  return Math.imul(mixed, 0x9e3779b1)
}
