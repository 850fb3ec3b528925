// An attachment store over HTTP. The core encrypts, verifies and decides the addresses, and this file transfers the bytes.
import { concat, toBytes } from "./bytes.js"
import type { Attachment, EncryptedFile, Request } from "./core/types.js"
import { ConcordatError } from "./error.js"
import type { Token } from "./gateway.js"

/** The largest file that can be attached: 32 MiB. */
export const MAX_ATTACHMENT_BYTES = 32 * 1024 * 1024
const TAG_BYTES = 16
const CHUNK_BYTES = 64 * 1024
const IDLE_MS = 60_000

/** The name and type of a file. */
export interface FileOptions {
  /** Default: the name of a `File`, or empty. */
  readonly filename?: string
  /** Default: the type of a `Blob`, or `application/octet-stream`. */
  readonly contentType?: string
}

/** How to follow and cancel an upload or download. */
export interface TransferOptions {
  /** Receives the number of bytes that were transferred, and their total. */
  readonly onProgress?: (done: number, total: number) => void
  /** Cancels the transfer, which then fails with the signal's reason. */
  readonly signal?: AbortSignal
}

type Ask = <T>(request: Request) => Promise<T>
type Transfer = { readonly headers: Record<string, string>; readonly signal: AbortSignal; readonly onProgress: (done: number, total: number) => void }

const tooLarge = () => new ConcordatError("TOO_LARGE", `an attachment has at most ${MAX_ATTACHMENT_BYTES} bytes: send a smaller file, or a link`)

/** @internal */
export async function encrypt(ask: Ask, file: Uint8Array | Blob, options: FileOptions): Promise<EncryptedFile> {
  const blob: Partial<File> = file instanceof Blob ? file : {}
  if ((blob.size ?? 0) > MAX_ATTACHMENT_BYTES) throw tooLarge()
  const { filename = blob.name ?? "", contentType = blob.type || "application/octet-stream" } = options
  const data = file instanceof Blob ? new Uint8Array(await file.arrayBuffer()) : toBytes(file)
  if (data.length > MAX_ATTACHMENT_BYTES) throw tooLarge()
  return ask({ type: "encryptAttachment", data, filename, contentType })
}

/** The HTTP store that an app keeps its attachments in. It sees only ciphertext. `client.attachmentStore` returns one. */
export class AttachmentStore {
  readonly #ask: Ask
  readonly #url: string
  readonly #token: Token | undefined

  /** @internal */
  constructor(ask: Ask, url: string, token: Token | undefined) {
    this.#ask = ask
    this.#url = typeof location === "undefined" ? url : new URL(url, location.href).href
    this.#token = token
  }

  /** Encrypts and uploads a file. Pass the result to `group.post`. */
  async upload(file: Uint8Array | Blob, options: FileOptions & TransferOptions = {}): Promise<Attachment> {
    const { attachment, ciphertext } = await encrypt(this.#ask, file, options)
    const url = await this.#address(attachment)
    await this.#transfer(options, async (transfer) => {
      check(await (typeof XMLHttpRequest === "undefined" ? putByFetch : putByXhr)(url, ciphertext as Uint8Array<ArrayBuffer>, transfer))
      transfer.onProgress(ciphertext.length, ciphertext.length)
    })
    return { ...attachment, url }
  }

  /** Downloads a file from this store, whatever address its sender has named, and returns it once it is verified. */
  async download(attachment: Attachment, options: TransferOptions = {}): Promise<Uint8Array<ArrayBuffer>> {
    const url = await this.#address(attachment)
    const ciphertext = await this.#transfer(options, (transfer) => get(url, attachment.size, transfer))
    return this.#ask({ type: "decryptAttachment", attachment, ciphertext })
  }

  #address(attachment: Attachment): Promise<string> {
    return this.#ask({ type: "storeAddress", store: this.#url, attachment })
  }

  async #transfer<T>({ onProgress, signal }: TransferOptions, run: (transfer: Transfer) => Promise<T>): Promise<T> {
    const token = typeof this.#token === "function" ? await this.#token() : this.#token
    signal?.throwIfAborted()
    const stop = new AbortController()
    const abort = () => stop.abort()
    signal?.addEventListener("abort", abort)
    let idle = setTimeout(abort, IDLE_MS)
    const progress = (done: number, total: number) => {
      if (stop.signal.aborted) return
      clearTimeout(idle)
      idle = setTimeout(abort, IDLE_MS)
      onProgress?.(done, total)
    }
    try {
      return await run({ headers: token ? { authorization: `Bearer ${token.trim()}` } : {}, signal: stop.signal, onProgress: progress })
    } catch (cause) {
      signal?.throwIfAborted()
      if (cause instanceof ConcordatError) throw cause
      const message = "the attachment store cannot be reached, or redirects: check its address, the network and, in a browser, its CORS headers"
      throw new ConcordatError("ATTACHMENT_UNAVAILABLE", message, {}, true, 0, { cause })
    } finally {
      abort()
      clearTimeout(idle)
      signal?.removeEventListener("abort", abort)
    }
  }
}

