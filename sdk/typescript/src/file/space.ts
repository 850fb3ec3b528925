// Which parts of a state file are in use.

export const UNIT_BYTES = 64

export interface Extent {
  /** A multiple of {@link UNIT_BYTES}. */
  readonly at: number
  readonly length: number
}

const units = (bytes: number) => Math.ceil(bytes / UNIT_BYTES)
export const padded = (bytes: number): number => units(bytes) * UNIT_BYTES

export class Space {
  /** One byte for each unit. */
  #isUsed = new Uint8Array()
  /** By size, the unit before which nothing of that size is free. */
  readonly #searched = new Map<number, number>()
  usedBytes = 0

  /** Where the last used extent ends. */
  get end(): number {
    return (this.#buffer.lastIndexOf(1) + 1) * UNIT_BYTES
  }

  /** Its searches are much faster than an array's. */
  get #buffer(): Buffer {
    return Buffer.from(this.#isUsed.buffer)
  }

  /** Takes the first free extent that is long enough. */
  allocate(length: number): Extent {
    const count = units(length)
    const buffer = this.#buffer
    let first = buffer.indexOf(0, this.#searched.get(count))
    for (let used = 0; first >= 0; first = buffer.indexOf(0, used)) {
      used = buffer.lastIndexOf(1, first + count - 1)
      if (used < first) break
    }
    const extent = { at: (first < 0 ? buffer.length : first) * UNIT_BYTES, length }
    this.#searched.set(count, units(extent.at))
    this.use(extent)
    return extent
  }

  use({ at, length }: Extent): void {
    const end = units(at + length)
    if (end > this.#isUsed.length) {
      const grown = new Uint8Array(2 * end)
      grown.set(this.#isUsed)
      this.#isUsed = grown
    }
    this.#isUsed.fill(1, units(at), end)
    this.usedBytes += padded(length)
  }

  free({ at, length }: Extent): void {
    this.#isUsed.fill(0, units(at), units(at + length))
    this.usedBytes -= padded(length)
    this.#searched.clear()
  }

  /** The free extents before {@link end}. */
  *gaps(): Generator<Extent> {
    for (let from = this.#buffer.indexOf(0); from >= 0;) {
      const to = this.#buffer.indexOf(1, from)
      if (to < 0) return
      yield { at: from * UNIT_BYTES, length: (to - from) * UNIT_BYTES }
      from = this.#buffer.indexOf(0, to)
    }
  }
}
