// The part of a timeline that a snapshot shows, and how it is loaded again after a change.
import { ConcordatError } from "../error.js"
import type { TimelineQuery } from "./queries.js"
import type { Anchor, TimelinePage } from "./types.js"

export type Read = (query: TimelineQuery) => Promise<TimelinePage>
export type Report = (error: unknown) => void
export type End = "older" | "newer"

/** A range that has jumped grows with new messages up to this size. Beyond it, `hasNewer` is set. */
const MAX_GROWTH = 1000
const MAX_PAGE = 1000

const isUnknown = (error: unknown) => error instanceof ConcordatError && error.reason === "UNKNOWN_MESSAGE"

/** A range of the newest items keeps its size. One that has jumped keeps its first item, so that new messages do not move it. */
export class Range {
  readonly #pageSize: number
  /** The size of a range of the newest items. */
  #size: number
  /** The ends to which the next `reload` adds a page. */
  readonly #extensions = new Set<End>()

  constructor(
    private readonly query: TimelineQuery,
    private readonly read: Read,
    private readonly report: Report,
  ) {
    this.#size = this.#pageSize = Math.min(Math.max(query.limit, 1), MAX_PAGE)
  }

  /** Loads the first page. A jump to a message that is not there is reported, and shows the newest page. */
  async open(): Promise<TimelinePage> {
    this.#size = this.#pageSize
    this.#extensions.clear()
    return this.#read(this.query.anchor, this.#pageSize).catch((error) => {
      if (!isUnknown(error)) throw error
      this.report(error)
      return this.#read({ type: "newest" }, this.#pageSize)
    })
  }

  /** Makes the next `reload` add a page to `shown`. */
  extend(end: End, shown: TimelinePage): void {
    if (end === "older") this.#size = shown.items.length + this.#pageSize
    this.#extensions.add(end)
  }

  async reload(last: TimelinePage): Promise<TimelinePage> {
    const extensions = new Set(this.#extensions)
    const more = (end: End) => (extensions.has(end) ? this.#pageSize : 0)
    const page = await (this.query.anchor.type === "newest" ? this.#newest(this.#size) : this.#inPlace(last, more("older"), more("newer")))
    for (const end of extensions) this.#extensions.delete(end)
    return page
  }

  async #newest(size: number): Promise<TimelinePage> {
    return this.#growOlder(await this.#read({ type: "newest" }, size), size)
  }

  async #inPlace(last: TimelinePage, older: number, newer: number): Promise<TimelinePage> {
    const { anchor } = this.query
    const size = Math.max(last.items.length + newer, last.hasNewer ? 0 : MAX_GROWTH)
    // An item can expire or be discarded, and then the next one takes its place.
    for (const { id } of last.items) {
      const first = await this.#only(id)
      if (!first) continue
      const page = await this.#growNewer(first, size)
      return this.#growOlder(page, page.items.length + older)
    }
    if (last.items.length > 0 || !("id" in anchor)) return this.#newest(this.#pageSize)
    // Nothing was before or after the anchor, so an extension begins with the anchor itself.
    return this.#read(older + newer > 0 ? { type: "around", id: anchor.id } : anchor, this.#pageSize)
  }

  /** The page that has only this item, if it is still there. */
  async #only(id: string): Promise<TimelinePage | undefined> {
    const page = await this.#read({ type: "around", id }, 1).catch((error) => (isUnknown(error) ? undefined : Promise.reject(error)))
    return page?.items[0]?.id === id ? page : undefined
  }

  async #growOlder(page: TimelinePage, size: number): Promise<TimelinePage> {
    const first = page.items[0]
    if (!first || !page.hasOlder || page.items.length >= size) return page
    const { items, hasOlder, isTrimmed } = await this.#read({ type: "before", id: first.id }, size - page.items.length)
    const grown = { ...page, items: [...items, ...page.items], hasOlder, isTrimmed }
    return items.length > 0 ? this.#growOlder(grown, size) : grown
  }

  async #growNewer(page: TimelinePage, size: number): Promise<TimelinePage> {
    const last = page.items.at(-1)
    if (!last || !page.hasNewer || page.items.length >= size) return page
    const { items, hasNewer } = await this.#read({ type: "after", id: last.id }, size - page.items.length)
    const grown = { ...page, items: [...page.items, ...items], hasNewer }
    return items.length > 0 ? this.#growNewer(grown, size) : grown
  }

  #read(anchor: Anchor, limit: number): Promise<TimelinePage> {
    return this.read({ ...this.query, anchor, limit })
  }
}
