// The snapshots of the conversation list and of timelines.
import type { TimelineOptions, TimelineSnapshot } from "../group.js"
import { Loaded, reuse } from "../snapshot.js"
import type { Conversation, TimelineItem, TimelinePage } from "./types.js"

const PAGE = 50
type Report = (error: unknown) => void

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
      return reuse(last, all, ({ groupId }) => groupId)
    }
    this.snapshot = new Loaded(empty, load, report)
  }

  note(group: string | undefined): void {
    if (group === undefined) this.#changed = undefined
    else this.#changed?.add(group)
    void this.snapshot.refresh()
  }
}

export class WatchedTimeline extends Loaded<TimelinePage> implements TimelineSnapshot {
  readonly loadOlder: () => Promise<void>

  constructor(read: (options: TimelineOptions) => Promise<TimelinePage>, report: Report) {
    const empty: TimelinePage = { items: [], hasOlder: false }
    let wanted = PAGE
    const load = async (last: TimelinePage) => {
      if (last === empty) wanted = PAGE
      let [loaded, hasOlder]: [TimelineItem[], boolean] = [[], true]
      while (hasOlder && loaded.length < wanted) {
        const page = await read({ before: loaded[0]?.id, limit: wanted - loaded.length })
        loaded = [...page.items, ...loaded]
        hasOlder = page.hasOlder
      }
      const items = reuse(last.items, loaded, ({ id }) => id)
      return items === last.items && hasOlder === last.hasOlder ? last : { items, hasOlder }
    }
    super(empty, load, report)
    this.loadOlder = () => {
      wanted = this.getSnapshot().items.length + PAGE
      return this.refresh()
    }
  }
}
