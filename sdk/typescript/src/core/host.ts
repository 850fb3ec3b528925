// Runs the core on a store and a transport. What a step has written is stored before anything that it has said is passed on.
// A step that has written nothing waits for a check that this client still owns the state.
import type { Transport } from "@connectrpc/connect"
import { concat, toBytes } from "../bytes.js"
import { ConcordatError, STATE_UNWRITABLE, toConcordatError } from "../error.js"
import { Backoff } from "../gateway.js"
import type { ClientOptions } from "../options.js"
import type { OwnedState } from "../ownership.js"
import { clientIdOf } from "../people.js"
import { Calls } from "./calls.js"
import { instantiate } from "./instance.js"
import { OPENING, pageKey } from "./layout.js"
import { decodeOpening } from "./opening.js"
import { Progress } from "./progress.js"
import { type Core, closedError, OFFLINE, onlyReads, problem, type Tell, toError } from "./protocol.js"
import type { Instance, Report } from "./runner.js"
import { checked, openStored } from "./stored.js"
import type { Input, Output, Request } from "./types.js"

const READS_AT_ONCE = 64
/** Calls fail after so many, although they still take effect. */
const READ_ATTEMPTS = 3

/** The core takes whole numbers only. */
const whole = (number: number, least: number, most = Number.MAX_SAFE_INTEGER) => Math.min(Math.max(Math.ceil(number), least), most)

const isAnswer = (output: Output) => output.type === "reply" || output.type === "failed"

interface Asked {
  /** It is answered also while changes cannot be stored. */
  readonly needsNoWrite: boolean
  resolve(value: unknown): void
  reject(error: Error): void
}

export class Host implements Core {
  readonly #store: OwnedState
  readonly #tell: Tell
  readonly #calls: Calls
  readonly #progress = new Progress((progress) => this.#tell({ type: "progress", progress }))
  readonly #stopped = new AbortController()
  readonly #asked = new Map<number, Asked>()
  #instance: Instance | undefined
  #lastNumber = 0
  #isOpen = false
  /** The store had a database already, so opening it promises nothing new. */
  #isExisting = false
  readonly #inputs: Input[] = []
  /** Inputs wait while the core works, so that it takes them in one step. */
  #isStepping = false
  #unstored = new Map<string, Uint8Array | undefined>()
  /** False if `#unstored` is only a checkpoint. */
  #hasNews = false
  /** What the store is writing. */
  #writing = new Map<string, Uint8Array | undefined>()
  /** What waits for `#unstored`. */
  #held: Output[] = []
  #storing: Promise<void> | undefined
  /** A write has failed, and is about to be repeated. */
  #isPausing = false
  #closing: Promise<void> | undefined

  private constructor(store: OwnedState, transport: Transport, { token }: ClientOptions, tell: Tell) {
    this.#store = store
    this.#tell = tell
    const report = (error: ConcordatError) => tell(problem(error))
    this.#calls = new Calls(transport, typeof token === "function", (input) => this.#give(input), report)
  }

