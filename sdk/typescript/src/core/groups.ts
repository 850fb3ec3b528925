// The core's groups and events, as a program has them.
import { names, optionalText } from "../arguments.js"
import { fromHex, hex, nameOf, toBytes } from "../bytes.js"
import { ConcordatError, toConcordatError } from "../error.js"
import type { Told } from "../events.js"
import type { Group, NewGroup } from "../group.js"
import { Lock } from "../lock.js"
import { rightsOf } from "../people.js"
import { notify, stable } from "../snapshot.js"
import { CoreGroup } from "./group.js"
import { Pausable } from "./pausable.js"
import { type Core, type News, type Tell, toError } from "./protocol.js"
import type { ConnectionState, Conversation, EventKind, GroupState, Request, TaskProgress } from "./types.js"
import { WatchedConversations } from "./watching.js"

export class Groups {
  readonly id: string
  tell: (event: Told) => void = () => {}
  connection: ConnectionState = "connecting"
  readonly conversations: WatchedConversations
  readonly #groups = new Map<string, CoreGroup>()
  readonly #listed = stable<Group>()
  readonly #invitations = stable<Group>()
  #core!: Pausable
  readonly #turn = new Lock()
  #closing: Promise<void> | undefined
  #isClosed = false
  /** Events wait until the program that has opened the client could listen. */
  #early: Told[] | undefined = []

  private constructor(
    id: string,
    private readonly onProgress?: (progress: TaskProgress) => void,
  ) {
    this.id = nameOf(toBytes(id))
    this.conversations = new WatchedConversations((groups) => this.request<Conversation[]>({ type: "conversations", groups }), this.report)
  }

  static async open(id: string, open: (tell: Tell) => Promise<Core>, onProgress?: (progress: TaskProgress) => void): Promise<Groups> {
    const groups = new Groups(id, onProgress)
    groups.#core = new Pausable(() => open((news) => groups.#take(news)))
    await groups.#core.resume()
    await groups.#start().catch(async (error) => {
      await groups.close()
      throw error
    })
    setTimeout(() => groups.#release())
    return groups
  }

  get groups(): Group[] {
    const isListed = ({ view }: CoreGroup) => !view.isUnaccepted || (view.status !== "member" && view.status !== "joining")
    return this.#listed([...this.#groups.values()].filter(isListed))
  }

  get invitations(): Group[] {
    return this.#invitations([...this.#groups.values()].filter(({ isInvitation }) => isInvitation))
  }

  group(id: string): Group | undefined {
    return this.#groups.get(id)
  }

  async create({ kind = "mls", id, members = [], after, name, rights, region }: NewGroup): Promise<Group> {
    if (after && region !== undefined) throw new ConcordatError("WRONG_KIND", "a DiMLS group has no region")
    if (after && (name !== undefined || rights !== undefined)) throw new ConcordatError("WRONG_KIND", "a DiMLS group has no name and no roles")
    if (after) return this.one({ type: "createSuccessor", after, members: names(members) })
    const given = { name: optionalText(name, "`name`"), rights: rights === undefined ? rights : [...rightsOf(rights)] }
    return this.one({ type: "create", kind, id, members: names(members), region: optionalText(region, "`region`"), ...given })
  }

  async join(id: string): Promise<Group> {
    const group = hex(fromHex(id))
    await this.request({ type: "inGroup", group, action: { type: "join", trustGateway: false } })
    return this.#known(group)
  }

  /** Makes a request that returns one group. */
  async one(request: Request): Promise<Group> {
    const [id = ""] = await this.request<string[]>(request)
    return this.#known(id)
  }

  async joinAll(type: "joinDimls" | "joinOwnGroups"): Promise<Group[]> {
    return (await this.request<string[]>({ type })).map((id) => this.#known(id))
  }

  async request<T>(request: Request): Promise<T> {
    const reply = await this.#core.request(request)
    this.#release()
    return reply as T
  }

  get isPaused(): boolean {
    return this.#core.isPaused
  }

  pause(disconnect?: () => void): Promise<void> {
    return this.#turn.run(async () => {
      await this.#core.request({ type: "sendWhatIsLeft" }).catch(() => {})
      await this.#core.pause().finally(disconnect)
      this.#setConnection("offline")
    })
  }

  resume(): Promise<void> {
    return this.#turn.run(async () => {
      if (!this.isPaused && !this.#isClosed) return
      await this.#core.resume()
      await this.#start().catch(async (error) => {
        await this.#core.pause()
        throw error
      })
      this.#noteChange(undefined)
    })
  }

  close(): Promise<void> {
    this.#isClosed = true
    this.connection = "offline"
    // A pause or a resume may still have the state.
    this.#closing ??= this.#core.close().then(() => this.#turn.run(async () => {}))
    return this.#closing
  }

  readonly report = (cause: unknown): void => {
    if (!this.#isClosed && !this.isPaused) this.#say(["problem", { error: toConcordatError(cause) }])
  }

  async #start(): Promise<void> {
    const views = (await this.#core.request({ type: "groups" })) as GroupState[]
    const ids = new Set(views.map(({ id }) => id))
    for (const id of this.#groups.keys()) if (!ids.has(id)) this.#groups.delete(id)
    for (const view of views) this.#take({ type: "view", view })
    await this.#core.request({ type: "start" })
    this.#setConnection((await this.#core.request({ type: "connection" })) as ConnectionState)
  }

  #known(id: string): CoreGroup {
    return this.#groups.get(id) ?? new CoreGroup(this, id)
  }

  #take(news: News): void {
    if (news.type === "event") this.#convert(news.group === undefined ? undefined : this.#known(news.group), news.event)
    else if (news.type === "problem") this.#say(["problem", { error: toError(news.error) }])
    else if (news.type === "progress") notify(() => this.onProgress?.(news.progress))
    else if (news.type === "restarted") this.#start().then(() => this.#noteChange(undefined), this.report)
    else {
      const group = this.#known(news.view.id)
      group.view = news.view
      if (news.view.status === "refused") this.#groups.delete(group.id)
      else this.#groups.set(group.id, group)
    }
  }

  #convert(group: CoreGroup | undefined, event: EventKind): void {
    switch (event.type) {
      case "changed":
        this.#noteChange(group)
        return
      case "connection":
        this.#setConnection(event.state)
        return
      case "lagged":
        this.report(new ConcordatError("LAGGED", `${event.events} events were dropped: load the conversations and timelines again`))
        return
      case "message":
        if (!group) return
        group.view = { ...group.view, seq: Math.max(group.seq, event.entry ?? 0) }
        this.#say(["message", { group, ...event.message }])
        return
      case "forgotten":
        this.#groups.delete(group?.id ?? "")
        this.#noteChange(group)
        break
      case "left":
        // The call that has tried to create or join the group fails instead.
        if (event.reason === "refused") return
    }
    const { type, ...fields } = event
    const error = "error" in event && new ConcordatError(event.error.reason, event.error.message)
    this.#say([type, { ...(group && { group }), ...fields, ...(error && { error }) }] as Told)
  }

  #noteChange(group: CoreGroup | undefined): void {
    this.conversations.note(group?.id)
    // The groups of a direct conversation share their timeline.
    const affected = group && group.peer === undefined ? [] : [...this.#groups.values()].filter(({ peer }) => !group || peer === group.peer)
    for (const one of new Set([group, ...affected])) one?.refresh()
    this.#say(["changed", { group }])
  }

  #setConnection(state: ConnectionState): void {
    if (state === this.connection || this.#isClosed) return
    this.connection = state
    this.#say(["connection", { state }])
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
