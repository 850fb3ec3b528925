// One instance of the WebAssembly module: in a worker where there are workers, so that the page's thread never waits for cryptography.
import { core } from "../../wasm/index.js"
import type { Input, Step } from "./protocol.js"

export interface Instance {
  step(inputs: Input[]): void
  stop(): void
}

let compiled: Promise<WebAssembly.Module> | undefined

async function compile(packed: string): Promise<WebAssembly.Module> {
  const text = atob(packed)
  const bytes = new Uint8Array(text.length)
  for (let at = 0; at < text.length; at++) bytes[at] = text.charCodeAt(at)
  const unpacked = new Blob([bytes]).stream().pipeThrough(new DecompressionStream("gzip"))
  return WebAssembly.compile(await new Response(unpacked).arrayBuffer())
}

export async function instantiate(post: (step: Step) => void): Promise<Instance> {
  if (!core) throw new Error("this build of the package has no core")
  compiled ??= compile(core.packed)
  const module = await compiled
  // Node.js and service workers have no Worker, and a page's Content-Security-Policy may forbid this one.
  const inWorker = typeof Worker === "undefined" ? undefined : await startWorker(core.worker, module, post).catch(() => undefined)
  if (inWorker) return inWorker
  const step = core.start(module, post)
  return { step, stop: () => step() }
}

async function startWorker(source: string, module: WebAssembly.Module, post: (step: Step) => void): Promise<Instance> {
  const url = URL.createObjectURL(new Blob([source], { type: "text/javascript" }))
  try {
    const worker = new Worker(url, { name: "concordat" })
    await new Promise((resolve, reject) => {
      worker.onmessage = resolve
      worker.onerror = reject
      worker.postMessage(module)
    })
    worker.onmessage = ({ data }) => post(data)
    worker.onerror = ({ message }) => post({ crash: message })
    return { step: (inputs) => worker.postMessage(inputs), stop: () => worker.terminate() }
  } finally {
    URL.revokeObjectURL(url)
  }
}
