// Bytes, text and numbers.

import { wrongType } from "./arguments.js"

export type Bytes = Uint8Array<ArrayBuffer>

const encoder = new TextEncoder()
const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true })

export const utf8 = (text: string): Bytes => encoder.encode(text)

/** A copy of text or bytes. `new Uint8Array` would turn any other value into no bytes, or into zeros. */
export function toBytes(data: string | Uint8Array): Bytes {
  if (typeof data === "string") return utf8(data)
  const given: unknown = data
  if (ArrayBuffer.isView(given)) return new Uint8Array(new Uint8Array(given.buffer, given.byteOffset, given.byteLength))
  if (given instanceof ArrayBuffer) return new Uint8Array(given.slice(0))
  if (Array.isArray(given) && given.every((byte) => Number.isInteger(byte) && byte >= 0 && byte < 256)) return new Uint8Array(given)
  throw wrongType("the data", "a string or a Uint8Array", given)
}

export const hex = (bytes: Uint8Array): string => Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("")

export function fromHex(text: string): Bytes {
  if (!/^([0-9a-f]{2})+$/i.test(text)) throw new TypeError(`not a group id: ${JSON.stringify(text)}; it is written in hex, two digits a byte`)
  return Uint8Array.from(text.match(/../g) ?? [], (digits) => Number.parseInt(digits, 16))
}

/** What would make two names look like one. Joiners and variation selectors stay after scripts and emoji that need them. */
const HIDDEN = /^ | $|\\(?=u\{)|(?! )[\p{Default_Ignorable_Code_Point}\p{Z}\u2800\ufff9-\ufffb]/gu
const JOINER = /\u200c|\u200d|\p{Variation_Selector}|[\u{e0020}-\u{e007f}]/u

/** A client's name. Invisible characters are written as `\u{feff}`. What is not text is shown in hex. */
export function nameOf(client: Uint8Array): string {
  try {
    const name = decoder.decode(client)
    if (/\p{Cc}/u.test(name)) return hex(client)
    return name.replace(HIDDEN, (hidden, at: number) =>
      JOINER.test(hidden) && name.charCodeAt(at - 1) >= 0x600 ? hidden : `\\u{${hidden.codePointAt(0)?.toString(16)}}`,
    )
  } catch {
    return hex(client)
  }
}

/** The client id that {@link nameOf} shows so, or the name as it is. */
export function idOf(name: string): Bytes {
  const id = utf8(name.replace(/\\u\{([0-9a-f]{1,5})\}/g, (_, digits: string) => String.fromCodePoint(Number.parseInt(digits, 16))))
  return nameOf(id) === name ? id : utf8(name)
}

export const isEqual = (a: Uint8Array, b: Uint8Array): boolean => a.length === b.length && a.every((byte, i) => byte === b[i])

/** Compares two values of a store, where `undefined` is a missing one. */
export const isSameValue = (a: Uint8Array | undefined, b: Uint8Array | undefined): boolean => (a && b ? isEqual(a, b) : a === b)

export const randomBytes = (length: number): Bytes => crypto.getRandomValues(new Uint8Array(length))

export function concat(parts: readonly Uint8Array[]): Bytes {
  const all = new Uint8Array(parts.reduce((length, part) => length + part.length, 0))
  let at = 0
  for (const part of parts) {
    all.set(part, at)
    at += part.length
  }
  return all
}
