// The page of `mls-gateway dev`: who this window is, the chat, and the cluster beside it.
import { type Person, talk } from "./chat.js"
import { look, showCluster } from "./cluster.js"
import { element } from "./element.js"
import { SITES, type Site } from "./tree.js"

const NAMES = ["Ann", "Bob", "Carla", "Dan", "Erika", "Farid", "Gina", "Hugo"]
const KEY = "concordat person"

/** Who this window is: the same person after a reload, unless the program was started anew. */
async function arrive(): Promise<Person> {
  const last: Person | null = JSON.parse(sessionStorage.getItem(KEY) ?? "null")
  if (last?.group === (await look()).group) return last
  const answer = await fetch("people", { method: "POST" })
  if (!answer.ok) throw new Error(await answer.text())
  const { number, group, gateways }: { number: number; group: string; gateways: Record<Site, string> } = await answer.json()
  const round = Math.floor(number / NAMES.length)
  const name = `${NAMES[number % NAMES.length]}${round > 0 ? ` ${round + 1}` : ""}`
  const site = SITES.find((asked) => asked === new URLSearchParams(location.search).get("site")) ?? (SITES[number % 2] as Site)
  const person = { name, site, group, gateway: await ownAddress(gateways[site], number) }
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

try {
  const person = await arrive()
  const link = { hasChanged: false }
  showCluster(person.group, () => {
    link.hasChanged = true
  })
  await talk(person, link)
} catch (error) {
  element("me").textContent = "This did not work"
  element("problem").textContent = (error as Error).message
}
