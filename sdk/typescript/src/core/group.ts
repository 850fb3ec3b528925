// A group of the core. It mirrors the group's state, so that a program can read that without waiting.

import { names, optionalText, text, whole } from "../arguments.js"
import { toPosted } from "../attachments.js"
import { toBytes } from "../bytes.js"
import { ConcordatError } from "../error.js"
import type { ChatMessage, KeyChange } from "../events.js"
import type {
  Group,
  GroupStatus,
  Page,
  PostOptions,
  SearchOptions,
  SendOptions,
  TimelineOptions,
  TimelineSnapshot,
  WaitingMessage,
} from "../group.js"
import { peopleAmong, personOf, type Rights, type Role, rightsOf } from "../people.js"
import { stable } from "../snapshot.js"
import type { Groups } from "./groups.js"
import { searchRequest, timelineQuery } from "./queries.js"
import type { Action, GroupState, SearchPage, TimelineItem, TimelinePage } from "./types.js"
import { WatchedTimelines } from "./watching.js"

const messageId = (id: unknown) => text(id, "the id of a message")

export class CoreGroup implements Group {
  readonly id: string
  readonly #groups: Groups
  readonly #members = stable<string>()
  readonly #people = stable<string>()
  readonly #keyChanges = stable<KeyChange>()
  readonly #timelines: WatchedTimelines
  view: GroupState

  constructor(groups: Groups, id: string) {
    this.#groups = groups
    this.id = id
    this.#timelines = new WatchedTimelines(
      { page: (query) => this.#do(query), diff: (query, since) => this.#do({ ...query, type: "diff", since }) },
      groups.report,
    )
    const nothing = { epoch: 0, seq: 0, next: undefined, members: [], authenticator: new Uint8Array(), keyChanges: [], isProvisional: false }
    this.view = {
      id,
      kind: "mls",
      cipherSuite: "",
      status: "joining",
      ...nothing,
      name: undefined,
      roles: undefined,
      inviter: undefined,
      isInvitation: false,
      isUnaccepted: false,
      peer: undefined,
      outbox: 0,
    }
  }

  get kind() {
    return this.view.kind
  }

  get cipherSuite() {
    return this.view.cipherSuite
  }

  get status(): GroupStatus {
    return this.view.status === "refused" ? "left" : this.view.status
  }

  get epoch() {
    return this.view.epoch
  }

  get seq() {
    return this.view.seq
  }

  get next() {
    return this.view.next
  }

  get members() {
    return this.#members(this.view.members)
  }

  get authenticator() {
    return this.view.authenticator
  }

  get keyChanges() {
    return this.#keyChanges(this.view.keyChanges)
  }

  get isProvisional() {
    return this.view.isProvisional
  }

  get people() {
    return this.#people(peopleAmong(this.view.members))
  }

  get name() {
    return this.view.name
  }

  get peer() {
    return this.view.peer
  }

  get roles() {
    return this.view.roles
  }

  get inviter() {
    return this.view.inviter && personOf(this.view.inviter)
  }

  get isInvitation() {
    return this.view.isInvitation
  }

  /** Updates the snapshots that have subscribers. */
  refresh(): void {
    this.#timelines.refresh()
  }

