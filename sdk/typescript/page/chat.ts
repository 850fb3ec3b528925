// The chat: this window's person in the DeMLS group of all windows.
import { type ChatMessage, type Client, ConcordatError, connect, type Group } from "../src/browser.js"
import { look } from "./cluster.js"
import { element } from "./element.js"
import type { Site, Told } from "./tree.js"

export interface Person {
  name: string
  site: Site
  group: string
  gateway: string
}

const PAUSE_MS = 500
const [said, text] = [element("said"), element<HTMLInputElement>("text")]

const complain = (message: string) => {
  element("problem").textContent = message
}

/** Puts `words` into a line of the chat, which is a new one by default. */
function write(words: string, above: string, kind: string, line = said.appendChild(document.createElement("li"))): HTMLLIElement {
  line.className = kind
  line.replaceChildren(Object.assign(document.createElement("small"), { textContent: above }), words)
  said.scrollTop = said.scrollHeight
  return line
}

/** Windows that wait to be invited say so here. */
const lobby = new BroadcastChannel("concordat lobby")

/** Offers a button for each person who waits at this window's site. */
function offerInvitations(group: Group, site: Site): void {
  const buttons = new Map<string, HTMLButtonElement>()
  lobby.onmessage = ({ data: { name, site: at, isIn } }: MessageEvent<{ name: string; site: Site; isIn: boolean }>) => {
    if (isIn) return buttons.get(name)?.remove()
    if (at !== site || buttons.has(name)) return
    const button = Object.assign(document.createElement("button"), { type: "button", textContent: `Invite ${name}` })
    button.addEventListener("click", () => group.invite(name).catch((error: Error) => complain(error.message)))
    buttons.set(name, element("lobby").appendChild(button))
  }
}

/** The first window creates the group, and the others let themselves in. Without a quorum a member has to invite them. */
async function enter(client: Client, { name, site, group: id }: Person): Promise<Group> {
  for (let isMissing = false; ; ) {
    const known = client.group(id)
    if (known?.status === "member") return known
    if (site === "south" && (await look()).isCut) {
      element("members").textContent = "The south is cut off. Invite this person from another window in the south."
      lobby.postMessage({ name, site, isIn: false })
      await new Promise((resolve) => setTimeout(resolve, PAUSE_MS))
      continue
    }
    try {
      if (!isMissing) return await client.join(id)
      const group = await client.create({ kind: "demls", id })
      await group.update()
    } catch (error) {
      if (!(error instanceof ConcordatError && (error.isTemporary || ["GROUP_NOT_FOUND", "GROUP_EXISTS"].includes(error.reason)))) throw error
      isMissing = error.reason === "GROUP_NOT_FOUND"
      if (error.isTemporary) await new Promise((resolve) => setTimeout(resolve, PAUSE_MS))
    }
  }
}

export async function talk(person: Person, link: { hasChanged: boolean }): Promise<void> {
  const { name, site, group: id, gateway } = person
  document.title = `${name} · Concordat`
  element("me").textContent = `You are ${name}, in the ${site}`
  element("members").textContent = "Coming in needs a quorum …"
  const client = await connect({ id: name, state: `concordat ${id} ${name}`, gateway, keyPackages: 1, patienceMs: 2 ** 40 })

  let telling: Promise<unknown> = Promise.resolve()
  const tell = (told: Told) => {
    telling = telling.then(() => fetch("told", { method: "POST", body: JSON.stringify(told) })).catch(() => {})
  }
  const lines = new Map<number, { line: HTMLLIElement; message: ChatMessage }>()
  /** Typed, and not accepted by a gateway yet. */
  const waiting: { words: string; line: HTMLLIElement }[] = []
  const counts = new Map<string, number>()
  const show = (message: ChatMessage) => {
    const { seq, sender, epoch, text, isOwn, isProvisional } = message
    let line = lines.get(seq)?.line
    if (!line) {
      const at = isOwn ? waiting.findIndex(({ words }) => words === text) : -1
      if (at >= 0) line = waiting.splice(at, 1)[0]?.line
      // Names the message to the picture without saying anything about its text.
      const key = `${sender} ${epoch}`
      counts.set(key, (counts.get(key) ?? 0) + 1)
      tell({ site, type: "message", id: `${key} ${counts.get(key)}` })
    }
    const above = [isOwn ? "" : sender, isProvisional ? "provisional" : ""].filter(Boolean).join(" · ")
    lines.set(seq, { message, line: write(text, above, `${isOwn ? "own" : ""} ${isProvisional ? "provisional" : ""}`, line) })
  }
  const showMembers = ({ members, epoch }: Group) => {
    element("members").textContent = `Here: ${members.join(", ")} · epoch ${epoch}`
  }
  client.on("message", (message) => {
    complain("")
    show(message)
  })
  client.on("settled", ({ seq }) => {
    const known = lines.get(seq)
    if (known) show({ ...known.message, isProvisional: false })
  })
  client.on("commit", ({ group, state = "", epoch, by, isProvisional = false }) => {
    tell({ site, type: "commit", state, epoch, by, isProvisional })
    showMembers(group)
  })
  client.on("wentBack", ({ from, to }) => tell({ site, type: "wentBack", from, to }))
  client.on("keyChanged", ({ member }) => complain(`${member} has a new key: a new device, or somebody else under that name`))
  client.on("conflict", ({ message }) => complain(message))
  client.on("problem", ({ error }) => complain(error.message))
  for (const message of (await client.group(id)?.messages()) ?? []) show(message)
  const group = await enter(client, person)
  lobby.postMessage({ name, site, isIn: true })
  offerInvitations(group, site)
  showMembers(group)
  text.disabled = false
  text.focus({ preventScroll: true })

  const renewKeys = () => group.update().catch((error: Error) => complain(error.message))
  element("say").addEventListener("submit", (event) => {
    event.preventDefault()
    const words = text.value
    if (!words.trim()) return
    text.value = ""
    const line = write(words, "on its way", "own waiting")
    waiting.push({ words, line })
    const sent = group.send(words)
    sent.catch((error: ConcordatError) => error.isTemporary || write(words, `not sent: ${error.message}`, "own failed", line))
    if (link.hasChanged) sent.then(renewKeys, () => {})
    link.hasChanged = false
  })
  const race = new BroadcastChannel("concordat race")
  race.onmessage = renewKeys
  element("race").addEventListener("click", () => {
    race.postMessage("go")
    renewKeys()
  })
}
