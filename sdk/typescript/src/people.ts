// People, their devices, and their roles. A client is a device, and its id says whose: `ann;device=phone`.
import { idOf, nameOf, utf8 } from "./bytes.js"
import { ConcordatError } from "./error.js"
import type { ClientOptions } from "./options.js"

const MARK = ";device="
const DEVICE_NAME = /^[\w.-]{1,32}$/

/** One of a person's devices. */
export interface Device {
  /** Its client id. */
  readonly id: string
  /** Nothing for the one that connects without `device`. */
  readonly name: string | undefined
  /** It is this client. */
  readonly isThis: boolean
  /** When it last published keys or changed the account, in milliseconds since 1970; 0 if that is not known. */
  readonly seenAt: number
}

/** An admin has all rights, a member the group's `memberRights`. Nobody can add who is banned. */
export type Role = "admin" | "member" | "banned"

/**
 * `add` people; `remove` people who are no admins; change the `policy` and the name; `close` or delete the group; give `roles` and rights, ban,
 * and remove admins. Renewing one's keys, leaving, and adding and removing one's own devices need no right.
 */
export type Right = "add" | "remove" | "policy" | "close" | "roles"

const PRESETS = { adminsOnly: [], everybody: ["add", "remove", "policy"] } as const

/** What members may do who are no admins. With `adminsOnly` nothing; with `everybody` they add, remove and change the policy. */
export type Rights = keyof typeof PRESETS | readonly Right[]

export interface Roles {
  readonly admins: readonly string[]
  readonly banned: readonly string[]
  readonly memberRights: readonly Right[]
}

export function rightsOf(rights: Rights): readonly string[] {
  if (Array.isArray(rights)) return rights.map(String)
  if (typeof rights === "string" && Object.hasOwn(PRESETS, rights)) return PRESETS[rights]
  throw new ConcordatError("MALFORMED", `there is no preset ${JSON.stringify(rights)}: choose "adminsOnly", "everybody" or a list of rights`)
}

/** The name of the device that a client id stands for; nothing for a person's unnamed one. */
export function deviceOf(client: string): string | undefined {
  const at = client.indexOf(MARK)
  const name = client.slice(at + MARK.length)
  return at > 0 && DEVICE_NAME.test(name) ? name : undefined
}

/** Whose device a client is. */
export function personOf(client: string): string {
  const device = deviceOf(client)
  // A space at the end of a name is shown in another way than one in its middle.
  return device === undefined ? client : nameOf(idOf(client).subarray(0, -utf8(MARK + device).length))
}

export const peopleAmong = (clients: readonly string[]): string[] => [...new Set(clients.map(personOf))].sort()

export function clientIdOf({ id, device }: ClientOptions): string {
  if (device === undefined) return id
  if (typeof device !== "string" || !DEVICE_NAME.test(device)) {
    throw new ConcordatError("MALFORMED", "a device's name has 1 to 32 letters, digits, `-`, `_` and `.`: choose another")
  }
  if (!id || id.includes(MARK)) throw new ConcordatError("MALFORMED", `a person's id must not be empty, or contain \`${MARK}\``)
  return id + MARK + device
}
