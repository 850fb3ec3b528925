// Received files. Their names and types come from the sender, so only raster images are shown, and everything else is a download.
import { ConcordatError, type Picture, type TimelineItem } from "@concordat/client"
import { Dialog } from "./dialog.js"
import { h, isolated, type View } from "./dom.js"
import type { Store } from "./messenger.js"
import { PICTURE_TYPES } from "./preview.js"
import { redraw } from "./screen.js"
import { complain } from "./toasts.js"
import { button, fileSize, icon } from "./widgets.js"

export type Attachment = TimelineItem["attachments"][number]

const RETRY_MS = 2000
const RETRY_MS_MAX = 30_000
/** A larger picture is not downloaded until the user asks for it. */
const PICTURE_BYTES = 10_000_000
/** How long a browser gets to start saving a file. */
const SAVING_MS = 10_000

const nameOf = ({ filename }: Attachment) => filename || "attachment"

/** The sender chooses the proportions, so they are limited. */
function layout(picture: Picture | undefined, withPreview: boolean): string {
  if (!picture) return ""
  const { width, height, preview, previewType } = picture
  const image = withPreview && preview.length > 0 ? `url(data:${previewType};base64,${btoa(String.fromCharCode(...preview))})` : "none"
  return `aspect-ratio: ${Math.min(Math.max(width / height, 0.75), 3)}; background-image: ${image}`
}

/** The files of one timeline. A picture is in memory only while it is on or near the screen. */
export class Attachments {
  readonly #store: Store
  readonly #pictures = new Map<string, Attachment>()
  readonly #loaded = new Map<string, { transfer: AbortController; url?: string; isLate?: boolean }>()
  readonly #failed = new Set<string>()
  readonly #saving = new Set<string>()
  #observed = new Set<HTMLElement>()
  #observer: IntersectionObserver | undefined

  constructor(store: Store) {
    this.#store = store
  }

  view(key: string, attachment: Attachment, picture: Picture | undefined, tabindex: number): View {
    const name = nameOf(attachment)
    if (!PICTURE_TYPES.includes(attachment.contentType) || attachment.size > PICTURE_BYTES || this.#failed.has(key)) {
      const detail = this.#saving.has(key) ? "Downloading …" : `${this.#failed.has(key) ? "No preview · " : ""}${fileSize(attachment.size)}`
      const content = [icon("down"), h("span", { class: "grow" }, isolated(name), h("small", {}, detail))]
      return button(content, () => this.#save(key, attachment), { key: `file ${key}`, class: "file", tabindex, title: "Download" })
    }
    this.#pictures.set(key, attachment)
    const image = () => {
      const src = this.#loaded.get(key)?.url
      return src
        ? h("img", { src, alt: name, onerror: () => this.#fail(key) })
        : h("small", {}, this.#loaded.get(key)?.isLate ? "The picture has not arrived yet" : "Loading the picture …")
    }
    const enlarge = () =>
      new Dialog(isolated(name), () => [
        image(),
        h(
          "div",
          { class: "buttons" },
          button("Download", () => this.#save(key, attachment)),
        ),
      ])
    return button(image(), enlarge, { key, class: "picture", "data-picture": key, style: layout(picture, !this.#loaded.get(key)?.url), tabindex })
  }

  /** Follows the pictures that the last redraw has added to `scroller` or removed from it. */
  watch(scroller: HTMLElement): void {
    const onChange = (entries: IntersectionObserverEntry[]) => {
      for (const { target, isIntersecting } of entries) {
        const key = (target as HTMLElement).dataset.picture ?? ""
        if (isIntersecting) this.#load(key)
        else this.#release(key)
      }
    }
    this.#observer ??= new IntersectionObserver(onChange, { root: scroller, rootMargin: "100% 0px" })
    const present = new Set(scroller.querySelectorAll<HTMLElement>("[data-picture]"))
    for (const node of present) this.#observer.observe(node)
    for (const node of this.#observed) {
      if (present.has(node)) continue
      this.#observer.unobserve(node)
      this.#pictures.delete(node.dataset.picture ?? "")
      this.#release(node.dataset.picture ?? "")
    }
    this.#observed = present
  }

  close(): void {
    this.#observer?.disconnect()
    this.#pictures.clear()
    for (const key of this.#loaded.keys()) this.#release(key)
  }

  async #load(key: string): Promise<void> {
    const attachment = this.#pictures.get(key)
    if (!attachment || this.#loaded.has(key)) return
    const transfer = new AbortController()
    this.#loaded.set(key, { transfer })
    const bytes = await this.#download(key, attachment, transfer)
    if (transfer.signal.aborted) return
    if (!bytes || bytes.length > PICTURE_BYTES) return this.#fail(key)
    this.#loaded.set(key, { transfer, url: URL.createObjectURL(new Blob([bytes], { type: attachment.contentType })) })
    redraw()
  }

  /** A picture from the other side of the link arrives after its message. */
  async #download(key: string, attachment: Attachment, transfer: AbortController): Promise<Uint8Array<ArrayBuffer> | undefined> {
    for (let pause = RETRY_MS; ; pause = Math.min(1.5 * pause, RETRY_MS_MAX)) {
      try {
        return await this.#store.download(attachment, { signal: transfer.signal })
      } catch (error) {
        if (transfer.signal.aborted || !(error instanceof ConcordatError && error.isTemporary)) return undefined
      }
      this.#loaded.set(key, { transfer, isLate: true })
      redraw()
      await new Promise((resolve) => setTimeout(resolve, pause))
    }
  }

  #fail(key: string): void {
    this.#failed.add(key)
    this.#release(key)
  }

  #release(key: string): void {
    const loaded = this.#loaded.get(key)
    if (!loaded) return
    this.#loaded.delete(key)
    loaded.transfer.abort()
    if (loaded.url) URL.revokeObjectURL(loaded.url)
    redraw()
  }

  async #save(key: string, attachment: Attachment): Promise<void> {
    if (this.#saving.has(key)) return
    this.#saving.add(key)
    redraw()
    try {
      // With the sender's type, a blob URL could run a script in this page's origin.
      const href = URL.createObjectURL(new Blob([await this.#store.download(attachment)], { type: "application/octet-stream" }))
      Object.assign(document.createElement("a"), { href, download: nameOf(attachment) }).click()
      setTimeout(() => URL.revokeObjectURL(href), SAVING_MS)
    } catch (error) {
      complain(error)
    }
    this.#saving.delete(key)
    redraw()
  }
}
