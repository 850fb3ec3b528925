// Failures and warnings that need attention wherever the user is.
import { ConcordatError } from "@concordat/client"
import { h, type View } from "./dom.js"
import { redraw } from "./screen.js"
import { iconButton } from "./widgets.js"

const SHOWN = 3
const SHOWN_MS = 12_000
let texts: string[] = []

export function toast(text: string): void {
  if (texts.includes(text)) return
  texts = [...texts, text].slice(-SHOWN)
  setTimeout(dismiss, SHOWN_MS, text)
  redraw()
}

function dismiss(text: string): void {
  texts = texts.filter((other) => other !== text)
  redraw()
}

export const explain = (error: unknown): string => (error instanceof Error ? error.message : String(error))

/** For a call that stays queued after a temporary error. */
export const explainQueued = (error: unknown): string =>
  error instanceof ConcordatError && error.isTemporary ? "This change is queued until the service is reachable." : explain(error)

export const complain = (error: unknown): void => toast(explain(error))

export const toasts = (): View =>
  h(
    "div",
    { class: "toasts", role: "alert" },
    texts.map((text) =>
      h(
        "div",
        { key: text, class: "toast" },
        h("p", {}, text),
        iconButton("close", "Dismiss", () => dismiss(text)),
      ),
    ),
  )
