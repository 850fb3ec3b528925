// One instance of the WebAssembly module: in a worker where there are workers, so that the page's thread never waits for cryptography.
import { core } from "../../wasm/index.js"
import { compile } from "./compile.js"
import type { Step } from "./protocol.js"
import type { Input } from "./types.js"

export interface Instance {
  step(inputs: Input[]): void
  stop(): void
}

let compiled: Promise<WebAssembly.Module> | undefined

export async function instantiate(post: (step: Step) => void): Promise<Instance> {
  if (!core) throw new Error("this build of the package has no core")
  // Node.js and service workers have no Worker, and a page's Content-Security-Policy may forbid this one.
  const inWorker = typeof Worker === "undefined" ? undefined : await startWorker(core.worker, core.packed, post).catch(() => undefined)
  if (inWorker) return inWorker
  compiled ??= compile(core.packed)
  const step = core.start(await compiled, post)
  return { step, stop: () => step() }
}

async function startWorker(source: string, packed: string, post: (step: Step) => void): Promise<Instance> {
  const url = URL.createObjectURL(new Blob([source], { type: "text/javascript" }))
  try {
    const worker = new Worker(url, { name: "concordat" })
    await new Promise((resolve, reject) => {
      worker.onmessage = ({ data: isReady }) => (isReady ? resolve(isReady) : reject(new Error("the worker cannot compile the core")))
      worker.onerror = reject
      worker.postMessage(packed)
    })
    worker.onmessage = ({ data }) => post(data)
    worker.onerror = ({ message }) => post({ crash: message })
    return { step: (inputs) => worker.postMessage(inputs), stop: () => worker.terminate() }
  } finally {
    URL.revokeObjectURL(url)
  }
}
