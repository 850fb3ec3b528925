// The part of a timeline that a snapshot shows, and how it is brought up to date after a change.
import { ConcordatError } from "../error.js"
import type { TimelineQuery } from "./queries.js"
import type { Anchor, ItemDiff, TimelineDiff, TimelineItem, TimelinePage } from "./types.js"

export interface Source {
  page(query: TimelineQuery): Promise<TimelinePage>
  diff(query: TimelineQuery, since: string): Promise<TimelineDiff>
}
export type Report = (error: unknown) => void
export type End = "older" | "newer"

/** A range that has jumped grows with new messages up to this size, and one that was extended by this many items. */
const MAX_GROWTH = 1000
const MAX_PAGE = 1000
/** Each quote takes a request, so loading the range again is cheaper than more of them. */
const MAX_QUOTES = 20
/** A diff is used while it names at most this many more ids than the range has items. */
const DIFF_SLACK = 20

const hasReason = (error: unknown, reason: string) => error instanceof ConcordatError && error.reason === reason
const isUnknown = (error: unknown) => hasReason(error, "UNKNOWN_MESSAGE")

/** Puts each changed item behind its predecessor. One whose predecessor is not in the range lies outside it. */
function applyChanges(unchanged: TimelineItem[], changes: ItemDiff[]): TimelineItem[] {
  const following = new Map(changes.map(({ previous, item }) => [previous, item]))
  const items: TimelineItem[] = []
  for (const first of unchanged) {
    for (let item: TimelineItem | undefined = first; item; item = following.get(item.id)) items.push(item)
  }
  return items
}

/** A range of the newest items keeps its size. One that has jumped or was extended keeps its first item, so that new messages do not move it. */
export class Range {
  readonly #pageSize: number
  /** The least size of a range of the newest items. */
  #size: number
  /** The ends to which the next `reload` adds a page. */
  readonly #extensions = new Set<End>()
  /** The range has all changes up to this version. Empty if that is unknown. */
  #version = ""
  /** The items next to which pages were read since that version. If one has moved meanwhile, its page is from the wrong place. */
  readonly #anchors: string[] = []

  constructor(
    private readonly query: TimelineQuery,
    private readonly source: Source,
    private readonly report: Report,
  ) {
    this.#size = this.#pageSize = Math.min(Math.max(query.limit, 1), MAX_PAGE)
  }

