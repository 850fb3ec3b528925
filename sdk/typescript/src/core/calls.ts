// Makes the core's calls, through any transport of Connect.
import { fromBinary, isMessage, toBinary } from "@bufbuild/protobuf"
import { Code, ConnectError, type Transport } from "@connectrpc/connect"
import { DimlsGroups } from "../../gen/concordat/gateway/v1/dimls_pb.js"
import { Gateway, ListenRequestSchema } from "../../gen/concordat/gateway/v1/gateway_pb.js"
import { People } from "../../gen/concordat/gateway/v1/people_pb.js"
import { ErrorInfoSchema } from "../../gen/google/rpc/error_details_pb.js"
import { toBytes } from "../bytes.js"
import { type ConcordatError, DEVICE_REVOKED, toConcordatError } from "../error.js"
import { SILENCE_MS } from "../gateway.js"
import { gatewayStore, put } from "../transfers.js"
import { type Call, toInfo } from "./protocol.js"
import type { Input } from "./types.js"

/** Messages of one stream that the core has been given and has not read. It stores them together. */
const WINDOW = { messages: 512, bytes: 1 << 20 }
const TOKEN_PAUSE_MS = 100
/** How the subscription of one group ends when this client is out of it or has lost its place. The core tells that as `left` or `missed`. */
const TOLD_BY_CORE = ["PERMISSION_DENIED", "GROUP_CLOSED", "PRUNED", "CURSOR_AHEAD", "CURSOR_MISMATCH"]

interface Running {
  readonly stop: AbortController
  /** The size of each such message. */
  readonly unread: number[]
  unreadBytes: number
  wake?: () => void
}

export class Calls {
  readonly #running = new Map<number, Running>()
  /** Settles when the gateway has answered the newest `Listen` that can be changed. */
  #listening: Promise<unknown> = Promise.resolve()
  #newest = 0
  /** The newest call when a token was rejected, until a later call is answered. */
  #beforeRenewal: number | undefined

  constructor(
    private readonly transport: Transport,
    /** Another token may be had after one was refused. */
    private readonly renewsToken: boolean,
    private readonly give: (input: Input) => void,
    /** Nobody waits for a stream, so nobody else would hear that it has failed. */
    private readonly report: (error: ConcordatError) => void,
  ) {}

  async make(call: Call): Promise<void> {
    const running: Running = { stop: new AbortController(), unread: [], unreadBytes: 0 }
    this.#running.set(call.call, running)
    this.#newest = call.call
    const isUpload = call.path.startsWith("/attachments/")
    try {
      await (isUpload ? this.#upload(call, running) : this.#receive(call, running))
      if (this.#running.delete(call.call)) this.give({ type: "end", call: call.call, failure: undefined })
    } catch (cause) {
      if (!this.#running.delete(call.call)) return
      if (isUpload) return this.fail(call.call, toConcordatError(cause))
      const error = toConcordatError(ConnectError.from(cause))
      const isTold = call.path === `/${Gateway.typeName}/${Gateway.method.subscribe.name}` && TOLD_BY_CORE.includes(error.reason)
      // A gateway without a cluster has no inbox.
      const isExpected = error.reason === "UNIMPLEMENTED" && /(Inbox|Welcomes)$/.test(call.path)
      if (!this.#isRenewal(call.call, error) && call.timeoutMs === undefined && !isTold && !isExpected) this.report(error)
      this.fail(call.call, error)
    }
  }

  /** Tells the core that a call has failed. */
  fail(call: number, error: ConcordatError): void {
    const status = error.cause instanceof ConnectError ? error.cause : undefined
    const code = status?.code ?? Code.Unavailable
    const retryAfterMs = code === Code.Unauthenticated && this.renewsToken && error.reason !== DEVICE_REVOKED ? TOKEN_PAUSE_MS : error.retryAfterMs
    const isFromGateway = status !== undefined && status.findDetails(ErrorInfoSchema).length > 0
    this.give({ type: "end", call, failure: { error: { ...toInfo(error), retryAfterMs }, code, isFromGateway } })
  }

  consumed(call: number, messages: number): void {
    const running = this.#running.get(call)
    if (!running) return
    for (const bytes of running.unread.splice(0, messages)) running.unreadBytes -= bytes
    running.wake?.()
  }

  cancel(call: number): void {
    const running = this.#running.get(call)
    this.#running.delete(call)
    running?.stop.abort()
    running?.wake?.()
  }

  /** Ends all calls as a lost connection does. */
  failAll(error: ConcordatError): void {
    for (const call of this.#running.keys()) {
      this.cancel(call)
      this.fail(call, error)
    }
  }

  cancelAll(): void {
    for (const call of this.#running.keys()) this.cancel(call)
  }

  /** Every stream ends when its token expires. That is a problem only if the next token is rejected too. */
  #isRenewal(call: number, { reason }: ConcordatError): boolean {
    if (reason !== "UNAUTHENTICATED" || !this.renewsToken) return false
    this.#beforeRenewal ??= this.#newest
    return call <= this.#beforeRenewal
  }

  #answer(call: number, message: Uint8Array): void {
    if (call > (this.#beforeRenewal ?? call)) this.#beforeRenewal = undefined
    this.give({ type: "answer", call, message })
  }

  /** The path is `/attachments/HASH/GROUP`. Each answer is the number of bytes sent so far. */
  async #upload({ call, path, message, device }: Call, { stop }: Running): Promise<void> {
    const [, , hash, group] = path.split("/")
    const store = gatewayStore(this.transport, { "concordat-device": device, "concordat-group": group })
    const onProgress = (done: number) => this.give({ type: "answer", call, message: toBytes(String(done)) })
    await put(store, `${store.url}/${hash}?renew`, message, { signal: stop.signal, onProgress })
  }

  async #receive({ call, path, message, timeoutMs, device }: Call, running: Running): Promise<void> {
    const method = [...Gateway.methods, ...DimlsGroups.methods, ...People.methods].find(({ parent, name }) => path === `/${parent.typeName}/${name}`)
    if (!method) throw new ConnectError(`there is no call ${path}`, Code.Unimplemented)
    const [request, { signal }] = [fromBinary(method.input, message), running.stop]
    const header = device === undefined ? {} : { "concordat-device": device }
    // If it overtook its stream, each of its groups would get a stream of its own, and a browser has only six.
    if (method === Gateway.method.changeListen) await this.#listening
    if (method.methodKind === "unary") {
      const answer = await this.transport.unary({ ...method, methodKind: "unary" }, signal, timeoutMs, header, request)
      return this.#answer(call, toBinary(method.output, answer.message))
    }
    const requests = (async function* () {
      yield request
    })()
    const silence = () => setTimeout(() => running.stop.abort(new ConnectError("a stream has fallen silent", Code.Unavailable)), SILENCE_MS)
    let timer = silence()
    try {
      const answers = this.transport.stream({ ...method, methodKind: "server_streaming" }, signal, undefined, header, requests)
      if (isMessage(request, ListenRequestSchema) && request.listenId.length > 0) this.#listening = answers.catch(() => {})
      for await (const answer of (await answers).message) {
        clearTimeout(timer)
        const bytes = toBinary(method.output, answer)
        this.#answer(call, bytes)
        running.unread.push(bytes.length)
        running.unreadBytes += bytes.length
        while ((running.unread.length >= WINDOW.messages || running.unreadBytes >= WINDOW.bytes) && !signal.aborted) {
          await new Promise<void>((resolve) => {
            running.wake = resolve
          })
        }
        timer = silence()
      }
    } finally {
      clearTimeout(timer)
    }
  }
}
