// An upload or download of ciphertext, with its attempts, its timeout and its errors.
import type { Transport } from "@connectrpc/connect"
import { concat } from "./bytes.js"
import { ConcordatError, DEVICE_REVOKED } from "./error.js"
import type { Answer, Send, Transfer } from "./http.js"
import { pause, Retries, type Turns } from "./resume.js"

/** The largest file that can be attached: 32 MiB. */
export const MAX_ATTACHMENT_BYTES = 32 * 1024 * 1024
const TAG_BYTES = 16
const IDLE_MS = 60_000
/** A smaller upload starts again if it is cut. That saves the round trip which asks where to continue. */
const RESUMABLE_BYTES = 128 * 1024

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
  /** A gateway limits how many uploads and downloads a person has at once. */
  readonly turns?: { readonly up: Turns; readonly down: Turns }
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
  const size = ciphertext.length
  /** Sends the file from `offset` on. Returns how many bytes the store has, unless that is all. */
  const send = (query: string, offset: number) =>
    watched(store, store.uploadIdleMs ?? IDLE_MS, options, async (transfer) => {
      const onProgress = (done: number) => offset < size && transfer.onProgress(offset + done, size)
      const address = query ? `${url}${url.includes("?") ? "&" : "?"}${query}` : url
      const answer = await store.send(address, ciphertext.subarray(offset) as Uint8Array<ArrayBuffer>, { ...transfer, onProgress })
      await check(store, answer)
      if (store.isGateway && answer.status === 202) return Math.min(Number(answer.header("concordat-received")) || 0, size)
      transfer.onProgress(size, size)
      return undefined
    })
  return attempts(store, store.turns?.up, options, async (retries) => {
    let [query, offset] = ["", 0]
    try {
      if (store.isGateway && size > RESUMABLE_BYTES) {
        const received = await send(`size=${size}`, size)
        if (received === undefined) return
        retries.reached(received)
        ;[query, offset] = [`size=${size}&offset=${received}`, received]
      }
    } catch (error) {
      // An older gateway takes the request for an empty file.
      if (!(error instanceof ConcordatError && error.facts.cause === "HASH_MISMATCH")) throw error
    }
    if ((await send(query, offset)) !== undefined)
      throw new ConcordatError("ATTACHMENT_UNAVAILABLE", "the store has lost the beginning of the upload: try again", {}, true)
  })
}

export function get(store: Endpoint, url: string, size: number, options: TransferOptions): Promise<Uint8Array> {
  const chunks: Uint8Array[] = []
  let done = 0
  return attempts(store, store.turns?.down, options, (retries) =>
    watched(store, IDLE_MS, options, async (transfer) => {
      const headers = done > 0 ? { ...transfer.headers, range: `bytes=${done}-` } : transfer.headers
      const answer = await store.send(url, undefined, { ...transfer, headers })
      await check(store, answer)
      // An older gateway ignores the range.
      let position = answer.status === 206 ? done : 0
      const length = Number(answer.header("content-length"))
      const end = length && position + length
      let total = end || size
      for await (const chunk of answer.body) {
        if (position + chunk.length > done) chunks.push(chunk.subarray(done - position))
        position += chunk.length
        done = Math.max(done, position)
        total = Math.max(total, done)
        if (total > MAX_ATTACHMENT_BYTES + TAG_BYTES) throw tooLarge()
        if (store.isGateway && size > 0 && done > size + TAG_BYTES)
          throw new ConcordatError("ATTACHMENT_INVALID", "the file is larger than its `size` says: ask the sender to send it again")
        retries.reached(done)
        transfer.onProgress(done, total)
        // After the last byte, a failure would lead to a request for an empty range.
        if (store.isGateway && position === end && done === size + TAG_BYTES) break
      }
      // Node.js ends a stream that was cut without an error. A proxy that compresses makes the length differ too.
      if (done < Math.min(end, size + TAG_BYTES)) throw new Error("the download was cut short")
      return concat(chunks)
    }),
  )
}

/** Repeats `attempt` while that is worth it. An app's own store gets one, because nothing is known about it. */
async function attempts<T>(store: Endpoint, turns: Turns | undefined, { signal }: TransferOptions, attempt: (retries: Retries) => Promise<T>) {
  const [endTurn, retries] = [await turns?.take(signal), new Retries()]
  try {
    for (;;) {
      try {
        return await attempt(retries)
      } catch (error) {
        const ms = store.isGateway && !signal?.aborted && error instanceof ConcordatError ? retries.pauseAfter(error) : undefined
        if (ms === undefined) throw error
        await pause(ms, signal)
      }
    }
  } finally {
    endTurn?.()
  }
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