  async post(content: string, { replyTo, thread, expiresInMs, attachments = [], files = [] }: PostOptions = {}): Promise<string> {
    if (expiresInMs !== undefined && !(expiresInMs > 0)) throw new ConcordatError("MALFORMED", "`expiresInMs` has to be a number above 0")
    return this.#do({
      type: "post",
      text: text(content, "the text"),
      replyTo: optionalText(replyTo, "`replyTo`"),
      thread: optionalText(thread, "`thread`"),
      expiresInMs: expiresInMs && whole(Math.ceil(expiresInMs)),
      attachments: [attachments].flat().map((attachment) => ({ ...attachment })),
      // Without files nothing is awaited, so calls keep their order.
      files: files.length === 0 ? [] : await Promise.all([files].flat().map(toPosted)),
    })
  }

  async react(id: string, emoji: string): Promise<void> {
    await this.#do({ type: "react", id: messageId(id), emoji: text(emoji, "a reaction") })
  }

  async unreact(id: string, emoji: string): Promise<void> {
    await this.#do({ type: "unreact", id: messageId(id), emoji: text(emoji, "a reaction") })
  }

  async edit(id: string, content: string): Promise<void> {
    await this.#do({ type: "edit", id: messageId(id), text: text(content, "the text") })
  }

  async deleteMessage(id: string): Promise<void> {
    await this.#do({ type: "deleteMessage", id: messageId(id) })
  }

  async timeline(options: TimelineOptions = {}): Promise<TimelinePage> {
    return this.#do(timelineQuery(options))
  }

  watchTimeline(options: TimelineOptions = {}): TimelineSnapshot {
    return this.#timelines.get(timelineQuery(options))
  }

  async search(words: string, options: SearchOptions = {}): Promise<SearchPage> {
    return this.#groups.request(searchRequest(this.id, words, options))
  }

  async retry(id: string): Promise<void> {
    await this.#do({ type: "retry", id: messageId(id) })
  }

  async discard(id: string): Promise<void> {
    await this.#do({ type: "discard", id: messageId(id) })
  }

  async item(id: string): Promise<TimelineItem | undefined> {
    return this.#do({ type: "item", id: messageId(id) })
  }

  async markRead(upTo?: string): Promise<void> {
    await this.#do({ type: "markRead", upTo: optionalText(upTo, "the id of a message") })
  }

  async mute(options: { readonly forMs?: number } = {}): Promise<void> {
    const forMs = typeof options === "object" ? options?.forMs : Number.NaN
    if (forMs !== undefined && !(typeof forMs === "number" && forMs >= 0))
      throw new ConcordatError("MALFORMED", "pass { forMs } with a number of milliseconds, or nothing to mute for good")
    await this.#do({ type: "mute", forMs: forMs && Math.min(Math.ceil(forMs), Number.MAX_SAFE_INTEGER) })
  }

  async unmute(): Promise<void> {
    await this.#do({ type: "unmute" })
  }

  async mutedUntil(): Promise<number | undefined> {
    return (await this.#do<number | undefined>({ type: "mutedUntil" })) ?? undefined
  }

  flush(): Promise<void> {
    return this.#do({ type: "flush" })
  }

  accept(): Promise<void> {
    return this.#do({ type: "accept" })
  }

  decline(): Promise<void> {
    return this.#do({ type: "decline" })
  }

  async rename(name: string): Promise<void> {
    await this.#do({ type: "rename", name: text(name, "a name") })
  }

  async setRights(rights: Rights): Promise<void> {
    await this.#do({ type: "setRights", rights: [...rightsOf(rights)] })
  }

  async setRole(person: string, role: Role): Promise<void> {
    await this.#do({ type: "setRole", person: text(person, "a name"), role: text(role, "a role") })
  }

  async invite(...clients: string[]): Promise<void> {
    await this.#do({ type: "invite", clients: names(clients) })
  }

  async remove(...clients: string[]): Promise<void> {
    await this.#do({ type: "remove", clients: names(clients) })
  }

  update(): Promise<void> {
    return this.#do({ type: "update" })
  }

  async send(data: string | Uint8Array, { quiet }: SendOptions = {}): Promise<number> {
    return this.#do({ type: quiet ? "sendQuietly" : "send", data: toBytes(data) })
  }

  async sendTransient(data: string | Uint8Array): Promise<void> {
    await this.#do({ type: "sendTransient", data: toBytes(data) })
  }

  async queue(data: string | Uint8Array, { quiet }: SendOptions = {}): Promise<number> {
    return this.#do({ type: "queue", data: toBytes(data), isQuiet: Boolean(quiet) })
  }

  waiting(): Promise<WaitingMessage[]> {
    return this.#do({ type: "waiting" })
  }

  async cancel(id: number): Promise<boolean> {
    if (id !== whole(id)) throw new ConcordatError("MALFORMED", `${id} is not a number in the outbox: pass what queue() returned`)
    return this.#do({ type: "cancel", id })
  }

  async page({ before, limit = 50 }: Page = {}): Promise<ChatMessage[]> {
    const page = { before: before === undefined ? before : whole(before), limit: whole(limit, 2 ** 31) }
    return this.#do({ type: "page", ...page })
  }

  leave(): Promise<void> {
    return this.#do({ type: "leave" })
  }

  delete(): Promise<void> {
    return this.#do({ type: "delete" })
  }

  async messages(after = 0): Promise<ChatMessage[]> {
    return this.#do({ type: "messages", after: whole(after) })
  }

  sync(): Promise<void> {
    return this.#do({ type: "sync" })
  }

  rejoin({ trustGateway = false } = {}): Promise<void> {
    return this.#do({ type: "join", trustGateway })
  }

  forget(): Promise<void> {
    return this.#do({ type: "forget" })
  }

  #do<T>(action: Action): Promise<T> {
    return this.#groups.request({ type: "inGroup", group: this.id, action })
  }
}
