// Attachments and their stores. The core encrypts, verifies and decides the addresses.
import type { Transport } from "@connectrpc/connect"
import { text, whole } from "./arguments.js"
import { toBytes } from "./bytes.js"
import type { Attachment, EncryptedFile, PostedFile, Request } from "./core/types.js"
import type { Token } from "./gateway.js"
import { type Send, send } from "./http.js"
import { Turns } from "./resume.js"
import { type Endpoint, gatewayStore, get, MAX_ATTACHMENT_BYTES, put, type TransferOptions, tooLarge } from "./transfers.js"

/** The name and type of a file. */
export interface FileOptions {
  /** Default: the name of a `File`, or empty. */
  readonly filename?: string
  /** Default: the type of a `Blob`, or `application/octet-stream`. */
  readonly contentType?: string
}

/** What a timeline needs to lay out a picture before it is downloaded. */
export interface NewPicture {
  /** In pixels. */
  readonly width: number
  /** In pixels. */
  readonly height: number
  /** A JPEG, PNG, WebP or GIF of up to 4000 bytes. */
  readonly preview?: Uint8Array | Blob | undefined
  /** Default: the type of a `Blob`. */
  readonly previewType?: string | undefined
}

/** A file that waits in the outbox with its post. */
export interface NewFile extends FileOptions {
  /** Up to 32 MiB. */
  readonly data: Uint8Array | Blob
  /** Its size in pixels and its preview, if it is a picture. */
  readonly picture?: NewPicture | undefined
}

type Ask = <T>(request: Request) => Promise<T>

async function read(file: Uint8Array | Blob, options: FileOptions) {
  const blob: Partial<File> = file instanceof Blob ? file : {}
  if ((blob.size ?? 0) > MAX_ATTACHMENT_BYTES) throw tooLarge()
  const { filename = blob.name ?? "", contentType = blob.type || "application/octet-stream" } = options
  const data = file instanceof Blob ? new Uint8Array(await file.arrayBuffer()) : toBytes(file)
  if (data.length > MAX_ATTACHMENT_BYTES) throw tooLarge()
  return { data, filename: text(filename, "`filename`"), contentType: text(contentType, "`contentType`") }
}

/** @internal */
export async function encrypt(ask: Ask, file: Uint8Array | Blob, options: FileOptions): Promise<EncryptedFile> {
  return ask({ type: "encryptAttachment", ...(await read(file, options)) })
}

/** @internal */
export async function toPosted(given: NewFile | Blob): Promise<PostedFile> {
  const { data, picture, ...options }: NewFile = given instanceof Blob ? { data: given } : { ...given }
  const preview = await read(picture?.preview ?? new Uint8Array(), picture?.previewType ? { contentType: picture.previewType } : {})
  const side = (pixels: number) => whole(pixels, 2 ** 31)
  return {
    ...(await read(data, options)),
    picture: picture && { width: side(picture.width), height: side(picture.height), preview: preview.data, previewType: preview.contentType },
  }
}

const absolute = (url: string) => (typeof location === "undefined" ? url : new URL(url, location.href).href)

/** @internal */
export function atGateway(gateway: string, headers: Endpoint["headers"], through: Send = send): Endpoint {
  return { url: absolute(`${gateway.replace(/\/+$/, "")}/attachments`), headers, send: through, turns: { up: new Turns(), down: new Turns() } }
}

/** @internal */
export function ownStore(url: string, token: Token | undefined): Endpoint {
  return {
    url: absolute(url),
    async headers() {
      const current = typeof token === "function" ? await token() : token
      return current ? { authorization: `Bearer ${current.trim()}` } : {}
    },
    // Only its status counts.
    async send(...request) {
      const answer = await send(...request)
      return { ...answer, header: (name) => (name === "content-length" ? answer.header(name) : undefined) }
    },
  }
}

/** An HTTP store of attachments: the gateway's, or the app's own. It sees only ciphertext. `client.attachmentStore` returns one. */
export class AttachmentStore {
  readonly #ask: Ask
  readonly #own: Endpoint | undefined
  readonly #transport: Transport | undefined

  /** @internal */
  constructor(ask: Ask, own: Endpoint | undefined, transport: Transport | undefined) {
    this.#ask = ask
    this.#own = own
    this.#transport = transport
  }

  /** Encrypts and uploads a file. Pass the result to `group.post`. */
  async upload(file: Uint8Array | Blob, options: FileOptions & TransferOptions = {}): Promise<Attachment> {
    const { attachment, ciphertext } = await encrypt(this.#ask, file, options)
    const [store, url] = await this.#locate(attachment)
    await put(store, url, ciphertext, options)
    return { ...attachment, url: this.#own ? url : `/attachments/${attachment.hash}` }
  }

  /** Downloads a file from this store, whatever address its sender has named, and returns it once it is verified. */
  async download(attachment: Attachment, options: TransferOptions = {}): Promise<Uint8Array<ArrayBuffer>> {
    const [store, url] = await this.#locate(attachment)
    const queued = this.#own ? undefined : await this.#ask<Uint8Array | undefined>({ type: "queuedFile", attachment })
    if (queued) options.onProgress?.(queued.length, queued.length)
    return this.#ask({ type: "decryptAttachment", attachment, ciphertext: queued ?? (await get(store, url, attachment.size, options)) })
  }

  async #locate(attachment: Attachment): Promise<[Endpoint, string]> {
    const store = this.#own ?? gatewayStore(this.#transport, { "concordat-device": await this.#ask({ type: "deviceHeader" }) })
    return [store, await this.#ask({ type: "storeAddress", store: store.url, attachment })]
  }
}
