// Events that the user should see. They are not items of a timeline and are not replayed, so the window stores them.
import { type Client, type Group, personOf, type TimelineChange } from "@concordat/client"
import { redraw } from "./screen.js"
import { complain, explain, toast } from "./toasts.js"
import { quoted } from "./widgets.js"

export interface Notice {
  readonly id: string
  readonly groupId: string
  readonly time: number
  readonly text: string
  /** Whether it concerns who can read the group. */
  readonly isWarning: boolean
}

const KEY = "concordat notices"
const KEPT = 200
let notices: Notice[] = JSON.parse(sessionStorage.getItem(KEY) ?? "[]")

export const noticesOf = (groupIds: readonly string[]): Notice[] => notices.filter(({ groupId }) => groupIds.includes(groupId))

function store(kept: Notice[]): void {
  notices = kept
  redraw()
  sessionStorage.setItem(KEY, JSON.stringify(notices))
}

function note(group: Group, text: string, isWarning = false): void {
  store([...notices, { id: crypto.randomUUID(), groupId: group.id, time: Date.now(), text, isWarning }].slice(-KEPT))
}

function warn(group: Group, text: string): void {
  toast(text)
  note(group, text, true)
}

/** The sentence for an item that is no message. `me` is this window's person. */
export function describeChange({ kind, subject }: TimelineChange, by: string, me: string): string {
  const name = (person: string, own: string) => (person === me ? own : quoted(person))
  const [author, person, object] = [by ? name(by, "You") : "Somebody", name(subject, "You"), name(subject, "you")]
  switch (kind) {
    case "joined":
      return by && by !== subject ? `${author} added ${object}` : `${person} joined`
    case "left":
      return `${person} left`
    case "removed":
      return `${author} removed ${object}`
    case "renamed":
      return subject ? `${author} named the group “${quoted(subject)}”` : "The group has lost its name"
  }
}

export function noteRoles(group: Group): void {
  note(group, `The roles have changed. Admins: ${group.roles?.admins.map(quoted).join(", ") ?? "none"}`)
}

export function collectNotices(client: Client): void {
  const who = (id: string) => (personOf(id) === client.person ? "You" : quoted(personOf(id)))
  client.on("notice", ({ group, message }) => warn(group, message))
  client.on("missed", ({ group }) => warn(group, "This device has missed some messages, because it or their author was away for too long."))
  client.on("unreadable", ({ group }) => note(group, "A message could not be decrypted.", true))
  client.on("left", ({ group, reason, by }) => {
    if (reason === "closed") note(group, by ? `${who(by)} closed the group` : "The group was deleted", true)
  })
  client.on("rolesChanged", ({ group }) => noteRoles(group))
  client.on("forgotten", ({ group }) => store(notices.filter(({ groupId }) => groupId !== group.id)))
  client.on("problem", ({ error }) => complain(error))
  client.on("changeFailed", ({ change, error }) => toast(`A queued change (${change.kind}) has failed: ${explain(error)}`))
}
