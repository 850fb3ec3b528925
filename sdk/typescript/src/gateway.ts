// The way to a gateway: calls that are made again, and streams that notice when nobody is there any more.
import { type CallOptions, type Client, createClient, type Interceptor, type Transport } from "@connectrpc/connect"
import { Gateway as GatewayService } from "../gen/concordat/gateway/v1/gateway_pb.js"
import { toBytes } from "./bytes.js"
import { type ConcordatError, toConcordatError } from "./error.js"

export type Api = Client<typeof GatewayService>

/** Proves who calls: a JWT, or what returns a valid one whenever it is asked. */
export type Token = string | (() => string | Promise<string>)

const CALL_TIMEOUT_MS = 20_000
const FIRST_PAUSE_MS = 50
const LONGEST_PAUSE_MS = 5_000
/** A stream that has been silent for so long is opened again, because not every network says when it is gone. */
const SILENCE_MS = 5 * 60_000

/** Names the client in every call. Without a token the gateway has to be one for development, which believes the name. */
export function identify(id: string | Uint8Array, token: Token | undefined): Interceptor {
  const name = btoa(String.fromCharCode(...toBytes(id))).replace(/=+$/, "")
  return (next) => async (request) => {
    if (token === undefined) request.header.set("concordat-client-bin", name)
    else request.header.set("authorization", `Bearer ${(typeof token === "string" ? token : await token()).trim()}`)
    return next(request)
  }
}

/** Pauses that grow, each drawn at random, so that clients that failed together do not come back together. */
export class Backoff {
  #next = FIRST_PAUSE_MS

  reset(): void {
    this.#next = FIRST_PAUSE_MS
  }

  async pause(atLeastMs = 0, signal?: AbortSignal): Promise<void> {
    const span = this.#next
    this.#next = Math.min(2 * span, LONGEST_PAUSE_MS)
    await sleep(Math.min(atLeastMs, LONGEST_PAUSE_MS) + span * (0.5 + Math.random()), signal)
  }
}

/** Ends early, and without an error, when `signal` is aborted. */
export function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    if (signal?.aborted) return resolve()
    const end = () => {
      clearTimeout(timer)
      signal?.removeEventListener("abort", end)
      resolve()
    }
    const timer = setTimeout(end, ms)
    signal?.addEventListener("abort", end)
  })
}

export class Gateway {
  readonly #api: Api
  readonly patienceMs: number
  /** Whether another token may be had after one was refused. */
  readonly #renewsToken: boolean
  readonly #closed: AbortSignal

  constructor(transport: Transport, patienceMs: number, renewsToken: boolean, closed: AbortSignal) {
    this.#api = createClient(GatewayService, transport)
    this.patienceMs = patienceMs
    this.#renewsToken = renewsToken
    this.#closed = closed
  }

  /** Whether a call that ended so is worth making again. */
  isWorthRepeating(error: ConcordatError): boolean {
    return error.isTemporary || (error.reason === "UNAUTHENTICATED" && this.#renewsToken)
  }

  /** Waits, but not longer than the client is open. */
  pause(ms: number): Promise<void> {
    return sleep(ms, this.#closed)
  }

  /** Makes a call until it has an answer, for as long as the client's patience lasts. All calls are ones that may be made again. */
  async call<T>(make: (api: Api, options: CallOptions) => Promise<T>, givesUpOn: readonly string[] = []): Promise<T> {
    const backoff = new Backoff()
    const deadline = Date.now() + this.patienceMs
    for (;;) {
      try {
        return await make(this.#api, { signal: this.#closed, timeoutMs: CALL_TIMEOUT_MS })
      } catch (cause) {
        const error = toConcordatError(cause)
        if (this.#closed.aborted || !this.isWorthRepeating(error) || givesUpOn.includes(error.reason) || Date.now() > deadline) throw error
        await backoff.pause(error.retryAfterMs, this.#closed)
      }
    }
  }

  /** What a stream brings. It ends without an error when it has been silent for too long, or when `signal` is aborted. */
  async *stream<T>(open: (api: Api, options: CallOptions) => AsyncIterable<T>, signal: AbortSignal): AsyncGenerator<T> {
    const silence = new AbortController()
    const stop = () => silence.abort()
    let timer = setTimeout(stop, SILENCE_MS)
    signal.addEventListener("abort", stop)
    try {
      if (signal.aborted) return
      for await (const event of open(this.#api, { signal: silence.signal })) {
        clearTimeout(timer)
        yield event
        timer = setTimeout(stop, SILENCE_MS)
      }
    } catch (cause) {
      if (!silence.signal.aborted) throw toConcordatError(cause)
    } finally {
      clearTimeout(timer)
      signal.removeEventListener("abort", stop)
      stop()
    }
  }
}
