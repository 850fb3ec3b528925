// Several tabs on one state. The one that holds the state's Web Lock runs the core, and the others ask it over a BroadcastChannel. When it is
// closed or frozen, the browser gives the lock to the next.
import { ConcordatError, toConcordatError } from "../error.js"
import { lockOf } from "../indexeddb-connection.js"
import type { ClientOptions } from "../options.js"
import { clientIdOf } from "../people.js"
import { type Core, closedError, type News, OFFLINE, problem, type Tell, toError, toInfo } from "./protocol.js"
import type { ErrorInfo, Request } from "./types.js"

type Letter =
  | { type: "whoLeads" }
  /** The tab that holds the lock is still opening the state. */
  | { type: "opening" }
  | { type: "leads"; leader: string; client: string; isSealed?: boolean }
  | { type: "request"; id: string; leader: string; request: Request }
  /** From here on it may have an effect. */
  | { type: "taken"; id: string }
  | { type: "reply"; id: string; value?: unknown; failure?: ErrorInfo }
  | { type: "news"; news: News }

interface Asked {
  readonly request: Request
  isTaken: boolean
  timer: ReturnType<typeof setTimeout>
  giveUp(): void
  resolve(value: unknown): void
  reject(error: Error): void
}

/** So long may the tab that holds the lock be silent. Opening a large state can take any time. */
const LEADER_WAIT_MS = 30_000
const OPENING_INTERVAL_MS = 5000

/** Part of the channel's name, so that tabs with incompatible versions of this package do not hear each other. */
const PROTOCOL = 4
const REPEATABLE_ACTIONS =
  "messages page waiting keys sync update accept sendTransient flush timeline diff item markRead mute unmute mutedUntil".split(" ")

const isRepeatable = (request: Request) =>
  request.type === "inGroup"
    ? REPEATABLE_ACTIONS.includes(request.action.type)
    : !request.type.startsWith("create") && request.type !== "deleteAccount" && request.type !== "takeNotifications"

/** The state that tabs share. */
export interface Shared {
  readonly name: string
  /** Part of the channel's name, so that the tabs of a deleted state do not hear those of its successor. */
  readonly id: string
  /** Fails if the state was deleted. */
  verify(): Promise<void>
  /** Opens the core. When `abandoned` fires, the core has to stop writing before the handler returns. */
  lead(tell: Tell, abandoned: AbortSignal, onLost: (error: ConcordatError) => void): Promise<Core>
}

export async function share(state: Shared, options: ClientOptions, tell: Tell): Promise<Core> {
  return new Tab(state, options, tell)
}

class Tab implements Core {
  readonly #channel: BroadcastChannel
  readonly #closed = new AbortController()
  readonly #asked = new Map<string, Asked>()
  /** It changes with every request for the lock, so that a tab that leads again is a new leader. */
  #me = ""
  /** Ends the request for the lock, and this tab's lead. `undefined` while the page is frozen. */
  #term: AbortController | undefined
  /** Settles when this tab has released the lock. */
  #released: Promise<void> | undefined
  /** If this tab leads. */
  #core: Core | undefined
  #leader: string | undefined

