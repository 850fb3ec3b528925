// The messages of the open conversation, with notices between them.
import type { Group, TimelineItem, TimelineOptions, TimelineSnapshot } from "@concordat/client"
import { Attachments } from "./attachments.js"
import type { Composer } from "./composer.js"
import { type Child, classes, element, h, type View } from "./dom.js"
import { type Context, message } from "./message.js"
import type { Conversation, Messenger } from "./messenger.js"
import { describeChange, type Notice, noticesOf } from "./notices.js"
import { isVisible } from "./panes.js"
import { afterDraw, focus, redraw } from "./screen.js"
import { holdPosition, isAtEnd } from "./scroll.js"
import { complain } from "./toasts.js"
import { button, emptyState, icon, loading } from "./widgets.js"

/** Messages of one person within this time share a name and an avatar. */
const RUN_MS = 5 * 60_000
/** How much of the messages above the first unread one stays visible, in pixels. */
const UNREAD_MARGIN = 64
const OPTIONS = { quiet: false, changes: true }

const noticeLine = ({ id, text, isWarning }: Pick<Notice, "id" | "text" | "isWarning">): View =>
  h("p", { key: id, class: classes("notice", isWarning && "warning") }, isWarning && icon("warning"), text)

const unreadLine = (): View => h("p", { key: "unread", id: "first-unread" }, "Unread messages")

export class Timeline {
  readonly group: Group
  readonly #messenger: Messenger
  readonly #attachments: Attachments
  readonly #newest: TimelineSnapshot
  readonly #unsubscribe: () => void
  readonly #resizes = new ResizeObserver(() => this.#isAtEnd && this.#scrollToEnd())
  /** Shown in place of the newest messages, after a jump. */
  #jump: { snapshot: TimelineSnapshot; unsubscribe: () => void } | undefined
  /** Where to scroll when the snapshot has loaded. */
  #destination: "end" | "unread" | "target" | undefined = "end"
  #targetId: string | undefined
  /** It keeps its line while the conversation is open, although it is read by then. */
  #firstUnreadId: string | undefined
  #scroller: HTMLElement | null = null
  /** Whether the drawn items include the newest one. */
  #hasEnd = false
  #isAtEnd = true
  #focusedId: string | undefined
  #isMarking = false

  constructor(messenger: Messenger, group: Group, { unread }: Conversation) {
    this.group = group
    this.#messenger = messenger
    this.#attachments = new Attachments(messenger.store)
    this.#newest = group.watchTimeline(OPTIONS)
    this.#unsubscribe = this.#newest.subscribe(redraw)
    if (unread > 0 && !messenger.target) {
      this.#show({ firstUnread: true })
      this.#destination = "unread"
    }
  }

  /** The end of the timeline, wherever the user is reading. */
  get newest(): readonly TimelineItem[] {
    return this.#newest.getSnapshot().items
  }

