// One upload or download of ciphertext, with its timeout and its errors.
import type { Transport } from "@connectrpc/connect"
import { concat } from "./bytes.js"
import { ConcordatError, DEVICE_REVOKED } from "./error.js"
import type { Answer, Send, Transfer } from "./http.js"

/** The largest file that can be attached: 32 MiB. */
export const MAX_ATTACHMENT_BYTES = 32 * 1024 * 1024
const TAG_BYTES = 16
const IDLE_MS = 60_000

/** How to follow and cancel an upload or download. */
export interface TransferOptions {
  /** Receives the number of bytes that were transferred, and their total. */
  readonly onProgress?: (done: number, total: number) => void
  /** Cancels the transfer, which then fails with the signal's reason. */
  readonly signal?: AbortSignal
}

/** How a store is reached. */
export interface Endpoint {
  readonly url: string
  readonly send: Send
  /** How long an upload may show no progress. */
  readonly uploadIdleMs?: number
  /** Then the form of its responses is known, and a download ends when it exceeds the size that its sender has named. */
  readonly isGateway?: boolean
  headers(): Promise<Record<string, string>>
}

/** The store of the gateway behind each transport that `connect` has made. */
export const gatewayStores = new WeakMap<Transport, Endpoint>()

/** With `more` as further headers, unless they are empty. */
export function gatewayStore(transport: Transport | undefined, more: Record<string, string | undefined>): Endpoint {
  const store = transport && gatewayStores.get(transport)
  const message = "a client with a transport of its own does not know the gateway's store: pass an address to attachmentStore()"
  if (!store) throw new ConcordatError("ATTACHMENT_UNAVAILABLE", message, { cause: "NO_STORE" })
  const given = Object.entries(more).filter((entry): entry is [string, string] => Boolean(entry[1]))
  // Buffers take half a megabyte at once, and nothing seems to move while a slow line drains them.
  return {
    ...store,
    uploadIdleMs: 3 * IDLE_MS,
    isGateway: true,
    headers: async () => ({ ...(await store.headers()), ...Object.fromEntries(given) }),
  }
}

export const tooLarge = () =>
  new ConcordatError("TOO_LARGE", `an attachment has at most ${MAX_ATTACHMENT_BYTES} bytes: send a smaller file, or a link`)

export function put(store: Endpoint, url: string, ciphertext: Uint8Array, options: TransferOptions): Promise<void> {
  return watched(store, store.uploadIdleMs ?? IDLE_MS, options, async (transfer) => {
    await check(store, await store.send(url, ciphertext as Uint8Array<ArrayBuffer>, transfer))
    transfer.onProgress(ciphertext.length, ciphertext.length)
  })
}

export function get(store: Endpoint, url: string, size: number, options: TransferOptions): Promise<Uint8Array> {
  return watched(store, IDLE_MS, options, async (transfer) => {
    const [answer, chunks] = [await store.send(url, undefined, transfer), [] as Uint8Array[]]
    await check(store, answer)
    const length = Number(answer.header("content-length"))
    let [done, total] = [0, length || size]
    for await (const chunk of answer.body) {
      chunks.push(chunk)
      done += chunk.length
      total = Math.max(total, done)
      if (total > MAX_ATTACHMENT_BYTES + TAG_BYTES) throw tooLarge()
      if (store.isGateway && size > 0 && done > size + TAG_BYTES)
        throw new ConcordatError("ATTACHMENT_INVALID", "the file is larger than its `size` says: ask the sender to send it again")
      transfer.onProgress(done, total)
    }
    // Node.js ends a stream that was cut without an error. A proxy that compresses makes the length differ too.
    if (done < Math.min(length, size + TAG_BYTES)) throw new Error("the download was cut short")
    return concat(chunks)
  })
}

async function watched<T>(
  store: Endpoint,
  idleMs: number,
  { onProgress, signal }: TransferOptions,
  run: (transfer: Transfer) => Promise<T>,
): Promise<T> {
  const headers = await store.headers()
  signal?.throwIfAborted()
  const stop = new AbortController()
  const abort = () => stop.abort()
  signal?.addEventListener("abort", abort)
  let idle = setTimeout(abort, idleMs)
  let hasBegun = false
  const progress = (done: number, total: number) => {
    if (stop.signal.aborted) return
    hasBegun ||= done > 0 && done < total
    clearTimeout(idle)
    idle = setTimeout(abort, idleMs)
    onProgress?.(done, total)
  }
  try {
    return await run({ headers, signal: stop.signal, onProgress: progress })
  } catch (cause) {
    signal?.throwIfAborted()
    if (cause instanceof ConcordatError) throw cause
    const message = hasBegun
      ? "the transfer was interrupted: check the network and the store, and try again"
      : "the attachment store cannot be reached, or redirects: check its address, the network and, in a browser, its CORS headers"
    throw new ConcordatError("ATTACHMENT_UNAVAILABLE", message, {}, true, 0, { cause })
  } finally {
    abort()
    clearTimeout(idle)
    signal?.removeEventListener("abort", abort)
  }
}

async function check({ isGateway }: Endpoint, { status, header, body }: Answer): Promise<void> {
  const [type, cause] = [header("content-type"), header("concordat-reason")]
  // A gateway without attachments answers with 200, as to an unknown gRPC call.
  if (type?.startsWith("application/grpc") && (header("grpc-status") ?? "12") === "12") {
    const message = "this gateway serves no attachments, or a proxy has no route to them: upgrade it, or check the route"
    throw new ConcordatError("ATTACHMENT_UNAVAILABLE", message, { cause: "NO_STORE" })
  }
  if (status >= 200 && status < 300 && (!isGateway || type === "application/octet-stream")) return
  if (isGateway && !cause)
    throw new ConcordatError("ATTACHMENT_UNAVAILABLE", `a proxy has answered ${status}: it has to pass on GET and PUT of /attachments/`, {}, true)
  let message = `the attachment store has answered ${status}: check its address, its token and its limits`
  if (!cause) throw new ConcordatError("ATTACHMENT_UNAVAILABLE", message, {}, status >= 500 || status === 429)
  for await (const chunk of body) {
    message = new TextDecoder().decode(chunk.subarray(0, 1024)).trim() || message
    break
  }
  const reason = cause === DEVICE_REVOKED || cause === "UNAUTHENTICATED" ? cause : "ATTACHMENT_UNAVAILABLE"
  // After a 404, a site may still announce the file.
  throw new ConcordatError(reason, message, { cause }, [404, 408, 429, 503].includes(status), 1000 * Number(header("retry-after")) || 0)
}
