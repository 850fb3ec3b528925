// The core's groups as a program has them: objects that mirror its views, so that they can be read without waiting.
import { fromHex, hex, nameOf, toBytes } from "../bytes.js"
import { ConcordatError, toConcordatError } from "../error.js"
import type { ChatMessage, Told } from "../events.js"
import type { Group, GroupStatus, NewGroup, Page, SendOptions, WaitingMessage } from "../group.js"
import { deviceOf, peopleAmong, personOf, type Rights, type Role, rightsOf } from "../people.js"
import { type Action, type Core, type Message, type News, type Request, type Tell, toError, type View } from "./protocol.js"

const decoder = new TextDecoder()
const whose = (client: string) => ({ person: personOf(client), device: deviceOf(client) })
const withText = (message: Message): ChatMessage => ({ ...message, ...whose(message.sender), text: decoder.decode(message.data) })
/** The core takes whole numbers only. */
const whole = (number: number, most = Number.MAX_SAFE_INTEGER) => Math.min(Math.max(Math.floor(number) || 0, 0), most)

export class Groups {
  readonly id: string
  tell: (event: Told) => void = () => {}
  readonly #groups = new Map<string, CoreGroup>()
  #core!: Core
  /** Events wait until the program that has opened the client could listen. */
  #early: Told[] | undefined = []

  private constructor(id: string) {
    this.id = nameOf(toBytes(id))
  }

