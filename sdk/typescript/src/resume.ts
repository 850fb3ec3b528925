// When a transfer of a file begins, and when it is continued after a failure.
import type { ConcordatError } from "./error.js"

/** In each direction. A gateway allows a person twice as many. */
const TRANSFERS_AT_ONCE = 32
/** With their pauses they take half a minute. */
const ATTEMPTS_WITHOUT_PROGRESS = 5
/** How long a transfer waits for the person's rate to allow it. */
const QUEUED_MAX_MS = 600_000
const PAUSE_MIN_MS = 1000

export class Retries {
  /** Negative until the store has begun a transfer that can be continued. */
  #done = -1
  #failures = 0
  #queuedMs = 0

  /** So many bytes have arrived. Only a new record counts as progress, so that every transfer ends. */
  reached(bytes: number): void {
    if (bytes <= this.#done) return
    this.#done = bytes
    this.#failures = 0
  }

  /** In milliseconds, or `undefined` if the transfer fails with this error. */
  pauseAfter({ facts: { cause }, isTemporary, retryAfterMs }: ConcordatError): number | undefined {
    if (cause === "RATE_LIMITED") {
      const ms = Math.max(retryAfterMs, PAUSE_MIN_MS)
      this.#queuedMs += ms
      return this.#queuedMs <= QUEUED_MAX_MS ? ms : undefined
    }
    const wasCut = isTemporary && (cause ?? "INTERRUPTED") === "INTERRUPTED"
    return wasCut && this.#done >= 0 && this.#failures < ATTEMPTS_WITHOUT_PROGRESS ? PAUSE_MIN_MS * 2 ** this.#failures++ : undefined
  }
}

/** Waits until the function that `start` gets is called. `start` returns how to stop that. */
function unlessAborted(signal: AbortSignal | undefined, start: (done: () => void) => () => void): Promise<void> {
  return new Promise((resolve, reject) => {
    signal?.throwIfAborted()
    const abort = () => {
      stop()
      reject(signal?.reason)
    }
    const stop = start(() => {
      signal?.removeEventListener("abort", abort)
      resolve()
    })
    signal?.addEventListener("abort", abort)
  })
}

export function pause(ms: number, signal: AbortSignal | undefined): Promise<void> {
  return unlessAborted(signal, (done) => {
    const timer = setTimeout(done, ms)
    return () => clearTimeout(timer)
  })
}

/** Lets some transfers run at once, and the others wait in their order. */
export class Turns {
  #running = 0
  readonly #waiting = new Set<() => void>()

  /** Returns the function that ends the turn. */
  async take(signal: AbortSignal | undefined): Promise<() => void> {
    if (this.#running < TRANSFERS_AT_ONCE) this.#running++
    else
      await unlessAborted(signal, (done) => {
        this.#waiting.add(done)
        return () => this.#waiting.delete(done)
      })
    return () => {
      const [next] = this.#waiting
      if (next) this.#waiting.delete(next)
      else this.#running--
      next?.()
    }
  }
}
