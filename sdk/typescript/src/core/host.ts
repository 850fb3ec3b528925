// Runs the core on a store and a transport. What a step has written is stored before anything that it has said is passed on.
//
// The store has the key "identity" with the format, and an SQLite database in blocks: "block/" and the block's number in 8 hex digits.
import { create, fromBinary, toBinary } from "@bufbuild/protobuf"
import type { Transport } from "@connectrpc/connect"
import { IdentitySchema } from "../../gen/concordat/client/v1/state_pb.js"
import { concat, isEqual, nameOf, toBytes } from "../bytes.js"
import { ConcordatError, STATE_UNWRITABLE, toConcordatError } from "../error.js"
import { Backoff } from "../gateway.js"
import type { ClientOptions } from "../options.js"
import { clientIdOf } from "../people.js"
import type { Store } from "../store.js"
import { Calls } from "./calls.js"
import { type Instance, instantiate } from "./instance.js"
import { type Core, closedError, problem, type Step, type Tell, toError } from "./protocol.js"
import type { Input, Output, Request } from "./types.js"

const FORMAT = 2
const BLOCK = "block/"
/** Never has a value. Deleting anything makes a store drop the old values that it may still have. */
const ERASED = "erased"

const keyOf = (block: number) => BLOCK + block.toString(16).padStart(8, "0")
/** The core takes whole numbers only. */
const whole = (number: number, least: number, most = Number.MAX_SAFE_INTEGER) => Math.min(Math.max(Math.ceil(number), least), most)

export class Host implements Core {
  readonly #store: Store
  readonly #tell: Tell
  readonly #calls: Calls
  readonly #stopped = new AbortController()
  readonly #asked = new Map<number, { resolve(value: unknown): void; reject(error: Error): void }>()
  #instance: Instance | undefined
  #lastNumber = 0
  #inputs: Input[] = []
  #unstored = new Map<string, Uint8Array | undefined>()
  /** What waits for `#unstored`. */
  #held: Output[] = []
  #storing: Promise<void> | undefined
  #closing: Promise<void> | undefined

  private constructor(store: Store, transport: Transport, { token }: ClientOptions, tell: Tell) {
    this.#store = store
    this.#tell = tell
    const report = (error: ConcordatError) => tell(problem(error))
    this.#calls = new Calls(transport, typeof token === "function", (input) => this.#give(input), report)
  }

  /** Takes the store over, and closes it also if this fails. `abandoned` stops the core at once, as a crash would. */
  static async open(store: Store, transport: Transport, options: ClientOptions, tell: Tell, abandoned?: AbortSignal): Promise<Host> {
    const host = new Host(store, transport, options, tell)
    abandoned?.addEventListener("abort", () => host.#stop(closedError()))
    try {
      abandoned?.throwIfAborted()
      await host.#open(options)
      return host
    } catch (error) {
      await host.#stop(closedError())
      await store.close()
      throw error
    }
  }

  async #open(options: ClientOptions): Promise<void> {
    const id = toBytes(clientIdOf(options))
    const stored = await this.#store.get("identity")
    const identity = stored ? fromBinary(IdentitySchema, stored) : create(IdentitySchema, { format: FORMAT, clientId: id, engine: "openmls" })
    const refuse = (why: string) => new ConcordatError("STATE_UNKNOWN", `this state ${why}`)
    if (identity.format !== FORMAT) throw refuse(`has format ${identity.format}, and this version reads up to ${FORMAT}: use a newer one`)
    if (!isEqual(identity.clientId, id)) throw refuse(`is that of ${nameOf(identity.clientId)}, not of ${nameOf(id)}: choose another state`)
    const blocks = await this.#store.list(BLOCK)
    if (blocks.some(([key], number) => key !== keyOf(number)) || (stored && blocks.length === 0)) {
      throw new ConcordatError("STATE_DAMAGED", "a part of this state is missing: restore it from a copy, or begin with a new one")
    }
    const settings = {
      id,
      patienceMs: whole(options.patienceMs ?? 30_000, 0),
      keyPackages: whole(options.keyPackages ?? 20, 0, 2 ** 31),
      keyLifetimeMs: options.keyLifetimeMs === undefined ? undefined : whole(options.keyLifetimeMs, 1),
      keptMessages: whole(options.keptMessages ?? 10_000, 1),
      asks: options.invitations === "ask",
      accountKey: options.accountKey,
    }
    if (!stored && (id.length < 1 || id.length > 128)) throw new ConcordatError("MALFORMED", `a client's id has 1 to 128 bytes, not ${id.length}`)
    if (!stored) this.#unstored.set("identity", toBinary(IdentitySchema, identity))
    this.#instance = await instantiate((step) => this.#take(step))
    await this.#ask((number) => ({ type: "open", number, file: concat(blocks.map(([, block]) => block)), settings }))
  }

