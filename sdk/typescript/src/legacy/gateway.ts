// Calls that are made again, and streams that notice when nobody is there any more.
import { type CallOptions, type Client, createClient, type Transport } from "@connectrpc/connect"
import { Gateway as GatewayService } from "../../gen/concordat/gateway/v1/gateway_pb.js"
import { People } from "../../gen/concordat/gateway/v1/people_pb.js"
import { concat, randomBytes } from "../bytes.js"
import { ConcordatError, toConcordatError } from "../error.js"
import { Backoff, SILENCE_MS, sleep } from "../gateway.js"
import type { OwnedState } from "../ownership.js"

export type Api = Client<typeof GatewayService>

const CALL_TIMEOUT_MS = 20_000
/** How long creating a group waits for the gateway to name a shard, unless the app has named a region. */
const NEW_ID_WAIT_MS = 2_000
const RANDOM_ID_BYTES = 16
/** The maximum number of invitees in one ListGoneMembers request. */
const ASKED_INVITEES = 64

export class Gateway {
  readonly #api: Api
  readonly #people: Client<typeof People>
  readonly patienceMs: number
  /** Whether another token may be had after one was refused. */
  readonly #renewsToken: boolean
  readonly #closed: AbortSignal
  readonly #state: OwnedState

  constructor(transport: Transport, patienceMs: number, renewsToken: boolean, closed: AbortSignal, state: OwnedState) {
    this.#api = createClient(GatewayService, transport)
    this.#people = createClient(People, transport)
    this.patienceMs = patienceMs
    this.#renewsToken = renewsToken
    this.#closed = closed
    this.#state = state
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
      await this.#state.verify().catch(() => this.#state.lost.throwIfAborted())
      try {
        return await make(this.#api, { signal: this.#closed, timeoutMs: CALL_TIMEOUT_MS })
      } catch (cause) {
        this.#state.lost.throwIfAborted()
        const error = toConcordatError(cause)
        if (this.#closed.aborted || !this.isWorthRepeating(error) || givesUpOn.includes(error.reason) || Date.now() > deadline) throw error
        await backoff.pause(error.retryAfterMs, this.#closed)
      }
    }
  }

  /** Those of `invitees` that have been in the group, and are out now. An older gateway names none. */
  async formerMembers(groupId: Uint8Array, invitees: Uint8Array[]): Promise<Uint8Array[]> {
    const former: Uint8Array[] = []
    for (let first = 0; first < invitees.length; first += ASKED_INVITEES) {
      const request = { groupId, invitees: invitees.slice(first, first + ASKED_INVITEES) }
      try {
        former.push(...(await this.call((_, options) => this.#people.listGoneMembers(request, options))).formerMembers)
      } catch (cause) {
        if (this.isWorthRepeating(toConcordatError(cause))) throw cause
      }
    }
    return former
  }

  /** A random id that places a group in a region, or in the gateway's. Only its tag, which names the shard, is taken from the gateway. */
  async newGroupId(region: string | undefined): Promise<Uint8Array> {
    if (region === "") throw new ConcordatError("MALFORMED", "`region` is empty: name one, or omit it")
    const options = { signal: this.#closed, timeoutMs: region ? CALL_TIMEOUT_MS : NEW_ID_WAIT_MS }
    try {
      const { groupId } = await this.#api.newGroupId({ region: region ?? "" }, options)
      return concat([randomBytes(RANDOM_ID_BYTES), groupId.subarray(RANDOM_ID_BYTES)])
    } catch (cause) {
      if (region) throw toConcordatError(cause)
      return randomBytes(RANDOM_ID_BYTES)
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
