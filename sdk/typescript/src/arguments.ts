// Checks of arguments, because JavaScript callers can pass anything.
import { ConcordatError } from "./error.js"

const typeOf = (value: unknown) => Object.prototype.toString.call(value).slice(8, -1)

export const wrongType = (what: string, expected: string, value: unknown) =>
  new ConcordatError("MALFORMED", `${what} has to be ${expected}, and is of the type ${typeOf(value)}: convert it first`)

export function text(value: unknown, what: string): string {
  if (typeof value === "string") return value
  if (typeof value === "number" || typeof value === "bigint") return String(value)
  throw wrongType(what, "a string", value)
}

export const optionalText = (value: unknown, what: string) => (value === undefined || value === null ? undefined : text(value, what))

export function flag(value: unknown, what: string): boolean {
  if (typeof value === "boolean") return value
  throw wrongType(what, "true or false", value)
}

/** One name, or a list of names. */
export const names = (value: unknown): string[] => [value].flat(2).map((name) => text(name, "a name"))

/** The core takes whole numbers only. */
export const whole = (number: number, most = Number.MAX_SAFE_INTEGER) => Math.min(Math.max(Math.floor(number) || 0, 0), most)
