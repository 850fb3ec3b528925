// The field for a new message, with what it replies to, edits or attaches. It outlives its view, so each conversation keeps a draft.
import type { Group, TimelineItem } from "@concordat/client"
import type { Attachment } from "./attachments.js"
import { type Child, element, h, isolated, type View } from "./dom.js"
import { summary } from "./list.js"
import type { Messenger } from "./messenger.js"
import { afterDraw, focus, redraw } from "./screen.js"
import { complain } from "./toasts.js"
import { type Icon, icon, iconButton } from "./widgets.js"

interface Upload {
  readonly name: string
  readonly transfer: AbortController
  /** `undefined` if the upload has failed or was cancelled. */
  readonly result: Promise<Attachment | undefined>
  fraction: number
}

const strip = (name: Icon, title: Child, detail: Child, cancel: View): View =>
  h("div", { class: "strip" }, icon(name), h("div", { class: "grow" }, h("b", { class: "clipped" }, title), detail), cancel)

export class Composer {
  readonly #messenger: Messenger
  #text = ""
  #replyTo: TimelineItem | undefined
  /** `draft` is the text that returns after the edit. */
  #editing: { id: string; draft: string } | undefined
  #upload: Upload | undefined
  #isWaitingForUpload = false

  constructor(messenger: Messenger) {
    this.#messenger = messenger
  }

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
      readonly: this.#isWaitingForUpload,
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
    const [replyTo, upload] = [this.#replyTo, this.#upload]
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
      upload &&
        strip(
          "file",
          isolated(upload.name),
          h("progress", { value: upload.fraction, "aria-label": "Upload" }),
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
    this.#upload?.transfer.abort()
    this.#upload = undefined
    focus("text")
  }

  /** The upload starts at once, while the user writes a caption. */
  #attach(file: File | undefined): void {
    if (!file || this.#editing) return
    this.#detach()
    const transfer = new AbortController()
    const progress = { fraction: 0 }
    const onProgress = (done: number, total: number) => {
      progress.fraction = total > 0 ? done / total : 1
      redraw()
    }
    const result = this.#messenger.store.upload(file, { signal: transfer.signal, onProgress }).catch((error) => {
      if (transfer.signal.aborted) return undefined
      this.#upload = undefined
      complain(error)
      redraw()
      return undefined
    })
    this.#upload = Object.assign(progress, { name: file.name, transfer, result })
  }

  async #submit(group: Group, onPosted: () => void): Promise<void> {
    const [text, editing, upload] = [this.#text.trim(), this.#editing, this.#upload]
    if (this.#isWaitingForUpload || !(text || (upload && !editing))) return
    if (editing) {
      this.#stopEditing()
      redraw()
      return group.edit(editing.id, text).then(() => {}, complain)
    }
    const attachments: Attachment[] = []
    if (upload) {
      this.#isWaitingForUpload = true
      redraw()
      const attachment = await upload.result
      this.#isWaitingForUpload = false
      if (!attachment || upload.transfer.signal.aborted) return redraw()
      attachments.push(attachment)
    }
    const replyTo = this.#replyTo
    this.#text = ""
    this.#replyTo = this.#upload = undefined
    redraw()
    try {
      await group.post(text, { attachments, ...(replyTo && { replyTo: replyTo.id }) })
      onPosted()
    } catch (error) {
      this.#text ||= text
      this.#replyTo ??= replyTo
      this.#upload ??= upload
      complain(error)
    }
    redraw()
  }
}
