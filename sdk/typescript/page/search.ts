// The dialog that searches one conversation or all, and jumps to a hit.
import type { FoundItem, Group, SearchPage } from "@concordat/client"
import { Dialog } from "./dialog.js"
import { type Child, h, isolated, type View } from "./dom.js"
import type { Messenger } from "./messenger.js"
import { redraw } from "./screen.js"
import { explain } from "./toasts.js"
import { button, count, date } from "./widgets.js"

const PAGE = 20
const EXCERPT = { before: 30, length: 160 }
/** The library emits no event when its index becomes complete. */
const INDEXING_MS = 1000

/** The part of a long text that has the first word of the query, if that is spelled the same. */
function excerpt(text: string, query: string): string {
  const [word = ""] = query.toLowerCase().split(/\s+/)
  const start = text.length > EXCERPT.length ? Math.max(text.toLowerCase().indexOf(word) - EXCERPT.before, 0) : 0
  const end = start + EXCERPT.length
  return `${start > 0 ? "… " : ""}${text.slice(start, end)}${end < text.length ? " …" : ""}`
}

class Search {
  readonly #messenger: Messenger
  readonly #group: Group | undefined
  #query = ""
  #pages = 1
  #result: SearchPage | undefined
  #problem = ""
  #isStale = false
  #isRunning = false
  #indexing: ReturnType<typeof setTimeout> | undefined

  constructor(messenger: Messenger, group: Group | undefined) {
    this.#messenger = messenger
    this.#group = group
    const dialog = new Dialog(group ? ["Search in ", isolated(messenger.titleOf(group))] : "Search", (dialog) => this.#view(dialog))
    // A hit must not outlive its deletion.
    const unsubscribe = messenger.client.on("changed", () => this.#refresh())
    dialog.onClose = () => {
      unsubscribe()
      this.#setQuery("")
    }
  }

  #view(dialog: Dialog): Child {
    const oninput = ({ target }: Event) => this.#setQuery((target as HTMLInputElement).value.trim())
    const more = () => {
      this.#pages++
      this.#refresh()
    }
    return [
      h("label", { class: "field" }, "Words", h("input", { name: "words", dir: "auto", autocomplete: "off", autofocus: true, oninput })),
      h("p", { class: "found soft", role: "status" }, this.#status()),
      h(
        "ul",
        { class: "hits" },
        this.#result?.hits.map((hit) => this.#hit(hit, dialog)),
        this.#result?.next && h("li", { key: "more" }, button("More results", more)),
      ),
    ]
  }

  #status(): string {
    if (this.#problem) return this.#problem
    if (!this.#query) return "Type words, or their beginnings."
    if (!this.#result) return "Searching …"
    const { hits, next, isComplete } = this.#result
    const found = hits.length > 0 ? `${next ? "More than " : ""}${count(hits.length, "message")}` : "No messages found"
    return isComplete ? found : `${found}. Older messages are still being indexed.`
  }

  #hit({ groupId, item }: FoundItem, dialog: Dialog): View {
    const group = !this.#group && this.#messenger.client.group(groupId)
    const open = () => {
      dialog.close()
      this.#messenger.open(groupId, item.id)
    }
    const content = [
      h("b", { class: "clipped" }, isolated(item.isOwn ? "You" : item.person), group && [" in ", isolated(this.#messenger.titleOf(group))]),
      date(item.time),
      h("span", { dir: "auto" }, excerpt(item.text || (item.attachments[0]?.filename ?? ""), this.#query)),
    ]
    return h("li", { key: `${groupId} ${item.id}` }, button(content, open, { class: "hit" }))
  }

  #setQuery(query: string): void {
    this.#query = query
    this.#pages = 1
    this.#refresh()
  }

  /** Runs one search at a time. Changes that arrive meanwhile cause one more. */
  async #refresh(): Promise<void> {
    this.#isStale = true
    redraw()
    if (this.#isRunning) return
    this.#isRunning = true
    while (this.#isStale) {
      this.#isStale = false
      this.#problem = ""
      this.#result = await this.#load(this.#query).catch((error) => {
        this.#problem = explain(error)
        return undefined
      })
      redraw()
    }
    this.#isRunning = false
    clearTimeout(this.#indexing)
    if (this.#result?.isComplete === false) this.#indexing = setTimeout(() => this.#refresh(), INDEXING_MS)
  }

  async #load(query: string): Promise<SearchPage | undefined> {
    if (!query) return undefined
    const scope = this.#group ?? this.#messenger.client
    let result = await scope.search(query, { limit: PAGE })
    for (let pages = 1; pages < this.#pages && result.next; pages++) {
      const page = await scope.search(query, { limit: PAGE, cursor: result.next })
      result = { ...page, hits: [...result.hits, ...page.hits] }
    }
    return result
  }
}

/** Without a group, it searches all conversations. */
export function showSearch(messenger: Messenger, group?: Group): void {
  new Search(messenger, group)
}
