// The pages that opening a client and listing its conversations have needed last time. The host reads them all at once,
// which is several times cheaper than one by one. The list is only a hint.
import { type Change, OPENING, PAGE_BYTES } from "./layout.js"
import type { Input } from "./types.js"

const MAX_PAGES = 2048
/** The list is stored again when so many pages are missing from it, or in it for nothing. */
const TOLERANCE = 32

export interface Prefetched {
  readonly numbers: number[]
  readonly pages: Uint8Array
}

export function decodeOpening(size: number, bytes: Uint8Array = new Uint8Array()): number[] {
  const view = new DataView(bytes.buffer, bytes.byteOffset)
  const numbers = Array.from({ length: Math.min(bytes.length >> 2, MAX_PAGES) }, (_, index) => view.getUint32(4 * index))
  return numbers.filter((number) => number * PAGE_BYTES < size)
}

export class Opening {
  /** `undefined` once the conversations were listed. */
  #used: Set<number> | undefined = new Set()

  constructor(private readonly known: number[]) {}

  /** Where a step with these inputs notes the pages that it reads, if it is a part of opening. */
  recorder(inputs: Input[]): Set<number> | undefined {
    return this.#used && inputs.some((input) => ["open", "groups", "conversations"].includes(nameOf(input))) ? this.#used : undefined
  }

  afterStep(inputs: Input[]): Change[] {
    if (!this.#used || !inputs.some((input) => nameOf(input) === "conversations")) return []
    const used = [...this.#used].slice(0, MAX_PAGES).sort((a, b) => a - b)
    this.#used = undefined
    if (2 * new Set([...used, ...this.known]).size - used.length - this.known.length < TOLERANCE) return []
    const view = new DataView(new ArrayBuffer(4 * used.length))
    for (const [index, number] of used.entries()) view.setUint32(4 * index, number)
    return [[OPENING, new Uint8Array(view.buffer)]]
  }
}

const nameOf = (input: Input): string => (input.type === "request" ? input.request.type : input.type)
