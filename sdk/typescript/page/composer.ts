// The field for a new message, with what it replies to, edits or attaches. It outlives its view, so each conversation keeps a draft.
import { type Group, MAX_ATTACHMENT_BYTES, type TimelineItem } from "@concordat/client"
import { type Child, element, h, isolated, type View } from "./dom.js"
import { summary } from "./list.js"
import { describe } from "./preview.js"
import { afterDraw, focus, redraw } from "./screen.js"
import { complain } from "./toasts.js"
import { fileSize, type Icon, icon, iconButton } from "./widgets.js"

const strip = (name: Icon, title: Child, detail: Child, cancel: View): View =>
  h("div", { class: "strip" }, icon(name), h("div", { class: "grow" }, h("b", { class: "clipped" }, title), detail), cancel)

export class Composer {
  #text = ""
  #replyTo: TimelineItem | undefined
  /** `draft` is the text that returns after the edit. */
  #editing: { id: string; draft: string } | undefined
  #file: File | undefined

  reply(item: TimelineItem): void {
    this.#stopEditing()
    this.#replyTo = item
    focus("text")
  }

  edit({ id, text }: TimelineItem): void {
    this.#editing = { id, draft: this.#editing?.draft ?? this.#text }
    this.#text = text
    focus("text")
  }

  view(group: Group, onPosted: () => void): View {
    afterDraw(() => {
      const field = element<HTMLTextAreaElement>("text")
      if (field && field.value !== this.#text) field.value = this.#text
    })
    const submit = (event: Event) => {
      event.preventDefault()
      this.#submit(group, onPosted)
    }
    const field = h("textarea", {
      id: "text",
      rows: 1,
      dir: "auto",
      "aria-label": "Message",
      placeholder: "Write a message",
      oninput: ({ target }) => {
        this.#text = (target as HTMLTextAreaElement).value
      },
      onkeydown: (event) => event.key === "Enter" && !event.shiftKey && !event.isComposing && submit(event),
      onpaste: ({ clipboardData }) => this.#attach(clipboardData?.files[0]),
    })
    const picker = h("input", {
      id: "file",
      type: "file",
      hidden: true,
      onchange: ({ target }) => {
        const input = target as HTMLInputElement
        this.#attach(input.files?.[0])
        input.value = ""
      },
    })
    return h(
      "form",
      { class: "composer", onsubmit: submit, onkeydown: (event) => event.key === "Escape" && !event.isComposing && this.#cancel() },
      this.#strips(),
      h(
        "div",
        { class: "inline" },
        iconButton("file", "Attach a file", () => element("file")?.click(), { disabled: Boolean(this.#editing) }),
        picker,
        field,
        h("button", { class: "round primary", "aria-label": this.#editing ? "Save" : "Send" }, icon(this.#editing ? "check" : "send")),
      ),
    )
  }

  #strips(): Child {
    const [replyTo, file] = [this.#replyTo, this.#file]
    const cancel = (label: string) => iconButton("close", label, () => this.#cancel())
    if (this.#editing) return strip("edit", "Editing your message", h("small", {}, "Enter saves, Escape cancels"), cancel("Cancel the edit"))
    return [
      replyTo &&
        strip(
          "reply",
          ["Replying to ", isolated(replyTo.person)],
          h("small", { class: "clipped" }, isolated(summary(replyTo))),
          cancel("Cancel the reply"),
        ),
      file &&
        strip(
          "file",
          isolated(file.name),
          h("small", {}, fileSize(file.size)),
          iconButton("close", "Remove the file", () => this.#detach()),
        ),
    ]
  }

  #cancel(): void {
    if (this.#editing) this.#stopEditing()
    else if (this.#replyTo) this.#replyTo = undefined
    else this.#detach()
    focus("text")
  }

  #stopEditing(): void {
    if (this.#editing) this.#text = this.#editing.draft
    this.#editing = undefined
  }

  #detach(): void {
    this.#file = undefined
    focus("text")
  }

  #attach(file: File | undefined): void {
    if (!file || this.#editing) return
    if (file.size > MAX_ATTACHMENT_BYTES) complain(new Error(`A file can have up to ${fileSize(MAX_ATTACHMENT_BYTES)}.`))
    else this.#file = file
    focus("text")
  }

  async #submit(group: Group, onPosted: () => void): Promise<void> {
    const [text, editing, file] = [this.#text.trim(), this.#editing, this.#file]
    if (!(text || (file && !editing))) return
    if (editing) {
      this.#stopEditing()
      redraw()
      return group.edit(editing.id, text).then(() => {}, complain)
    }
    const replyTo = this.#replyTo
    this.#text = ""
    this.#replyTo = this.#file = undefined
    redraw()
    try {
      const files = file ? [{ data: file, picture: await describe(file) }] : []
      await group.post(text, { files, ...(replyTo && { replyTo: replyTo.id }) })
      onPosted()
    } catch (error) {
      this.#text ||= text
      this.#replyTo ??= replyTo
      this.#file ??= file
      complain(error)
    }
    redraw()
  }
}
