// The state that all panes share: the client, its conversations, and which of them is open.
import type { Client, ConnectionState, Group } from "@concordat/client"
import type { ClusterPane } from "./cluster.js"
import { CommonGroup } from "./common.js"
import { collectNotices } from "./notices.js"
import { showPane } from "./panes.js"
import { redraw } from "./screen.js"
import type { Person } from "./server.js"

export type Conversation = Awaited<ReturnType<Client["conversations"]>>[number]
export type Store = ReturnType<Client["attachmentStore"]>

const KEY = "concordat open"

export class Messenger {
  readonly client: Client
  readonly common: CommonGroup
  readonly store: Store
  readonly #cluster: ClusterPane
  openId: string
  /** The id of a message that the open conversation has yet to jump to. */
  target: string | undefined

  /** Call it directly after `connect`, so that no event is missed. */
  constructor(client: Client, person: Person, cluster: ClusterPane) {
    this.client = client
    this.#cluster = cluster
    this.common = new CommonGroup(client, person)
    this.store = client.attachmentStore()
    this.openId = sessionStorage.getItem(KEY) ?? person.group
    collectNotices(client)
    client.subscribe(redraw)
    client.watchConversations().subscribe(redraw)
  }

  get conversations(): readonly Conversation[] {
    return this.client.watchConversations().getSnapshot()
  }

  get isLoading(): boolean {
    return this.client.watchConversations().isLoading
  }

  /** A gateway needs up to a minute to notice a link that drops packets silently. This page has the switch, and knows at once. */
  get connection(): ConnectionState {
    return this.#cluster.isSiteCutOff && this.client.connection === "online" ? "cutOff" : this.client.connection
  }

  /** The `groupId` of a direct conversation can change, so this searches `groupIds`. */
  get current(): Conversation | undefined {
    return this.conversations.find(({ groupIds }) => groupIds.includes(this.openId))
  }

  /** The service has no directory, so these are the people with whom this person shares a group. */
  get contacts(): string[] {
    const people = new Set([...this.client.groups.flatMap(({ people }) => people), ...this.common.newcomers])
    return [...people].filter((person) => person !== this.client.person).sort()
  }

  open(groupId: string, messageId?: string): void {
    this.openId = groupId
    this.target = messageId
    sessionStorage.setItem(KEY, groupId)
    showPane("chat", messageId ? "timeline" : "text")
  }

  titleOf({ id, peer, name, people }: Group): string {
    if (id === this.common.id) return name || "Everyone"
    return peer || name || people.filter((person) => person !== this.client.person).join(", ") || "Notes"
  }

  isAdmin({ roles }: Group): boolean {
    return roles?.admins.includes(this.client.person) ?? false
  }

  /** Only decides what to offer. The library and the gateway enforce the roles. */
  may(group: Group, right: "add" | "remove" | "policy" | "roles"): boolean {
    return group.status === "member" && !group.peer && (!group.roles || this.isAdmin(group) || group.roles.memberRights.includes(right))
  }
}
