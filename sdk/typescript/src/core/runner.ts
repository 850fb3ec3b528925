// Steps one instance of the WebAssembly module, on whichever thread this runs. The timers are here too, because a browser slows those of a
// page in the background down to one a minute.
//
// SQLite reads synchronously, and a store does not. A worker of Node.js blocks for a page, and a browser suspends the module with JavaScript
// Promise Integration. Where neither is possible, all pages are read at the start.
import { link } from "../../wasm/index.js"
import { type Change, PAGE_BYTES } from "./layout.js"
import { Opening, type Prefetched } from "./opening.js"
import { Pages, READ_PAGES } from "./pages.js"
import type { Input, Output, Step } from "./types.js"

/** Used keys leave the store after this much quiet. */
const CHECKPOINT_IDLE_MS = 500
/** A busy client makes a checkpoint every second, and less often the more that costs. */
const checkpointAgeMs = (pages: number) => Math.min(Math.max(20 * pages, 1000), 30_000)

export type Report = { outputs: Output[]; changes: Change[]; isNew: boolean } | { crash: string }

export interface Surroundings {
  /** The size of the database. */
  readonly size: number
  readonly prefetched: Prefetched
  /** Whether `read` returns no promise. */
  readonly blocks: boolean
  read(first: number, count: number): Uint8Array | Promise<Uint8Array>
  report(report: Report): void
}

export interface Instance {
  step(inputs: Input[]): void
  stop(): void
}

interface PromiseIntegration {
  readonly Suspending?: new (load: (offset: number, length: number) => unknown) => object
  readonly promising?: (run: () => void) => () => Promise<void>
}

export async function run(module: WebAssembly.Module, { size, prefetched, blocks, read, report }: Surroundings): Promise<Instance> {
  const { Suspending, promising }: PromiseIntegration = blocks ? {} : (WebAssembly as PromiseIntegration)
  const readsAll = !blocks && !Suspending
  const pages = new Pages(size, readsAll)
  const opening = new Opening(prefetched.numbers)
  for (const [at, number] of prefetched.numbers.entries()) pages.add(number, prefetched.pages.subarray(at * PAGE_BYTES, (at + 1) * PAGE_BYTES))
  const load = (offset: number, length: number) => {
    const [first, count] = pages.toRead(offset, length)
    const bytes = read(first, count)
    return bytes instanceof Uint8Array ? pages.add(first, bytes) : bytes.then((bytes) => pages.add(first, bytes))
  }
  for (let at = 0; readsAll && at < size; at += READ_PAGES * PAGE_BYTES) await load(at, READ_PAGES * PAGE_BYTES)
  const core = link(module, pages, Suspending ? new Suspending(load) : load)
  const runStep = promising?.(core.runStep) ?? core.runStep

  let waiting: Input[] = []
  let [isRunning, isStopped, firstWrite, lastWrite] = [false, false, 0, 0]
  let timer: ReturnType<typeof setTimeout> | undefined
  const untilCheckpoint = () =>
    pages.hasLog ? Math.min(lastWrite + CHECKPOINT_IDLE_MS, firstWrite + checkpointAgeMs(pages.changedPages)) - performance.now() : 2 ** 30

  async function stepOnce(): Promise<void> {
    clearTimeout(timer)
    // With inputs the client is not idle, however long the last step has taken.
    const isDue = untilCheckpoint() <= 0 && (waiting.length === 0 || performance.now() >= firstWrite + checkpointAgeMs(pages.changedPages))
    const inputs = waiting.splice(0)
    pages.recorder = opening.recorder(inputs)
    core.beginStep(inputs)
    await runStep()
    if (isStopped) return
    const { erases, outputs, timerMs } = core.endStep() as Step
    if (!pages.hasLog) firstWrite = performance.now()
    const { changes, isNew } = pages.takeChanges(erases || isDue)
    if (isNew) lastWrite = performance.now()
    timer = setTimeout(step, Math.max(0, Math.ceil(Math.min(timerMs ?? 2 ** 30, untilCheckpoint()))), [])
    report({ outputs, changes: changes.concat(opening.afterStep(inputs)), isNew })
  }

  async function step(inputs: Input[]): Promise<void> {
    waiting = waiting.concat(inputs)
    if (isRunning || isStopped) return
    isRunning = true
    try {
      do await stepOnce()
      while (waiting.length > 0 && !isStopped)
      isRunning = false
    } catch (error) {
      report({ crash: String(error) })
    }
  }

  const stop = () => {
    isStopped = true
    clearTimeout(timer)
  }
  return { step, stop }
}
