// The chat: every window is a person, and all are in one group.
import { type Client, ConcordatError, connect, type Events, type Group } from "../src/browser.js"
import { element } from "./element.js"

const PEOPLE = ["Ann", "Bob", "Carla", "Dan", "Erika", "Farid", "Gina", "Hugo"]
/** Put in by the gateway that serves the page. */
const GATEWAY = "http://gateway.invalid"
const NAME = "concordat person"
const GROUP = "concordat group"

const [said, log, text] = [element("said"), element("log"), element<HTMLInputElement>("text")]

function add(list: HTMLElement, kind: string, line: string, above?: string): void {
  const item = document.createElement("li")
  item.className = kind
  if (above) item.append(Object.assign(document.createElement("small"), { textContent: above }))
  item.append(line)
  list.append(item)
  item.scrollIntoView({ block: "nearest" })
}

/** The person of this window: the same after a reload, and otherwise the first that no other window is. */
async function arrive(): Promise<Client> {
  const last = sessionStorage.getItem(NAME)
  for (const id of [...(last ? [last] : []), ...PEOPLE]) {
    try {
      const client = await connect({ id, state: `concordat ${id}`, gateway: GATEWAY })
      sessionStorage.setItem(NAME, id)
      return client
    } catch (error) {
      if (!(error instanceof ConcordatError && error.reason === "STATE_IN_USE")) throw error
    }
  }
  throw new Error("Everybody is here already. Close a window first.")
}

/** The group that all windows share. The first one creates it; a development gateway that was started anew knows no old one. */
function enter(client: Client): Promise<Group> {
  return navigator.locks.request(GROUP, async () => {
    const id = localStorage.getItem(GROUP)
    const known = id ? client.group(id) : undefined
    try {
      if (known?.status === "member") await known.sync()
      else if (id) return await client.join(id)
      if (known?.status === "member") return known
    } catch (error) {
      if (!(error instanceof ConcordatError && error.reason === "GROUP_NOT_FOUND")) throw error
    }
    const group = await client.create()
    localStorage.setItem(GROUP, group.id)
    return group
  })
}

const names = (people: readonly string[]) => people.join(", ")

function told({ seq, epoch, by, added, removed }: Events["commit"]): string {
  const changes = [added.length > 0 ? `${names(added)} came in` : "", removed.length > 0 ? `${names(removed)} left` : ""].filter(Boolean)
  return `${seq} · epoch ${epoch} begins: ${by} ${changes.length > 0 ? `committed, ${changes.join(", ")}` : "renewed the keys"}`
}

async function talk(): Promise<void> {
  const client = await arrive()
  document.title = `${client.id} · Concordat`
  element("me").textContent = `You are ${client.id}`
  const show = (group: Group) => {
    element("members").textContent = `Here: ${names(group.members)} · epoch ${group.epoch}`
  }
  client.on("message", ({ group, seq, sender, text, isOwn, data }) => {
    add(said, isOwn ? "own" : "", text, isOwn ? undefined : sender)
    add(log, "", `${seq} · ${data.length} bytes of ${sender}, which no server can read`)
    show(group)
  })
  client.on("commit", (event) => {
    add(log, "commit", told(event))
    show(event.group)
  })
  client.on("keyChanged", ({ member }) => add(log, "lost", `${member} has a new key: a new device, or somebody else under that name`))
  client.on("superseded", ({ by }) => add(log, "lost", `${by} was faster: your commit lost the race, and is built again`))
  client.on("problem", ({ error }) => {
    element("problem").textContent = error.message
  })
  const group = await enter(client)
  for (const { text, isOwn, sender } of await group.messages()) add(said, isOwn ? "own" : "", text, isOwn ? undefined : sender)
  show(group)
  text.disabled = false
  text.focus()

  const attempt = (work: Promise<unknown>) =>
    work.then(
      () => {
        element("problem").textContent = ""
      },
      (error: Error) => {
        element("problem").textContent = error.message
      },
    )
  element("say").addEventListener("submit", (event) => {
    event.preventDefault()
    if (text.value.trim()) attempt(group.send(text.value))
    text.value = ""
  })
  const race = new BroadcastChannel("concordat race")
  race.onmessage = () => attempt(group.update())
  element("race").addEventListener("click", () => {
    race.postMessage("go")
    attempt(group.update())
  })
}

export function startChat(): void {
  talk().catch((error: Error) => {
    element("me").textContent = "This did not work"
    element("problem").textContent = error.message
  })
}
