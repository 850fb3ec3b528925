// The program of the core's worker, in a browser and in Node.js. core.mjs bundles it into a string.
import { compile } from "./compile.js"
import { PAGE_BYTES } from "./layout.js"
import type { Prefetched } from "./opening.js"
import { type Instance, type Report, run } from "./runner.js"
import type { Input } from "./types.js"

/** Memory that is shared with a worker of Node.js. The host fills `pages`, and then sets `isFilled`. */
export interface Mailbox {
  readonly isFilled: Int32Array
  readonly pages: Uint8Array
}

export type ToWorker =
  | { module: WebAssembly.Module | string; size: number; prefetched: Prefetched; mailbox: Mailbox | undefined }
  | { inputs: Input[] }
  | { pages: Uint8Array }
export type FromWorker = Report | { first: number; count: number } | { isReady: boolean }

const port = (globalThis.process?.getBuiltinModule?.("node:worker_threads").parentPort ?? globalThis) as unknown as MessagePort
const post = (message: FromWorker) => port.postMessage(message)
let instance: Instance | undefined
let receive: ((pages: Uint8Array) => void) | undefined

function read(first: number, count: number, mailbox: Mailbox | undefined): Uint8Array | Promise<Uint8Array> {
  post({ first, count })
  if (!mailbox) {
    return new Promise((resolve) => {
      receive = resolve
    })
  }
  while (Atomics.exchange(mailbox.isFilled, 0, 0) === 0) Atomics.wait(mailbox.isFilled, 0, 0)
  return mailbox.pages.subarray(0, count * PAGE_BYTES)
}

port.onmessage = async ({ data }: MessageEvent<ToWorker>) => {
  if ("inputs" in data) return instance?.step(data.inputs)
  if ("pages" in data) return receive?.(data.pages)
  const { size, prefetched, mailbox } = data
  try {
    const module = typeof data.module === "string" ? await compile(data.module) : data.module
    instance = await run(module, {
      size,
      prefetched,
      blocks: mailbox !== undefined,
      read: (first, count) => read(first, count, mailbox),
      report: post,
    })
  } finally {
    post({ isReady: instance !== undefined })
  }
}
