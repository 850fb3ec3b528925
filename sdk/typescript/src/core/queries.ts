// Checks the options of `timeline` and `search`, and converts them for the core.
import { flag, optionalText, text, whole } from "../arguments.js"
import { ConcordatError } from "../error.js"
import type { SearchOptions, TimelineOptions } from "../group.js"
import type { Action, Anchor, Request } from "./types.js"

export type TimelineQuery = Extract<Action, { type: "timeline" }>

const MAX_LIMIT = 2 ** 31

export function timelineQuery(options: TimelineOptions): TimelineQuery {
  const { firstUnread = false, limit = 50, thread, quiet = true, changes = false } = options
  const anchors: Anchor[] = flag(firstUnread, "`firstUnread`") ? [{ type: "firstUnread" }] : []
  for (const type of ["before", "after", "around"] as const) {
    const id = optionalText(options[type], `\`${type}\``)
    if (id !== undefined) anchors.push({ type, id })
  }
  if (anchors.length > 1)
    throw new ConcordatError("MALFORMED", "a page has one place: pass only one of `before`, `after`, `around` and `firstUnread`")
  return {
    type: "timeline",
    anchor: anchors[0] ?? { type: "newest" },
    limit: whole(limit, MAX_LIMIT),
    thread: optionalText(thread, "`thread`"),
    withQuiet: flag(quiet, "`quiet`"),
    withChanges: flag(changes, "`changes`"),
  }
}

export const searchRequest = (group: string | undefined, words: string, { limit = 50, cursor }: SearchOptions): Request => ({
  type: "search",
  group,
  text: text(words, "the text to search for"),
  limit: whole(limit, MAX_LIMIT),
  cursor: optionalText(cursor, "`cursor`"),
})