  async request(request: Request): Promise<unknown> {
    if (this.#closing) throw closedError()
    return this.#ask((number) => ({ type: "request", number, request }))
  }

  close(): Promise<void> {
    this.#closing ??= (async () => {
      // What fails here is done after the next `connect`.
      await this.#ask((number) => ({ type: "request", number, request: { type: "stop" } })).catch(() => {})
      await this.#stop(closedError())
      await this.#store.close()
    })()
    return this.#closing
  }

  #ask(input: (number: number) => Input): Promise<unknown> {
    return new Promise((resolve, reject) => {
      this.#stopped.signal.throwIfAborted()
      this.#asked.set(++this.#lastNumber, { resolve, reject })
      this.#give(input(this.#lastNumber))
    })
  }

  #give(input: Input): void {
    if (this.#inputs.push(input) > 1) return
    queueMicrotask(() => {
      const inputs = this.#inputs
      this.#inputs = []
      this.#instance?.step(inputs)
    })
  }

  #take(step: Step): void {
    if (this.#stopped.signal.aborted) return
    if ("crash" in step) {
      const error = new ConcordatError("INTERNAL", `the client has crashed (${step.crash}); its state is intact: close it, and connect again`)
      this.#tell(problem(error))
      return void this.#stop(error)
    }
    for (const [number, block] of step.blocks) this.#unstored.set(keyOf(number), block)
    if (step.erases) this.#unstored.set(ERASED, undefined)
    for (const output of step.outputs) this.#held.push(output)
    this.#storing ??= Promise.resolve().then(() => this.#storeAndPassOn())
  }

  async #storeAndPassOn(): Promise<void> {
    const backoff = new Backoff()
    while (this.#held.length > 0 || this.#unstored.size > 0) {
      const [changes, outputs] = [this.#unstored, this.#held]
      this.#unstored = new Map()
      this.#held = []
      try {
        if (changes.size > 0) await this.#store.write(changes)
      } catch (cause) {
        if (this.#stopped.signal.aborted) break
        this.#unstored = new Map([...changes, ...this.#unstored])
        this.#held = this.#refuse([...outputs, ...this.#held], cause)
        await backoff.pause(0, this.#stopped.signal)
        continue
      }
      backoff.reset()
      if (!this.#stopped.signal.aborted) for (const output of outputs) this.#passOn(output)
    }
    this.#storing = undefined
  }

  /** Nobody is kept waiting for a store that fails. Returns what is still to be told once it works again. */
  #refuse(outputs: Output[], cause: unknown): Output[] {
    const found = toConcordatError(cause)
    const message = `the state cannot be written: ${found.message}; check the disk and its free space`
    const error = found.reason === "STATE_DAMAGED" ? found : new ConcordatError(STATE_UNWRITABLE, message, {}, true, 0, { cause })
    this.#tell(problem(error))
    this.#rejectAll(error)
    return outputs.filter((output) => {
      if (output.type === "call") this.#calls.fail(output.call, error)
      else if (output.type === "cancel") this.#calls.cancel(output.call)
      else return output.type !== "reply" && output.type !== "failed"
      return false
    })
  }

  #passOn(output: Output): void {
    if (output.type === "call") void this.#calls.make(output)
    else if (output.type === "cancel") this.#calls.cancel(output.call)
    else if (output.type === "consumed") this.#calls.consumed(output.call, output.messages)
    else if (output.type === "reply" || output.type === "failed") {
      const asked = this.#asked.get(output.number)
      this.#asked.delete(output.number)
      if (output.type === "reply") asked?.resolve(output.value)
      else asked?.reject(toError(output.failure))
    } else this.#tell(output)
  }

  #rejectAll(error: ConcordatError): void {
    for (const { reject } of this.#asked.values()) reject(error)
    this.#asked.clear()
  }

  async #stop(error: ConcordatError): Promise<void> {
    this.#stopped.abort(error)
    this.#instance?.stop()
    this.#instance = undefined
    this.#calls.cancelAll()
    this.#rejectAll(error)
    await this.#storing
  }
}
