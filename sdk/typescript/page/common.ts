// The DeMLS group of all windows: how a window enters it, and what it reports to the commit tree.
import { type Client, ConcordatError, type Group } from "@concordat/client"
import { redraw } from "./screen.js"
import { loadCluster, type Person, report } from "./server.js"
import { complain } from "./toasts.js"
import type { Site } from "./tree.js"

const pause = () => new Promise((resolve) => setTimeout(resolve, 500))

export class CommonGroup {
  readonly id: string
  isEntering = true
  /** Whether this person is at a cut-off site, and a member has to invite them. */
  needsInvitation = false
  /** Set when the link is cut or restored. The next message then renews the keys, which gives the tree a commit on each side. */
  hasLinkChanged = false
  readonly #client: Client
  readonly #site: Site
  readonly #newcomers = new Set<string>()
  readonly #lobby: BroadcastChannel
  readonly #race: BroadcastChannel

  constructor(client: Client, { group: id, site }: Person) {
    this.id = id
    this.#client = client
    this.#site = site
    this.#lobby = new BroadcastChannel(`concordat lobby ${id} ${site}`)
    this.#lobby.onmessage = ({ data: { name, isWaiting } }: MessageEvent<{ name: string; isWaiting: boolean }>) => {
      if (isWaiting) this.#newcomers.add(name)
      else this.#newcomers.delete(name)
      redraw()
    }
    this.#race = new BroadcastChannel(`concordat race ${id}`)
    this.#race.onmessage = () => this.#renewKeys()
    client.on("message", ({ group, messageId }) => {
      if (group.id === id && messageId) report({ site, type: "message", id: messageId })
    })
    client.on("commit", ({ group, state = "", epoch, by, isProvisional = false }) => {
      if (group.id === id) report({ site, type: "commit", state, epoch, by, isProvisional })
    })
    client.on("wentBack", ({ group, from, to }) => {
      if (group.id === id) report({ site, type: "wentBack", from, to })
    })
  }

  get group(): Group | undefined {
    return this.#client.group(this.id)
  }

  /** The people at this site who wait for an invitation. */
  get newcomers(): string[] {
    return [...this.#newcomers].filter((name) => !this.group?.people.includes(name))
  }

  /** The first window creates the group, and the others join it. Without a quorum, a member has to invite them. */
  async enter(): Promise<void> {
    const name = this.#client.person
    for (let isMissing = false; !this.group || this.group.status === "joining";) {
      this.needsInvitation = this.#site === "south" && (await loadCluster()).isCut
      redraw()
      if (this.needsInvitation) {
        this.#lobby.postMessage({ name, isWaiting: true })
        await pause()
        continue
      }
      try {
        if (isMissing) await (await this.#client.create({ kind: "demls", id: this.id })).update()
        else await this.#client.join(this.id)
      } catch (error) {
        if (!(error instanceof ConcordatError && (error.isTemporary || ["GROUP_NOT_FOUND", "GROUP_EXISTS"].includes(error.reason)))) throw error
        isMissing = error.reason === "GROUP_NOT_FOUND"
        if (error.isTemporary) await pause()
      }
    }
    if (this.needsInvitation && this.group.isInvitation) await this.group.accept()
    this.isEntering = this.needsInvitation = false
    this.#lobby.postMessage({ name, isWaiting: false })
  }

  posted(group: Group): void {
    if (group.id !== this.id || !this.hasLinkChanged) return
    this.hasLinkChanged = false
    // A message that times out stays in the outbox, and the timeline shows that.
    group.flush().then(
      () => this.#renewKeys(),
      () => {},
    )
  }

  /** Makes every window commit at the same moment. */
  race(): void {
    this.#race.postMessage("go")
    this.#renewKeys()
  }

  #renewKeys(): void {
    if (this.group?.status === "member") this.group.update().catch(complain)
  }
}
