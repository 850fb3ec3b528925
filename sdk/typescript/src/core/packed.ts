// Loads the WebAssembly module when it is first needed. Bundlers put it into a file of its own, so a page starts without waiting for it.
import { ConcordatError } from "../error.js"

interface Packed {
  /** See compile.ts. */
  readonly module: string
  /** The source of worker.ts. */
  readonly worker: string
}

const importPacked = () => import("../../wasm/packed.js")
/** core.mjs writes both parts in base64 into one string, which no minifier changes. */
const PARTS = /concordat-core:([\w+/=]+):([\w+/=]+)/
let loaded: Packed | undefined

/** For an entry point that imports the module statically. */
export function setPacked(text: string): Packed {
  const [, worker, module] = PARTS.exec(text) ?? []
  if (!worker || !module) throw new Error("the file has no core")
  loaded = { module, worker: atob(worker) }
  return loaded
}

export async function loadPacked(): Promise<Packed> {
  try {
    return loaded ?? setPacked(await importPacked().then(({ packed }) => packed, fetchPacked))
  } catch (cause) {
    const message = "the WebAssembly module cannot be loaded: check the network, and that all files of the bundle are served"
    throw new ConcordatError("UNAVAILABLE", message, {}, true, 0, { cause })
  }
}

/** A service worker has no `import()`, and a page never repeats one that has failed. Only the call itself has the name that the bundler chose. */
async function fetchPacked(cause: unknown): Promise<string> {
  const [, path] = /import\(["'`](.+?)["'`]\)/.exec(String(importPacked)) ?? []
  if (!path) throw cause
  return (await fetch(new URL(path, import.meta.url))).text()
}