  /** Takes the store over, and closes it also if this fails. `abandoned` stops the core at once, as a crash would. */
  static async open(store: OwnedState, transport: Transport, options: ClientOptions, tell: Tell, abandoned?: AbortSignal): Promise<Host> {
    const host = new Host(store, transport, options, tell)
    abandoned?.addEventListener("abort", () => host.#stop(closedError()))
    store.lost.addEventListener("abort", () => host.#lose(store.lost.reason))
    try {
      abandoned?.throwIfAborted()
      await host.#open(options)
      return host
    } catch (error) {
      await host.#stop(closedError())
      await store.close()
      throw store.lost.reason ?? error
    }
  }

  async #open(options: ClientOptions): Promise<void> {
    const id = toBytes(clientIdOf(options))
    const { size, changes } = await openStored(this.#store, id, this.#progress.ofConversion)
    this.#unstored = new Map(changes)
    this.#isExisting = size > 0
    const settings = {
      id,
      cipherSuite: options.cipherSuite,
      patienceMs: whole(options.patienceMs ?? 30_000, 0),
      keyPackages: whole(options.keyPackages ?? 20, 0, 2 ** 31),
      keyLifetimeMs: options.keyLifetimeMs === undefined ? undefined : whole(options.keyLifetimeMs, 1),
      keptMessages: whole(options.keptMessages ?? 100_000, 1),
      asks: options.invitations === "ask",
      accountKey: options.accountKey,
    }
    const read = (first: number, count: number) => this.#read(Array.from({ length: count }, (_, index) => first + index))
    const numbers = decodeOpening(size, await this.#store.get(OPENING))
    const prefetched = { numbers, pages: await this.#read(numbers) }
    this.#instance = await instantiate({ size, prefetched, read, report: (report) => this.#take(report) }, this.#stopped.signal)
    await this.#ask((number) => ({ type: "open", number, settings }), this.#isExisting)
    this.#isOpen = true
    this.#progress.finish()
  }

  /** The core is in the middle of a step, and cannot do anything else until it has these pages. */
  async #read(numbers: number[]): Promise<Uint8Array> {
    const keys = numbers.map(pageKey)
    const [backoff, pages] = [new Backoff(), [] as Uint8Array[]]
    for (let failures = 0; ; await backoff.pause(0, this.#stopped.signal)) {
      this.#stopped.signal.throwIfAborted()
      try {
        while (pages.length < keys.length) {
          const read = async (key: string) => checked(this.#unstored.get(key) ?? this.#writing.get(key) ?? (await this.#store.get(key)))
          pages.push(...(await Promise.all(keys.slice(pages.length, pages.length + READS_AT_ONCE).map(read))))
        }
        return concat(pages)
      } catch (cause) {
        this.#stopped.signal.throwIfAborted()
        if (++failures < READ_ATTEMPTS) continue
        const error = this.#report("read", cause)
        this.#reject(error)
        if (error.reason === "STATE_DAMAGED" || !this.#isOpen) this.#giveUp(error)
      }
    }
  }

  async request(request: Request): Promise<unknown> {
    if (this.#closing) throw closedError()
    const needsNoWrite = onlyReads(request) || (request.type === "start" && this.#isExisting)
    const asked = this.#ask((number) => ({ type: "request", number, request }), needsNoWrite)
    if (request.type === "networkChanged") this.#calls.failAll(new ConcordatError("UNAVAILABLE", "the network has changed", {}, true))
    return asked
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

  #ask(input: (number: number) => Input, needsNoWrite = false): Promise<unknown> {
    return new Promise((resolve, reject) => {
      this.#stopped.signal.throwIfAborted()
      this.#asked.set(++this.#lastNumber, { needsNoWrite, resolve, reject })
      this.#give(input(this.#lastNumber))
    })
  }

  #give(input: Input): void {
    if (this.#inputs.push(input) === 1) queueMicrotask(() => this.#step())
  }

  #step(): void {
    if (this.#isStepping || this.#inputs.length === 0) return
    this.#isStepping = true
    this.#instance?.step(this.#inputs.splice(0))
  }

  #take(step: Report): void {
    if (this.#stopped.signal.aborted) return
    if ("crash" in step) {
      const error = new ConcordatError("INTERNAL", `the client has crashed (${step.crash}); its state is intact: close it, and connect again`)
      this.#tell(problem(error))
      this.#giveUp(error)
      return
    }
    this.#isStepping = false
    this.#step()
    for (const [key, value] of step.changes) this.#unstored.set(key, value)
    this.#hasNews ||= step.isNew
    for (const output of step.outputs) this.#held.push(output)
    if (this.#isPausing) this.#passOnWithoutStore()
    this.#storing ??= Promise.resolve().then(() => this.#storeAndPassOn())
  }

  async #storeAndPassOn(): Promise<void> {
    const backoff = new Backoff()
    while (this.#held.length > 0 || this.#unstored.size > 0) {
      const [changes, outputs, hasNews] = [this.#unstored, this.#held, this.#hasNews]
      this.#writing = changes
      this.#unstored = new Map()
      this.#held = []
      this.#hasNews = false
      try {
        if (changes.size > 0) await this.#store.write(changes)
        else await this.#store.verify()
      } catch (cause) {
        if (this.#stopped.signal.aborted) break
        this.#unstored = new Map([...changes, ...this.#unstored])
        this.#hasNews ||= hasNews
        this.#held = [...outputs, ...this.#held]
        if (this.#hasNews) this.#refuse(this.#report("written", cause))
        this.#passOnWithoutStore()
        this.#isPausing = true
        await backoff.pause(0, this.#stopped.signal)
        this.#isPausing = false
        continue
      } finally {
        this.#writing = new Map()
      }
      backoff.reset()
      if (!this.#stopped.signal.aborted) for (const output of outputs) this.#passOn(output)
    }
    this.#storing = undefined
  }

  /** A full disk does not keep the user from reading. Nothing else depends on a checkpoint either. */
  #passOnWithoutStore(): void {
    for (const output of this.#held.splice(0)) {
      if (!this.#hasNews || (isAnswer(output) && this.#asked.get(output.number)?.needsNoWrite)) this.#passOn(output)
      else this.#held.push(output)
    }
  }

  #report(how: "read" | "written", cause: unknown): ConcordatError {
    const found = toConcordatError(cause)
    const message = `the state cannot be ${how}: ${found.message}; check the disk and its free space`
    const error = found.reason === "STATE_DAMAGED" ? found : new ConcordatError(STATE_UNWRITABLE, message, {}, true, 0, { cause })
    this.#tell(problem(error))
    return error
  }

  /** Nobody is kept waiting for a store that fails. Events stay, and are told once it works again. */
  #refuse(error: ConcordatError): void {
    this.#reject(error, ({ needsNoWrite }) => !needsNoWrite)
    this.#held = this.#held.filter((output) => {
      if (output.type === "call") this.#calls.fail(output.call, error)
      else if (output.type === "cancel") this.#calls.cancel(output.call)
      else return !isAnswer(output) || this.#asked.has(output.number)
      return false
    })
  }

  #passOn(output: Output): void {
    if (output.type === "call") void this.#calls.make(output)
    else if (output.type === "cancel") this.#calls.cancel(output.call)
    else if (output.type === "consumed") this.#calls.consumed(output.call, output.messages)
    else if (output.type === "progress") this.#progress.ofCore(output.progress)
    else if (isAnswer(output)) {
      const asked = this.#asked.get(output.number)
      this.#asked.delete(output.number)
      if (output.type === "reply") asked?.resolve(output.value)
      else asked?.reject(toError(output.failure))
    } else this.#tell(output)
  }

  #reject(error: ConcordatError, applies = (_: Asked) => true): void {
    for (const [number, asked] of this.#asked) if (applies(asked) && this.#asked.delete(number)) asked.reject(error)
  }

  #lose(error: ConcordatError): void {
    if (this.#stopped.signal.aborted) return
    this.#giveUp(error)
    this.#tell(problem(error))
    // A new client may want the lock before the app has closed this one.
    this.#store.close().catch(() => {})
  }

  #giveUp(error: ConcordatError): void {
    void this.#stop(error)
    this.#tell(OFFLINE)
  }

  async #stop(error: ConcordatError): Promise<void> {
    this.#stopped.abort(error)
    this.#instance = undefined
    this.#calls.cancelAll()
    this.#reject(error)
    await this.#storing
  }
}
