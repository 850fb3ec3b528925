// Loads the WebAssembly module when it is first needed. Bundlers put it into a file of its own, so a page starts without waiting for it.
import { packedHash } from "../../wasm/index.js"
import { hex, utf8 } from "../bytes.js"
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
const CACHE = "concordat-core"
/** An installed service worker may be some deployments older than the page. */
const KEPT_VERSIONS = 3
const KEY = `/${CACHE}/${packedHash}`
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
    return (
      loaded ??
      setPacked(
        await importPacked().then(
          ({ packed }) => keep(packed),
          async (cause) => (await findKept()) ?? keep(await fetchPacked(cause)),
        ),
      )
    )
  } catch (cause) {
    const message = "the WebAssembly module cannot be loaded: check the network, and that all files of the bundle are served"
    throw new ConcordatError("UNAVAILABLE", message, {}, true, 0, { cause })
  }
}

/** A service worker has no `import()`, and a page never repeats one that has failed. Only the call itself has the name that the bundler chose. */
async function fetchPacked(cause: unknown): Promise<string> {
  const [, path] = /import\(["'`](.+?)["'`]\)/.exec(String(importPacked)) ?? []
  if (!path) throw cause
  const response = await fetch(new URL(path, import.meta.url))
  const [text] = PARTS.exec(await response.text()) ?? []
  if (!text) throw new Error(`${response.url} has answered with status ${response.status}, and without the module`)
  return text
}

/** Keeps a copy for a service worker that starts offline, or after a deployment has deleted the file. */
function keep(text: string): string {
  const put = async () => {
    const cache = await caches.open(CACHE)
    if ((await cache.keys(KEY)).length > 0) return
    await cache.put(KEY, new Response(text))
    for (const old of (await cache.keys()).slice(0, -KEPT_VERSIONS)) await cache.delete(old)
  }
  // Not every runtime has Cache Storage, or room in it.
  put().catch(() => {})
  return text
}

/** Any script of the origin can write to the cache, so the copy is verified. */
async function findKept(): Promise<string | undefined> {
  const text = await globalThis.caches?.match(KEY, { cacheName: CACHE }).then(
    (kept) => kept?.text(),
    () => undefined,
  )
  return text && hex(new Uint8Array(await crypto.subtle.digest("SHA-256", utf8(text)))) === packedHash ? text : undefined
}
