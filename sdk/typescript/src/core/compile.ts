import { decompress } from "fzstd"

/** Compiles the core, which comes in base64 and Zstandard: that is a fifth smaller than what a server's gzip would make of it. */
export function compile(packed: string): Promise<WebAssembly.Module> {
  const text = atob(packed)
  const bytes = new Uint8Array(text.length)
  for (let at = 0; at < text.length; at++) bytes[at] = text.charCodeAt(at)
  return WebAssembly.compile(decompress(bytes) as Uint8Array<ArrayBuffer>)
}