  static async open(id: string, open: (tell: Tell) => Promise<Core>): Promise<Groups> {
    const groups = new Groups(id)
    groups.#core = await open((news) => groups.#take(news))
    await groups.#start().catch(async (error) => {
      await groups.close()
      throw error
    })
    setTimeout(() => groups.#release())
    return groups
  }

  get groups(): Group[] {
    return [...this.#groups.values()].filter(({ view }) => !view.isUnaccepted || (view.status !== "member" && view.status !== "joining"))
  }

  get invitations(): Group[] {
    return [...this.#groups.values()].filter(({ isInvitation }) => isInvitation)
  }

  group(id: string): Group | undefined {
    return this.#groups.get(id)
  }

  async create({ kind = "mls", id, members = [], after, name, rights }: NewGroup): Promise<Group> {
    if (after && (name !== undefined || rights !== undefined)) throw new ConcordatError("WRONG_KIND", "a DiMLS group has no name and no roles")
    const furnishing = { name: name === undefined ? name : String(name), rights: rights === undefined ? rights : rightsOf(rights) }
    const [created = ""] = await this.request<string[]>(
      after ? { type: "createSuccessor", after, members } : { type: "create", kind, id, members, ...furnishing },
    )
    return this.#known(created)
  }

  async join(id: string): Promise<Group> {
    const group = hex(fromHex(id))
    await this.request({ type: "inGroup", group, action: { type: "join", trustGateway: false } })
    return this.#known(group)
  }

  async joinAll(type: "joinDimls" | "joinOwnGroups"): Promise<Group[]> {
    return (await this.request<string[]>({ type })).map((id) => this.#known(id))
  }

  async request<T>(request: Request): Promise<T> {
    const reply = await this.#core.request(request)
    this.#release()
    return reply as T
  }

  close(): Promise<void> {
    return this.#core.close()
  }

  async #start(): Promise<void> {
    const views = (await this.#core.request({ type: "groups" })) as View[]
    const ids = new Set(views.map(({ id }) => id))
    for (const id of this.#groups.keys()) if (!ids.has(id)) this.#groups.delete(id)
    for (const view of views) this.#take({ type: "view", view })
    await this.#core.request({ type: "start" })
  }

  #known(id: string): CoreGroup {
    return this.#groups.get(id) ?? new CoreGroup(this, id)
  }

  #take(news: News): void {
    if (news.type === "restarted") {
      this.#start().catch((cause) => this.#say(["problem", { error: toConcordatError(cause) }]))
    } else if (news.type === "view") {
      const group = this.#known(news.view.id)
      group.view = news.view
      if (news.view.status === "refused") this.#groups.delete(group.id)
      else this.#groups.set(group.id, group)
    } else if (news.type === "forgotten") {
      this.#groups.delete(news.group)
    } else if (news.event.name === "message") {
      const group = this.#known(news.group ?? "")
      group.view = { ...group.view, seq: Math.max(group.seq, news.event.entry ?? 0) }
      this.#say(["message", { group, ...withText(news.event.message) }])
    } else if (news.event.name === "transient") {
      const { name, ...said } = news.event
      this.#say([name, { group: this.#known(news.group ?? ""), ...said, ...whose(said.sender), text: decoder.decode(said.data) }])
    } else if (news.event.name === "invited") {
      this.#say(["invited", { group: this.#known(news.group ?? ""), inviter: personOf(news.event.inviter) }])
    } else if (news.event.name === "newDevice") {
      this.#say(["newDevice", { group: this.#known(news.group ?? ""), member: news.event.member, ...whose(news.event.member) }])
    } else if (news.event.name === "renamed") {
      this.#say(["renamed", { group: this.#known(news.group ?? ""), by: news.event.by, name: news.event.to }])
    } else {
      const { name, failure, ...facts } = news.event
      const group = news.group === undefined ? {} : { group: this.#known(news.group) }
      this.#say([name, { ...group, ...facts, ...(failure && { error: toError(failure) }) }] as Told)
    }
  }

  #say(event: Told): void {
    if (this.#early) this.#early.push(event)
    else this.tell(event)
  }

  #release(): void {
    const early = this.#early ?? []
    this.#early = undefined
    for (const event of early) this.tell(event)
  }
}

class CoreGroup implements Group {
  readonly id: string
  readonly #groups: Groups
  view: View

  constructor(groups: Groups, id: string) {
    this.#groups = groups
    this.id = id
    const nothing = { epoch: 0, seq: 0, next: undefined, members: [], authenticator: new Uint8Array(), keyChanges: [], isProvisional: false }
    this.view = {
      id,
      kind: "mls",
      status: "joining",
      ...nothing,
      name: undefined,
      roles: undefined,
      inviter: undefined,
      isInvitation: false,
      isUnaccepted: false,
    }
  }

  get kind() {
    return this.view.kind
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
    return [...this.view.members]
  }

  get authenticator() {
    return this.view.authenticator
  }

  get keyChanges() {
    return [...this.view.keyChanges]
  }

  get isProvisional() {
    return this.view.isProvisional
  }

  get people() {
    return peopleAmong(this.view.members)
  }

  get name() {
    return this.view.name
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

  accept(): Promise<void> {
    return this.#do({ type: "accept" })
  }

  decline(): Promise<void> {
    return this.#do({ type: "decline" })
  }

  rename(name: string): Promise<void> {
    return this.#do({ type: "rename", name: String(name) })
  }

  async setRights(rights: Rights): Promise<void> {
    await this.#do({ type: "setRights", rights: rightsOf(rights) })
  }

  setRole(person: string, role: Role): Promise<void> {
    return this.#do({ type: "setRole", person: String(person), role: String(role) })
  }

  async invite(...clients: string[]): Promise<void> {
    await this.#do({ type: "invite", clients: clients.map(String) })
  }

  async remove(...clients: string[]): Promise<void> {
    await this.#do({ type: "remove", clients: clients.map(String) })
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

  async waiting(): Promise<WaitingMessage[]> {
    const waiting = await this.#do<Omit<WaitingMessage, "text">[]>({ type: "waiting" })
    return waiting.map((message) => ({ ...message, text: decoder.decode(message.data) }))
  }

  async cancel(id: number): Promise<boolean> {
    if (id !== whole(id)) throw new ConcordatError("MALFORMED", `${id} is no id of a message: pass what queue() returned`)
    return this.#do({ type: "cancel", id })
  }

  async page({ before, limit = 50 }: Page = {}): Promise<ChatMessage[]> {
    const page = { before: before === undefined ? before : whole(before), limit: whole(limit, 2 ** 31) }
    return (await this.#do<Message[]>({ type: "page", ...page })).map(withText)
  }

  leave(): Promise<void> {
    return this.#do({ type: "leave" })
  }

  delete(): Promise<void> {
    return this.#do({ type: "delete" })
  }

  async messages(after = 0): Promise<ChatMessage[]> {
    return (await this.#do<Message[]>({ type: "messages", after: whole(after) })).map(withText)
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
