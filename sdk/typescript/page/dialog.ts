// Modal dialogs. The browser keeps the focus inside, closes them on Escape, and returns the focus afterwards.
import { type Child, element, h, type View } from "./dom.js"
import { afterDraw, redraw } from "./screen.js"
import { explainQueued, toast } from "./toasts.js"
import { button, iconButton } from "./widgets.js"

const stack: Dialog[] = []

export class Dialog {
  onClose = () => {}
  readonly #id = `dialog-${crypto.randomUUID()}`
  readonly #title: Child
  readonly #body: (dialog: Dialog) => Child
  #problem = ""
  #running = 0

  /** Opens the dialog. `body` is called at every redraw, so it shows the current state. */
  constructor(title: Child, body: (dialog: Dialog) => Child) {
    this.#title = title
    this.#body = body
    stack.push(this)
    afterDraw(() => element<HTMLDialogElement>(this.#id)?.showModal())
    redraw()
  }

  close(): void {
    if (!stack.includes(this)) return
    stack.splice(stack.indexOf(this), 1)
    element<HTMLDialogElement>(this.#id)?.close()
    this.onClose()
    redraw()
  }

  /** Shows that `action` is running, and its error. The user may close the dialog meanwhile. */
  async run(action: () => Promise<unknown>): Promise<void> {
    this.#problem = ""
    this.#running++
    redraw()
    try {
      await action()
    } catch (error) {
      if (stack.includes(this)) this.#problem = explainQueued(error)
      else toast(explainQueued(error))
    }
    this.#running--
    redraw()
  }

  form(submit: (data: FormData) => Promise<unknown>, ...children: Child[]): View {
    const onsubmit = (event: SubmitEvent) => {
      event.preventDefault()
      const data = new FormData(event.target as HTMLFormElement)
      if (this.#running === 0) this.run(() => submit(data))
    }
    return h("form", { onsubmit }, children)
  }

  view(): View {
    const id = this.#id
    const close = () => this.close()
    return h(
      "dialog",
      { key: id, id, tabindex: -1, "aria-labelledby": `${id}-title`, oncancel: close, onclose: close },
      h("header", {}, h("h2", { id: `${id}-title` }, this.#title), iconButton("close", "Close", close)),
      this.#body(this),
      h("p", { class: "problem", role: "alert" }, this.#problem),
      this.#running > 0 && h("progress", { class: "working", "aria-label": "Waiting for the service" }),
    )
  }
}

export const dialogs = (): View[] => stack.map((dialog) => dialog.view())

/** Asks before something that cannot be undone. */
export function confirm(title: Child, text: string, label: string, action: () => unknown): void {
  new Dialog(title, (dialog) => {
    const proceed = () => {
      dialog.close()
      action()
    }
    return [
      h("p", { class: "soft" }, text),
      h(
        "div",
        { class: "buttons" },
        button("Cancel", () => dialog.close(), { autofocus: true }),
        button(label, proceed, { class: "button danger" }),
      ),
    ]
  })
}
