// The messages of the open conversation, with notices between them.
import type { Group, TimelineItem } from "@concordat/client"
import { Attachments } from "./attachments.js"
import type { Composer } from "./composer.js"
import { type Child, classes, element, h, type View } from "./dom.js"
import { type Context, message } from "./message.js"
import type { Conversation, Messenger } from "./messenger.js"
import { type Notice, noticesOf } from "./notices.js"
import { isVisible } from "./panes.js"
import { afterDraw, focus, redraw } from "./screen.js"
import { holdPosition, isAtEnd } from "./scroll.js"
import { complain, toast } from "./toasts.js"
import { button, emptyState, icon } from "./widgets.js"

/** Messages of one person within this time share a name and an avatar. */
const RUN_MS = 5 * 60_000

const noticeLine = ({ id, text, isWarning }: Notice): View =>
  h("p", { key: id, class: classes("notice", isWarning && "warning") }, isWarning && icon("warning"), text)

function lines(items: readonly TimelineItem[], notices: Notice[], context: Context): View[] {
  const views: View[] = []
  for (const [index, item] of items.entries()) {
    const later = notices.findIndex(({ time }) => time > item.time)
    const earlier = notices.splice(0, later < 0 ? notices.length : later)
    const above = items[index - 1]
    const continues = earlier.length === 0 && above?.person === item.person && Math.abs(item.time - above.time) < RUN_MS
    views.push(...earlier.map(noticeLine), message(item, continues, context))
  }
  return [...views, ...notices.map(noticeLine)]
}

export class Timeline {
  readonly group: Group
  readonly #messenger: Messenger
  readonly #attachments: Attachments
  readonly #unsubscribe: () => void
  readonly #resizes = new ResizeObserver(() => this.#isAtEnd && this.toEnd())
  #scroller: HTMLElement | null = null
  #isAtEnd = true
  #focusedId: string | undefined
  #isMarking = false

  constructor(messenger: Messenger, group: Group) {
    this.group = group
    this.#messenger = messenger
    this.#attachments = new Attachments(messenger.store)
    this.#unsubscribe = group.watchTimeline().subscribe(redraw)
  }

  get items(): readonly TimelineItem[] {
    return this.group
      .watchTimeline()
      .getSnapshot()
      .items.filter(({ isQuiet }) => !isQuiet)
  }

  close(): void {
    this.#unsubscribe()
    this.#attachments.close()
    this.#resizes.disconnect()
  }

  toEnd(): void {
    this.#scroller?.scrollTo({ top: this.#scroller.scrollHeight })
  }

  view(conversation: Conversation, composer: Composer): View {
    const { group, items } = this
    const { hasOlder } = group.watchTimeline().getSnapshot()
    const restore = this.#scroller ? holdPosition(this.#scroller) : () => this.toEnd()
    afterDraw(() => {
      this.#scroller = element("timeline")
      if (!this.#scroller) return
      restore()
      this.#resizes.observe(this.#scroller)
      this.#attachments.watch(this.#scroller)
      this.#markRead(conversation)
    })
    const context: Context = {
      group,
      composer,
      attachments: this.#attachments,
      isAdmin: this.#messenger.isAdmin(group),
      currentId: (items.find(({ id }) => id === this.#focusedId) ?? items.at(-1))?.id,
      jumpTo: (id) => this.#jumpTo(id),
    }
    const notices = noticesOf(conversation.groupIds).filter(({ time }) => !hasOlder || time >= (items[0]?.time ?? 0))
    const props = { id: "timeline", role: "log", "aria-label": "Messages", tabindex: -1 }
    return h(
      "div",
      { class: "scrolling" },
      h(
        "div",
        { ...props, onscroll: this.#onScroll, onfocusin: this.#onFocus, onkeydown: this.#onKey },
        hasOlder && button("Older messages", () => group.watchTimeline().loadOlder(), { class: "button older" }),
        !conversation.lastMessage &&
          items.length === 0 &&
          emptyState("chat", "No messages yet", "Messages are end-to-end encrypted. Only members can read them."),
        lines(items, notices, context),
      ),
      this.#endButton(conversation),
    )
  }

  #endButton({ unread }: Conversation): Child {
    const toEnd = () => {
      this.toEnd()
      focus("text", "timeline")
    }
    return !this.#isAtEnd && button([icon("down"), unread > 0 ? `${unread} new` : "Latest"], toEnd, { class: "button to-end" })
  }

  #markRead({ unread }: Conversation): void {
    if (unread === 0 || this.#isMarking || !this.#scroller || !isAtEnd(this.#scroller) || !isVisible("chat")) return
    this.#isMarking = true
    const done = () => {
      this.#isMarking = false
    }
    // The redraw catches messages that have arrived meanwhile.
    this.group
      .markRead()
      .then(() => setTimeout(redraw, 200), complain)
      .finally(done)
  }

  #jumpTo(id: string): void {
    const target = element(`message-${id}`)
    if (target) target.focus()
    else toast("That message is further back. Load older messages to see it.")
  }

  readonly #onScroll = (): void => {
    if (!this.#scroller || isAtEnd(this.#scroller) === this.#isAtEnd) return
    this.#isAtEnd = !this.#isAtEnd
    redraw()
  }

  readonly #onFocus = ({ target }: FocusEvent): void => {
    this.#focusedId = (target as HTMLElement).closest("article")?.dataset.id
    redraw()
  }

  readonly #onKey = (event: KeyboardEvent): void => {
    const { items } = this
    const at = items.findIndex(({ id }) => id === this.#focusedId)
    const to = { ArrowUp: Math.max(at - 1, 0), ArrowDown: at + 1, Home: 0, End: items.length - 1 }[event.key]
    if (event.key === "Escape") {
      this.#focusedId = undefined
      focus("text")
    }
    if (to === undefined) return
    event.preventDefault()
    element(`message-${items[to]?.id}`)?.focus()
  }
}
