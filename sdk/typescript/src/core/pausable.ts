// A core that can be closed and opened again behind the same handles.
import { ConcordatError, STATE_UNWRITABLE } from "../error.js"
import { type Core, closedError } from "./protocol.js"
import type { Request } from "./types.js"

/** The caller runs `pause` and `resume` one at a time. */
export class Pausable implements Core {
  #core: Core | undefined
  #isClosed = false

  constructor(private readonly open: () => Promise<Core>) {}

  get isPaused(): boolean {
    return !this.#core && !this.#isClosed
  }

  request(request: Request): Promise<unknown> {
    const paused = () => new ConcordatError(STATE_UNWRITABLE, "this client is paused, and has released its state; call resume() first")
    return this.#core?.request(request) ?? Promise.reject(this.#isClosed ? closedError() : paused())
  }

  async pause(): Promise<void> {
    const core = this.#core
    this.#core = undefined
    await core?.close()
  }

  async resume(): Promise<void> {
    if (this.#isClosed) throw closedError()
    this.#core ??= await this.open()
    if (this.#isClosed) await this.pause()
  }

  close(): Promise<void> {
    this.#isClosed = true
    return this.pause()
  }
}