  constructor(
    private readonly state: Shared,
    private readonly options: ClientOptions,
    private readonly tell: Tell,
  ) {
    this.#channel = new BroadcastChannel(`${lockOf(state.name)} ${PROTOCOL} ${state.id}`)
    this.#channel.onmessage = ({ data }) => this.#read(data)
    this.#closed.signal.addEventListener("abort", () => this.#core || this.#suspend())
    if (typeof document !== "undefined") {
      // A frozen page would keep the lock, or get it, and shut out the other tabs and the service worker.
      const options = { signal: this.#closed.signal, capture: true }
      for (const name of ["freeze", "pagehide"]) addEventListener(name, () => this.#suspend(), options)
      for (const name of ["resume", "pageshow"]) addEventListener(name, () => this.#requestLock(), options)
    }
    this.#requestLock()
  }

  #requestLock(): void {
    if (this.#term) return
    this.#term = new AbortController()
    this.#me = crypto.randomUUID()
    this.#channel.postMessage({ type: "whoLeads" })
    const { signal } = this.#term
    const aborted = (signal: AbortSignal) => new Promise((resolve) => signal.addEventListener("abort", resolve))
    // Only this tab stops. Each of the others then gets the lock, and finds out by itself whether it can continue.
    const giveUp = (cause: unknown) => {
      if (signal.aborted || this.#closed.signal.aborted) return
      this.#fail(toConcordatError(cause))
      this.tell(problem(toConcordatError(cause)))
      this.tell(OFFLINE)
    }
    // After a pause or a freeze, the lock may be that of a new state, whose leader never answers this tab.
    this.state.verify().catch((cause) => toConcordatError(cause).reason === "STATE_DAMAGED" && giveUp(cause))
    const lead = async () => {
      const core = await this.state.lead((news) => signal.aborted || this.#post({ type: "news", news }), signal, giveUp)
      if (signal.aborted) return
      this.#core = core
      this.#announce()
      await aborted(this.#closed.signal)
      await core.close()
    }
    const hold = async () => {
      if (signal.aborted) return
      this.#released = requested
      const opening = setInterval(() => (this.#core ? clearInterval(opening) : this.#post({ type: "opening" })), OPENING_INTERVAL_MS)
      await Promise.race([lead(), aborted(signal)]).finally(() => clearInterval(opening))
    }
    const requested: Promise<void> = navigator.locks.request(lockOf(this.state.name), { signal }, hold).catch(giveUp)
  }

  #suspend(): void {
    this.#term?.abort()
    this.#term = undefined
    this.#core = undefined
    this.#me = ""
  }

  request(request: Request): Promise<unknown> {
    return new Promise((resolve, reject) => {
      this.#closed.signal.throwIfAborted()
      const id = crypto.randomUUID()
      const unheard = new ConcordatError(
        "STATE_IN_USE",
        `another tab holds the state ${this.state.name} and does not answer, or runs another version: close or reload that tab`,
      )
      const giveUp = () => this.#settle(id)?.reject(unheard)
      this.#asked.set(id, { request, isTaken: false, timer: setTimeout(giveUp, LEADER_WAIT_MS), giveUp, resolve, reject })
      if (this.#leader) this.#post({ type: "request", id, leader: this.#leader, request })
    })
  }

  async close(): Promise<void> {
    this.#fail(closedError())
    // A request for the lock that is aborted just after it was made may stay pending, so only one that was granted is awaited.
    await this.#released
    this.#channel.close()
  }

  #announce(): void {
    this.#post({ type: "leads", leader: this.#me, client: clientIdOf(this.options), isSealed: this.options.stateKey !== undefined })
  }

  /** To all tabs, this one included. */
  #post(letter: Letter): void {
    // What a closing core answers is no answer: the next leader is asked, or the outcome is unknown.
    if (this.#closed.signal.aborted) return
    const isOwn = letter.type === "request" ? letter.leader === this.#me : "id" in letter && this.#asked.has(letter.id)
    if (!isOwn) this.#channel.postMessage(letter)
    this.#read(letter)
  }

  #read(letter: Letter): void {
    if (this.#closed.signal.aborted) return
    // A browser slows the timers of a page in the background down, but not the progress of its worker.
    if (letter.type === "opening" || (letter.type === "news" && letter.news.type === "progress")) this.#keepWaiting()
    if (letter.type === "news") this.tell(letter.news)
    else if (letter.type === "leads") this.#follow(letter.leader, letter.client, letter.isSealed)
    else if (letter.type === "whoLeads") this.#core && this.#announce()
    else if (letter.type === "request") letter.leader === this.#me && this.#serve(letter.id, letter.request)
    else if (letter.type === "reply") {
      const asked = this.#settle(letter.id)
      if (letter.failure) asked?.reject(toError(letter.failure))
      else asked?.resolve(letter.value)
    } else if (letter.type === "taken") {
      const asked = this.#asked.get(letter.id)
      clearTimeout(asked?.timer)
      if (asked) asked.isTaken = true
    }
  }

  #keepWaiting(): void {
    for (const asked of this.#asked.values()) {
      clearTimeout(asked.timer)
      if (!asked.isTaken) asked.timer = setTimeout(asked.giveUp, LEADER_WAIT_MS)
    }
  }

  #serve(id: string, request: Request): void {
    const core = this.#core
    const reply = (letter: Letter) => core === this.#core && this.#post(letter)
    this.#post({ type: "taken", id })
    core?.request(request).then(
      (value) => reply({ type: "reply", id, value }),
      (cause) => reply({ type: "reply", id, failure: toInfo(toConcordatError(cause)) }),
    )
  }

  #follow(leader: string, client: string, isSealed = false): void {
    if (leader === this.#leader || (this.#core && leader !== this.#me)) return
    if (client !== clientIdOf(this.options)) {
      this.#fail(new ConcordatError("STATE_UNKNOWN", `this state is that of ${client}, not of ${clientIdOf(this.options)}`))
      return
    }
    if (this.options.stateKey !== undefined && !isSealed) {
      this.#fail(
        new ConcordatError("STATE_IN_USE", `another tab uses the state ${this.state.name} without a key, so it cannot be encrypted: close that tab`),
      )
      return
    }
    const isFirst = this.#leader === undefined
    this.#leader = leader
    for (const [id, { request, isTaken }] of [...this.#asked]) {
      if (!isTaken || isRepeatable(request)) this.#post({ type: "request", id, leader, request })
      else {
        const message = "the tab that handled this call was closed or frozen, and the call may have taken effect: check before you repeat it"
        this.#settle(id)?.reject(new ConcordatError("OUTCOME_UNKNOWN", message, {}, true))
      }
    }
    if (!isFirst) this.tell({ type: "restarted" })
  }

  #settle(id: string): Asked | undefined {
    const asked = this.#asked.get(id)
    this.#asked.delete(id)
    clearTimeout(asked?.timer)
    return asked
  }

  #fail(error: ConcordatError): void {
    this.#closed.abort(error)
    for (const id of this.#asked.keys()) this.#settle(id)?.reject(error)
  }
}