function check(status: number): void {
  if (status >= 200 && status < 300) return
  const message = `the attachment store has answered ${status}: check its address, its token and its limits`
  throw new ConcordatError("ATTACHMENT_UNAVAILABLE", message, {}, status >= 500 || status === 429)
}

async function get(url: string, size: number, { headers, signal, onProgress }: Transfer): Promise<Uint8Array> {
  const response = await fetch(url, { headers, signal, redirect: "error" })
  check(response.status)
  const [reader, chunks] = [response.body?.getReader(), [] as Uint8Array[]]
  let [done, total] = [0, Number(response.headers.get("content-length")) || size]
  for (let read = await reader?.read(); read && !read.done; read = await reader?.read()) {
    chunks.push(read.value)
    done += read.value.length
    total = Math.max(total, done)
    if (total > MAX_ATTACHMENT_BYTES + TAG_BYTES) throw tooLarge()
    onProgress(done, total)
  }
  return concat(chunks)
}

/** `fetch` reports no progress of an upload in a browser. */
function putByXhr(url: string, body: Uint8Array<ArrayBuffer>, { headers, signal, onProgress }: Transfer): Promise<number> {
  return new Promise((resolve, reject) => {
    const request = new XMLHttpRequest()
    request.open("PUT", url)
    for (const [name, value] of Object.entries(headers)) request.setRequestHeader(name, value)
    request.setRequestHeader("content-type", "application/octet-stream")
    request.upload.onprogress = ({ loaded }) => onProgress(loaded, body.length)
    // XMLHttpRequest follows redirects, after a 303 with a GET, so the status may be that of a sign-in page.
    const isRedirected = () => request.responseURL && request.responseURL !== new URL(url).href
    request.onload = () => (isRedirected() ? reject(new Error(`redirected to ${request.responseURL}`)) : resolve(request.status))
    request.onerror = request.onabort = reject
    signal.addEventListener("abort", () => request.abort())
    request.send(body)
  })
}

async function putByFetch(url: string, body: Uint8Array<ArrayBuffer>, { headers, signal, onProgress }: Transfer): Promise<number> {
  let done = 0
  const pull = (stream: ReadableStreamDefaultController) => {
    onProgress(done, body.length)
    if (done === body.length) return stream.close()
    stream.enqueue(body.subarray(done, done + CHUNK_BYTES))
    done = Math.min(done + CHUNK_BYTES, body.length)
  }
  // A service worker cannot stream a body over HTTP/1.1.
  const content = typeof location === "undefined" ? { body: new ReadableStream({ pull }), duplex: "half" } : { body }
  const all = { ...headers, "content-type": "application/octet-stream", "content-length": String(body.length) }
  return (await fetch(url, { method: "PUT", headers: all, signal, redirect: "error", ...content })).status
}
