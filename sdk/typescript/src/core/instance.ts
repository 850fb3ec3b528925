// Starts the core in a worker where there are workers, so that the app's thread never waits for cryptography.
import { compile } from "./compile.js"
import { PAGE_BYTES } from "./layout.js"
import { loadPacked } from "./packed.js"
import { READ_PAGES } from "./pages.js"
import { type Instance, run, type Surroundings } from "./runner.js"
import type { FromWorker, Mailbox, ToWorker } from "./worker.js"

type Host = Omit<Surroundings, "blocks">

interface Thread {
  postMessage(message: ToWorker): void
  terminate(): unknown
}

type Spawn = (hear: (message: FromWorker) => void) => Thread

let compiled: Promise<WebAssembly.Module> | undefined

/** The instance ends with `stopped`. `read` rejects only after that. */
export async function instantiate(host: Host, stopped: AbortSignal): Promise<Instance> {
  const { module: packed, worker: source } = await loadPacked()
  const compileOnce = () => (compiled ??= compile(packed))
  const threads = typeof document === "undefined" ? globalThis.process?.getBuiltinModule?.("node:worker_threads") : undefined
  let instance: Instance | undefined
  if (threads) {
    const spawn: Spawn = (hear) =>
      new threads.Worker(source, { eval: true, execArgv: [], env: {} }).on("message", hear).on("error", ({ message }) => hear({ crash: message }))
    const mailbox = { isFilled: new Int32Array(new SharedArrayBuffer(4)), pages: new Uint8Array(new SharedArrayBuffer(READ_PAGES * PAGE_BYTES)) }
    instance = await inWorker(spawn, await compileOnce(), host, mailbox)
  } else if (typeof Worker !== "undefined") {
    const url = URL.createObjectURL(new Blob([source], { type: "text/javascript" }))
    const spawn: Spawn = (hear) => {
      const worker = new Worker(url, { name: "concordat" })
      worker.onmessage = ({ data }) => hear(data)
      worker.onerror = ({ message }) => hear({ crash: message })
      return worker
    }
    instance = await inWorker(spawn, packed, host).finally(() => URL.revokeObjectURL(url))
  }
  // A service worker has no Worker, and a Content-Security-Policy or the permissions of Node.js may forbid this one.
  instance ??= await run(await compileOnce(), { ...host, blocks: false })
  if (stopped.aborted) instance.stop()
  stopped.addEventListener("abort", instance.stop)
  return instance
}

async function inWorker(spawn: Spawn, module: WebAssembly.Module | string, host: Host, mailbox?: Mailbox): Promise<Instance | undefined> {
  let thread: Thread | undefined
  let isReady = false
  const serve = async (first: number, count: number) => {
    const pages = await host.read(first, count)
    if (!mailbox) return thread?.postMessage({ pages })
    mailbox.pages.set(pages)
    Atomics.store(mailbox.isFilled, 0, 1)
    Atomics.notify(mailbox.isFilled, 0)
  }
  isReady = await new Promise<boolean>((resolve) => {
    thread = spawn((message) => {
      if ("first" in message) serve(message.first, message.count).catch(() => resolve(false))
      else if ("isReady" in message) resolve(message.isReady)
      else if (isReady) host.report(message)
      else resolve(false)
    })
    thread.postMessage({ module, size: host.size, prefetched: host.prefetched, mailbox })
  }).catch(() => false)
  const stop = () => void thread?.terminate()
  return isReady ? { step: (inputs) => thread?.postMessage({ inputs }), stop } : stop()
}
