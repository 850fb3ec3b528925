// The HTTP interface of `mls-gateway dev` (mls-gateway/program/src/dev/page.rs). An app of your own needs none of this.
import { SITES, type Site, type Told } from "./tree.js"

export interface Cluster {
  isCut: boolean
  sites: { name: Site; nodes: { id: number; leads: number[]; hasQuorum: boolean }[] }[]
  group: string
  told: Told[]
}

export interface Person {
  name: string
  site: Site
  /** The id of the common group. Each run of the program has another one. */
  group: string
  gateway: string
}

const NAMES = ["Ann", "Bob", "Carla", "Dan", "Erika", "Farid", "Gina", "Hugo"]
const KEY = "concordat person"

async function request(path: string, init?: RequestInit): Promise<Response> {
  const response = await fetch(path, init)
  if (!response.ok) throw new Error(await response.text())
  return response
}

export const loadCluster = async (): Promise<Cluster> => (await request("cluster")).json()

export const setLink = (isCut: boolean): Promise<unknown> => request("link", { method: isCut ? "DELETE" : "PUT" })

let reporting: Promise<unknown> = Promise.resolve()

/** Adds to the commit tree, in the order of the calls. A lost report leaves only a gap in the picture. */
export function report(told: Told): void {
  reporting = reporting.then(() => request("told", { method: "POST", body: JSON.stringify(told) })).catch(() => {})
}

/** This window's person: the same after a reload, unless the program was restarted. */
export async function arrive(): Promise<Person> {
  const last: Person | null = JSON.parse(sessionStorage.getItem(KEY) ?? "null")
  if (last?.group === (await loadCluster()).group) return last
  const response = await request("people", { method: "POST" })
  const { number, group, gateways }: { number: number; group: string; gateways: Record<Site, string> } = await response.json()
  const round = Math.floor(number / NAMES.length)
  const name = `${NAMES[number % NAMES.length]}${round > 0 ? ` ${round + 1}` : ""}`
  const site = SITES.find((asked) => asked === new URLSearchParams(location.search).get("site")) ?? (SITES[number % 2] as Site)
  const person = { name, site, group, gateway: await ownAddress(gateways[site], number) }
  sessionStorage.clear()
  sessionStorage.setItem(KEY, JSON.stringify(person))
  for (const { name } of await indexedDB.databases()) if (name?.startsWith("concordat ") && !name.includes(group)) indexedDB.deleteDatabase(name)
  return person
}

/** Without TLS a browser opens six connections to one host name, for all its windows together. So each window uses a name of its own. */
async function ownAddress(gateway: string, number: number): Promise<string> {
  const own = gateway.replace("127.0.0.1", `window-${number}.localhost`)
  return fetch(own, { mode: "no-cors" }).then(
    () => own,
    () => gateway,
  )
}
