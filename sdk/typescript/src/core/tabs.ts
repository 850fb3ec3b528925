// Several tabs on one state. The one that holds the state's Web Lock runs the core, and the others ask it over a BroadcastChannel. When it is
// gone the browser gives the lock to the next.
import { ConcordatError, toConcordatError } from "../error.js"
import { lockOf } from "../indexeddb-store.js"
import type { ClientOptions } from "../options.js"
import { clientIdOf } from "../people.js"
import { type Core, closedError, type Failure, type News, problem, type Request, type Tell, toError, toFailure } from "./protocol.js"

type Letter =
  | { type: "whoLeads" }
  | { type: "leads"; leader: string; client: string; isSealed?: boolean }
  | { type: "request"; id: string; leader: string; request: Request }
  /** From here on it may have an effect. */
  | { type: "taken"; id: string }
  | { type: "reply"; id: string; value?: unknown; failure?: Failure }
  | { type: "news"; news: News }

interface Asked {
  readonly request: Request
  isTaken: boolean
  readonly timer: ReturnType<typeof setTimeout>
  resolve(value: unknown): void
  reject(error: Error): void
}

/** So long is waited for the leading tab, which may have a large state to load. */
const LEADER_WAIT_MS = 30_000

const isRepeatable = (request: Request) =>
  request.type === "inGroup"
    ? ["messages", "page", "waiting", "keys", "sync", "update", "accept", "sendTransient"].includes(request.action.type)
    : !request.type.startsWith("create") && request.type !== "deleteAccount"

export async function share(state: string, options: ClientOptions, tell: Tell, open: (tell: Tell) => Promise<Core>): Promise<Core> {
  return new Tab(state, options, tell, open)
}

class Tab implements Core {
  readonly #me = crypto.randomUUID()
  readonly #channel: BroadcastChannel
  readonly #closed = new AbortController()
  readonly #asked = new Map<string, Asked>()
  readonly #ended: Promise<void>
  /** If this tab leads. */
  #core: Core | undefined
  #leader: string | undefined
  #hasLock = false

  constructor(
    private readonly state: string,
    private readonly options: ClientOptions,
    private readonly tell: Tell,
    open: (tell: Tell) => Promise<Core>,
  ) {
    this.#channel = new BroadcastChannel(lockOf(state))
    this.#channel.onmessage = ({ data }) => this.#read(data)
    this.#channel.postMessage({ type: "whoLeads" })
    const { signal } = this.#closed
    const closed = new Promise((resolve) => signal.addEventListener("abort", resolve))
    const lead = async () => {
      if (signal.aborted) return
      this.#hasLock = true
      this.#core = await open((news) => this.#post({ type: "news", news }))
      this.#announce()
      await closed
      await this.#core.close()
    }
    this.#ended = navigator.locks.request(lockOf(state), { signal }, lead).catch((cause) => {
      if (signal.aborted) return
      tell(problem(toConcordatError(cause)))
      this.#fail(toConcordatError(cause))
    })
  }

  request(request: Request): Promise<unknown> {
    return new Promise((resolve, reject) => {
      this.#closed.signal.throwIfAborted()
      const id = crypto.randomUUID()
      const unheard = new ConcordatError("STATE_IN_USE", `another tab holds the state ${this.state} and does not answer: close that tab`)
      const timer = setTimeout(() => this.#settle(id)?.reject(unheard), LEADER_WAIT_MS)
      this.#asked.set(id, { request, isTaken: false, timer, resolve, reject })
      if (this.#leader) this.#post({ type: "request", id, leader: this.#leader, request })
    })
  }

  async close(): Promise<void> {
    this.#fail(closedError())
    // A request for the lock that is aborted just after it was made may stay pending for as long as another tab leads.
    if (this.#hasLock) await this.#ended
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
    if (letter.type === "news") this.tell(letter.news)
    else if (letter.type === "leads") this.#follow(letter.leader, letter.client, letter.isSealed)
    else if (letter.type === "whoLeads") this.#core && this.#announce()
    else if (letter.type === "request") letter.leader === this.#me && this.#serve(letter.id, letter.request)
    else if (letter.type === "reply") {
      const asked = this.#settle(letter.id)
      if (letter.failure) asked?.reject(toError(letter.failure))
      else asked?.resolve(letter.value)
    } else {
      const asked = this.#asked.get(letter.id)
      clearTimeout(asked?.timer)
      if (asked) asked.isTaken = true
    }
  }

  #serve(id: string, request: Request): void {
    this.#post({ type: "taken", id })
    this.#core?.request(request).then(
      (value) => this.#post({ type: "reply", id, value }),
      (cause) => this.#post({ type: "reply", id, failure: toFailure(toConcordatError(cause)) }),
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
        new ConcordatError("STATE_IN_USE", `another tab uses the state ${this.state} without a key, so it cannot be encrypted: close that tab`),
      )
      return
    }
    const isFirst = this.#leader === undefined
    this.#leader = leader
    for (const [id, { request, isTaken }] of [...this.#asked]) {
      if (!isTaken || isRepeatable(request)) this.#post({ type: "request", id, leader, request })
      else {
        const message = "the tab that was doing this has gone. If it had stored it, it is done all the same: look before you repeat it"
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
