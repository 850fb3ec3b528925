// People, their devices, and their roles. A client is a device, and its id says whose: `ann;device=phone`.
import { idOf, nameOf, utf8 } from "./bytes.js"
import type { Device as CoreDevice } from "./core/types.js"
import { ConcordatError } from "./error.js"
import type { ClientOptions } from "./options.js"

const MARK = ";device="
const DEVICE_NAME = /^[\w.-]{1,32}$/

/** A device of this client's person. */
export interface Device extends Readonly<CoreDevice> {}

/** An admin has all permissions, and a member the group's `memberRights`. A banned person cannot be added. */
export type Role = "admin" | "member" | "banned"

/**
 * `add` people; `remove` people who are not admins; change the `policy` and the name; `close` or delete the group; assign `roles`, ban,
 * and remove admins. A key update, leaving, and adding or removing one's own devices need no permission.
 */
export type Right = "add" | "remove" | "policy" | "close" | "roles"

const PRESETS = { adminsOnly: [], everybody: ["add", "remove", "policy"] } as const

/** The permissions of members who are not admins. `adminsOnly` is none, and `everybody` is `add`, `remove` and `policy`. */
export type Rights = keyof typeof PRESETS | readonly Right[]

/** Who may do what in a group. */
export interface Roles {
  /** The people who have all permissions. */
  readonly admins: readonly string[]
  /** The people who cannot be added. */
  readonly banned: readonly string[]
  /** The permissions of the other members. */
  readonly memberRights: readonly Right[]
}

export function rightsOf(rights: Rights): readonly string[] {
  if (Array.isArray(rights)) return rights.map(String)
  if (typeof rights === "string" && Object.hasOwn(PRESETS, rights)) return PRESETS[rights]
  throw new ConcordatError("MALFORMED", `there is no preset ${JSON.stringify(rights)}: choose "adminsOnly", "everybody" or a list of rights`)
}

/** The device name in a client id, or `undefined` for a person's unnamed device. */
export function deviceOf(client: string): string | undefined {
  const at = client.indexOf(MARK)
  const name = client.slice(at + MARK.length)
  return at > 0 && DEVICE_NAME.test(name) ? name : undefined
}

/** The person in a client id. */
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
