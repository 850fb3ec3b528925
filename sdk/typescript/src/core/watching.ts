// The snapshots of the conversation list and of timelines.
import type { TimelineSnapshot } from "../group.js"
import { Loaded, reuse } from "../snapshot.js"
import type { TimelineQuery } from "./queries.js"
import { type End, Range, type Report, type Source } from "./range.js"
import type { Conversation, TimelinePage } from "./types.js"

/** Every jump creates a snapshot. One that is dropped from the cache still works. */
const MAX_IDLE_SNAPSHOTS = 100
const FLAGS = ["hasOlder", "hasNewer", "isTrimmed"] as const

/** Loads only the conversations that have changed, so that one message costs the same among 1000 groups. */
export class WatchedConversations {
  readonly snapshot: Loaded<Conversation[]>
  /** `undefined` stands for all groups. */
  #changed: Set<string> | undefined

  constructor(list: (groups: string[] | undefined) => Promise<Conversation[]>, report: Report) {
    const empty: Conversation[] = []
    const load = async (last: Conversation[]) => {
      const changed = last === empty ? undefined : this.#changed
      this.#changed = new Set()
      const loaded = await list(changed && [...changed]).catch((error) => {
        this.#changed = undefined
        throw error
      })
      const replaced = new Set([...(changed ?? []), ...loaded.flatMap(({ groupIds }) => groupIds)])
      const others = changed ? last.filter(({ groupIds }) => !groupIds.some((id) => replaced.has(id))) : []
      const all = [...loaded, ...others].sort((a, b) => b.time - a.time || (a.groupId < b.groupId ? -1 : 1))
      return last === empty ? all : reuse(last, all, ({ groupId }) => groupId)
    }
    this.snapshot = new Loaded(empty, load, report)
  }

  note(group: string | undefined): void {
    if (group === undefined) this.#changed = undefined
    else this.#changed?.add(group)
    void this.snapshot.refresh()
  }
}

/** The snapshots of one group's timeline. */
export class WatchedTimelines {
  /** By their queries, with the most recently requested one last. */
  readonly #known = new Map<string, WatchedTimeline>()
  readonly #subscribed = new Set<WatchedTimeline>()

  constructor(
    private readonly source: Source,
    private readonly report: Report,
  ) {}

  get(query: TimelineQuery): TimelineSnapshot {
    const key = JSON.stringify(query)
    const onSubscribed = (hasSubscribers: boolean) => this.#subscribed[hasSubscribers ? "add" : "delete"](timeline)
    const timeline: WatchedTimeline =
      this.#known.get(key) ?? new WatchedTimeline(new Range(query, this.source, this.report), this.report, onSubscribed)
    this.#known.delete(key)
    this.#known.set(key, timeline)
    if (this.#known.size > this.#subscribed.size + MAX_IDLE_SNAPSHOTS) {
      const idle = [...this.#known].filter(([, known]) => !this.#subscribed.has(known))
      for (const [key] of idle.slice(0, -MAX_IDLE_SNAPSHOTS)) this.#known.delete(key)
    }
    return timeline
  }

  refresh(): void {
    for (const timeline of this.#subscribed) void timeline.refresh()
  }
}

class WatchedTimeline extends Loaded<TimelinePage> implements TimelineSnapshot {
  readonly loadOlder: () => Promise<void>
  readonly loadNewer: () => Promise<void>

  constructor(range: Range, report: Report, onSubscribed: (hasSubscribers: boolean) => void) {
    const empty: TimelinePage = { items: [], hasOlder: false, hasNewer: false, isTrimmed: false }
    const load = async (last: TimelinePage) => {
      const page = await (last === empty ? range.open() : range.reload(last))
      const items = reuse(last.items, page.items, ({ id }) => id)
      const isSame = items === last.items && FLAGS.every((flag) => page[flag] === last[flag])
      return isSame && last !== empty ? last : { ...page, items }
    }
    super(empty, load, report, onSubscribed)
    const extend = (end: End) => () => {
      range.extend(end, this.getSnapshot())
      return this.refresh()
    }
    this.loadOlder = extend("older")
    this.loadNewer = extend("newer")
  }
}