  /** Loads the first page. A jump to a message that is not there is reported, and shows the newest page. */
  async open(): Promise<TimelinePage> {
    this.#size = this.#pageSize
    this.#extensions.clear()
    this.#version = ""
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
    const { version, changes } = await this.#diff(last)
    const anchors = this.#anchors.splice(0)
    const patched = changes && (await this.#patch(last, changes, anchors))
    const page = await (this.query.anchor.type === "newest"
      ? this.#atEnd(last, patched, more("older"))
      : this.#inPlace(last, patched, more("older"), more("newer")))
    for (const end of extensions) this.#extensions.delete(end)
    this.#version = version
    return page
  }

  #diff(last: TimelinePage): Promise<TimelineDiff> {
    const since = this.#version
    // It stays unknown if this reload fails.
    this.#version = ""
    const asked = this.source.diff({ ...this.query, limit: last.items.length + DIFF_SLACK }, since)
    // The tab that holds the state may run a version without diffs.
    return asked.catch((error) => (hasReason(error, "MALFORMED") ? { version: "", changes: undefined } : Promise.reject(error)))
  }

  /** Returns `undefined` if the range has to be loaded again. */
  async #patch(last: TimelinePage, changes: ItemDiff[], anchors: string[]): Promise<TimelinePage | undefined> {
    const changed = new Set<string | undefined>(changes.map(({ id }) => id))
    const first = last.items[0]
    if (!first || [first.id, ...anchors].some((id) => changed.has(id))) return undefined
    const unchanged = last.items.filter(({ id }) => !changed.has(id))
    const replies = unchanged.filter(({ replyTo }) => changed.has(replyTo))
    if (replies.length > MAX_QUOTES) return undefined
    for (const reply of replies) {
      const current = (await this.#only(reply.id))?.items[0]
      if (!current) return undefined
      unchanged[unchanged.indexOf(reply)] = current
    }
    const items = applyChanges(unchanged, changes)
    const [start, end] = await Promise.all([this.#only(first.id), last.hasNewer ? this.#only((items.at(-1) ?? first).id) : last])
    return start && end && { ...start, items, hasNewer: end.hasNewer }
  }

  async #atEnd(last: TimelinePage, patched: TimelinePage | undefined, older: number): Promise<TimelinePage> {
    const isExtended = this.#size > this.#pageSize
    const most = isExtended ? this.#size + MAX_GROWTH : this.#size
    let page = patched ?? (isExtended ? await this.#fromFirst(last, most) : undefined)
    if (!page || page.hasNewer) return this.#newest(page ? most : this.#size)
    if (page.items.length > most) page = { ...page, items: page.items.slice(-most), hasOlder: true, isTrimmed: false }
    return this.#growOlder(page, Math.max(this.#size, page.items.length + older))
  }

  async #newest(size: number): Promise<TimelinePage> {
    return this.#growOlder(await this.#read({ type: "newest" }, size), size)
  }

  async #inPlace(last: TimelinePage, patched: TimelinePage | undefined, older: number, newer: number): Promise<TimelinePage> {
    const { anchor } = this.query
    const size = Math.max(last.items.length + newer, last.hasNewer ? 0 : MAX_GROWTH)
    let page = await (patched ? this.#growNewer(patched, size) : this.#fromFirst(last, size))
    if (page && page.items.length > size) page = { ...page, items: page.items.slice(0, size), hasNewer: true }
    // A range that had the start of the timeline also shows what is placed in front of it.
    if (page) return this.#growOlder(page, page.items.length + (last.hasOlder ? older : this.#pageSize))
    if (last.items.length > 0 || !("id" in anchor)) return this.#newest(this.#pageSize)
    // Nothing was before or after the anchor, so an extension begins with the anchor itself.
    return this.#read(older + newer > 0 ? { type: "around", id: anchor.id } : anchor, this.#pageSize)
  }

  /** Loads the range again from its first item. That can expire or be discarded, and then the next one takes its place. */
  async #fromFirst(last: TimelinePage, size: number): Promise<TimelinePage | undefined> {
    for (const { id } of last.items) {
      const first = await this.#only(id)
      if (first) return this.#growNewer(first, size)
    }
    return undefined
  }

  /** The page that has only this item, if it is still there. */
  async #only(id: string): Promise<TimelinePage | undefined> {
    const page = await this.#read({ type: "around", id }, 1).catch((error) => (isUnknown(error) ? undefined : Promise.reject(error)))
    return page?.items[0]?.id === id ? page : undefined
  }

  async #growOlder(page: TimelinePage, size: number): Promise<TimelinePage> {
    const first = page.items[0]
    if (!first || !page.hasOlder || page.items.length >= size) return page
    this.#anchors.push(first.id)
    const { items, hasOlder, isTrimmed } = await this.#read({ type: "before", id: first.id }, size - page.items.length)
    const grown = { ...page, items: [...items, ...page.items], hasOlder, isTrimmed }
    return items.length > 0 ? this.#growOlder(grown, size) : grown
  }

  async #growNewer(page: TimelinePage, size: number): Promise<TimelinePage> {
    const last = page.items.at(-1)
    if (!last || !page.hasNewer || page.items.length >= size) return page
    this.#anchors.push(last.id)
    const { items, hasNewer } = await this.#read({ type: "after", id: last.id }, size - page.items.length)
    const grown = { ...page, items: [...page.items, ...items], hasNewer }
    return items.length > 0 ? this.#growNewer(grown, size) : grown
  }

  #read(anchor: Anchor, limit: number): Promise<TimelinePage> {
    return this.source.page({ ...this.query, anchor, limit })
  }
}