  get #snapshot(): TimelineSnapshot {
    return this.#jump?.snapshot ?? this.#newest
  }

  get #messages(): TimelineItem[] {
    return this.#snapshot.getSnapshot().items.filter(({ change }) => !change)
  }

  close(): void {
    this.#unsubscribe()
    this.#jump?.unsubscribe()
    this.#attachments.close()
    this.#resizes.disconnect()
  }

  toEnd(): void {
    this.#show(undefined)
    this.#destination = "end"
    this.#targetId = this.#firstUnreadId = undefined
    redraw()
  }

  view(conversation: Conversation, composer: Composer): View {
    const { target } = this.#messenger
    this.#messenger.target = undefined
    if (target) this.#jumpTo(target)
    const [group, messages] = [this.group, this.#messages]
    const { isLoading, getSnapshot, loadOlder, loadNewer } = this.#snapshot
    const { items, hasOlder, hasNewer, isTrimmed } = getSnapshot()
    if (this.#destination === "unread") this.#firstUnreadId = items.find(({ isUnread }) => isUnread)?.id
    const restore = this.#scroller && holdPosition(this.#scroller, this.#hasEnd)
    afterDraw(() => {
      this.#scroller = element("timeline")
      const [hadEnd, hasJumped] = [this.#hasEnd, this.#destination !== undefined]
      this.#hasEnd = !isLoading && !hasNewer
      if (!this.#scroller || isLoading) return
      if (hasJumped) this.#arrive(this.#scroller)
      else restore?.()
      // Not at every draw: after a resize, the observer has yet to return to the end.
      if (hasJumped || hadEnd !== this.#hasEnd) this.#onScroll()
      this.#resizes.observe(this.#scroller)
      this.#attachments.watch(this.#scroller)
      this.#markRead(conversation)
    })
    const context: Context = {
      group,
      composer,
      attachments: this.#attachments,
      isAdmin: this.#messenger.isAdmin(group),
      currentId: (messages.find(({ id }) => id === this.#focusedId) ?? messages.at(-1))?.id,
      targetId: this.#targetId,
      jumpTo: (id) => this.#jumpTo(id),
    }
    const [from, to] = [hasOlder ? items[0]?.time : undefined, hasNewer ? items.at(-1)?.time : undefined]
    const notices = noticesOf(conversation.groupIds).filter(({ time }) => time >= (from ?? time) && time <= (to ?? time))
    const props = { id: "timeline", role: "log", "aria-label": "Messages", "aria-busy": String(isLoading), tabindex: -1 }
    const content = [
      hasOlder && button("Older messages", loadOlder, { class: "button older" }),
      isTrimmed && h("p", { class: "notice" }, "This device has deleted older messages to save space."),
      !conversation.lastMessage &&
        messages.length === 0 &&
        emptyState("chat", "No messages yet", "Messages are end-to-end encrypted. Only members can read them."),
      this.#lines(items, notices, context),
      hasNewer && button("Newer messages", loadNewer, { class: "button newer" }),
    ]
    return h(
      "div",
      { class: "scrolling" },
      h(
        "div",
        { ...props, onscroll: this.#onScroll, onfocusin: this.#onFocus, onkeydown: this.#onKey },
        isLoading ? loading("Loading messages …") : content,
      ),
      !isLoading && this.#endButton(conversation),
    )
  }

  #lines(items: readonly TimelineItem[], notices: Notice[], context: Context): View[] {
    const views: View[] = []
    for (const [index, item] of items.entries()) {
      const later = notices.findIndex(({ time }) => time > item.time)
      const between = notices.splice(0, later < 0 ? notices.length : later).map(noticeLine)
      if (item.id === this.#firstUnreadId) between.push(unreadLine())
      const above = items[index - 1]
      const continues = between.length === 0 && !above?.change && above?.person === item.person && Math.abs(item.time - above.time) < RUN_MS
      const text = item.change && describeChange(item.change, item.person, this.#messenger.client.person)
      views.push(...between, text ? noticeLine({ id: item.id, text, isWarning: false }) : message(item, continues, context))
    }
    return [...views, ...notices.map(noticeLine)]
  }

  #endButton({ unread }: Conversation): Child {
    const toEnd = () => {
      this.toEnd()
      focus("text", "timeline")
    }
    return !this.#isAtEnd && button([icon("down"), unread > 0 ? `${unread} new` : "Latest"], toEnd, { class: "button to-end" })
  }

  /** Shows another part of the timeline, or its end. */
  #show(place: TimelineOptions | undefined): void {
    this.#jump?.unsubscribe()
    const snapshot = place && this.group.watchTimeline({ ...OPTIONS, ...place })
    this.#jump = snapshot && { snapshot, unsubscribe: snapshot.subscribe(redraw) }
  }

  #jumpTo(id: string): void {
    if (!this.#messages.some((item) => item.id === id)) this.#show({ around: id })
    this.#destination = "target"
    this.#targetId = id
    redraw()
  }

  #arrive(scroller: HTMLElement): void {
    const unread = this.#destination === "unread" && element("first-unread")
    const target = this.#destination === "target" && element(`message-${this.#targetId}`)
    this.#destination = undefined
    if (target) {
      scroller.scrollTo({ top: target.offsetTop - Math.max(scroller.clientHeight - target.offsetHeight, 0) / 2 })
      target.focus({ preventScroll: true })
    } else if (unread) scroller.scrollTo({ top: unread.offsetTop - UNREAD_MARGIN })
    else this.#scrollToEnd()
  }

  #scrollToEnd(): void {
    this.#scroller?.scrollTo({ top: this.#scroller.scrollHeight })
  }

  #markRead({ unread }: Conversation): void {
    if (unread === 0 || this.#isMarking || !this.#hasEnd || !this.#scroller || !isAtEnd(this.#scroller) || !isVisible("chat")) return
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

  readonly #onScroll = (): void => {
    if (!this.#scroller || (this.#hasEnd && isAtEnd(this.#scroller)) === this.#isAtEnd) return
    this.#isAtEnd = !this.#isAtEnd
    redraw()
  }

  readonly #onFocus = ({ target }: FocusEvent): void => {
    this.#focusedId = (target as HTMLElement).closest("article")?.dataset.id
    redraw()
  }

  readonly #onKey = (event: KeyboardEvent): void => {
    const items = this.#messages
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
