// The banner that counts the messages which are not in the log yet, and shows them draining when the link is back.
import type { ConnectionState, Group, TimelineItem } from "@concordat/client"
import { type Child, h, type View } from "./dom.js"
import { redraw } from "./screen.js"
import { count, type Icon, icon } from "./widgets.js"

const DONE_MS = 10_000

export const banner = (kind: string, name: Icon, text: Child, ...more: Child[]): View =>
  h("div", { class: `banner ${kind}` }, icon(name), h("p", { class: "grow" }, text), more)

export class Backlog {
  /** The messages that have waited since the connection was last in order. */
  readonly #delayed = new Set<string>()
  #hiding: ReturnType<typeof setTimeout> | undefined

  view(connection: ConnectionState, { kind }: Group, items: readonly TimelineItem[]): Child {
    const isDown = connection === "cutOff" || connection === "offline"
    // A message that has failed no longer waits, and has not reached the log either.
    for (const { id, failure } of items) if (failure) this.#delayed.delete(id)
    const pending = items.filter(({ delivery, failure, change }) => delivery !== "sent" && !failure && !change)
    for (const { id, delivery } of pending) if (isDown || delivery === "provisional") this.#delayed.add(id)
    const [total, left] = [this.#delayed.size, pending.filter(({ id }) => this.#delayed.has(id)).length]
    if (isDown || left > 0) {
      clearTimeout(this.#hiding)
      this.#hiding = undefined
    }
    if (isDown) {
      const text =
        connection === "cutOff" && kind === "demls" ? "Only people at this site receive messages for now." : "Messages stay in the outbox for now."
      return banner("waiting", "split", text, left > 0 && h("b", {}, `${left} waiting`))
    }
    if (total === 0) return undefined
    const progress = h("progress", { max: total, value: total - left, "aria-label": "Backlog" })
    if (left > 0) return banner("waiting", "clock", `Catching up: ${count(left, "message")} left`, progress)
    this.#hiding ??= setTimeout(() => {
      this.#delayed.clear()
      this.#hiding = undefined
      redraw()
    }, DONE_MS)
    return banner("done", "check", `Caught up: ${count(total, "message")} reached the log`, progress)
  }
}
