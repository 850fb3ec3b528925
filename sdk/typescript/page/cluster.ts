// The pane of the cluster: two sites, the link between them, and the commits of the common group.
import { type Child, classes, h, type View } from "./dom.js"
import { graph } from "./graph.js"
import { showPane } from "./panes.js"
import { redraw } from "./screen.js"
import { type Cluster, loadCluster, type Person, setLink } from "./server.js"
import { complain } from "./toasts.js"
import { grow, type Tree } from "./tree.js"
import { button, iconButton } from "./widgets.js"

const POLL_MS = 400
const LEGEND = {
  canonical: "A commit in the log, final for everybody",
  branch: "A commit on a branch, without a quorum",
  said: "A message, filled once both sites have it",
}

function explain({ isCut, sites }: Cluster, { commits }: Tree): string {
  const isAlone = sites.some(({ nodes }) => nodes.every(({ hasQuorum }) => !hasQuorum))
  if (isCut && isAlone) return "The south has no quorum, and continues provisionally. The north continues in the log."
  if (isCut) return "The link is cut. The south waits for one election timeout, and then continues alone."
  if (commits.some(({ place }) => place === "branch")) return "The link is back. The sites exchange what they have missed."
  return commits.some(({ place }) => place === "aside")
    ? "Everybody is in one state again, and has the messages of the branch."
    : "Both sites share one log. Cut the link, and keep typing at both."
}

function site({ name, nodes }: Cluster["sites"][number], person: Person): View {
  const lines = nodes.map(({ id, leads, hasQuorum }) => {
    const [kind, text] = !hasQuorum ? ["bad", "no quorum"] : leads.length > 0 ? ["good", "leads"] : ["", "follows"]
    return h("li", {}, h("i", { class: `dot ${kind}` }), h("span", {}, `Node ${id} `, h("small", {}, text)))
  })
  return h(
    "section",
    { class: "site card" },
    h("h3", {}, name === "north" ? "North" : "South", name === person.site && h("small", {}, " · you")),
    h("ul", {}, lines),
  )
}

export class ClusterPane {
  onLinkChange = () => {}
  readonly #person: Person
  #cluster: Cluster | undefined
  #tree: Tree = { commits: [], heads: {} }
  #seen = ""
  /** Why this window cannot continue. */
  problem = ""

  constructor(person: Person) {
    this.#person = person
    this.#poll()
  }

  /** The south has one node of three, so it is the site without a quorum. */
  get isSiteCutOff(): boolean {
    return this.#person.site === "south" && this.#cluster?.isCut === true
  }

  linkSwitch(): View {
    const isCut = this.#cluster?.isCut ?? false
    const toggle = () => setLink(!isCut).then(() => this.#load(), complain)
    return button([h("i"), "Cut the link"], toggle, { class: "switch", role: "switch", "aria-checked": String(isCut) })
  }

  view(race: () => void): Child {
    const cluster = this.#cluster
    const [north, south] = cluster?.sites.map((one) => site(one, this.#person)) ?? []
    return [
      h(
        "header",
        {},
        iconButton("back", "Back to the conversation", () => showPane("chat", "show-cluster"), { class: "round back" }),
        h("h2", {}, "Cluster"),
      ),
      cluster &&
        h(
          "div",
          { class: "content" },
          h("div", { class: "map" }, north, h("div", { class: classes("link", cluster.isCut && "cut") }), south),
          h("p", { class: "state", role: "status" }, explain(cluster, this.#tree)),
          h("h3", {}, "Commits of the common group"),
          graph(this.#tree),
          h(
            "ul",
            { class: "legend" },
            Object.entries(LEGEND).map(([kind, text]) => h("li", {}, h("i", { class: kind }), text)),
          ),
          button("Everybody commits at once", race),
          h("small", {}, "Each person also renews their keys with their first message after the link was cut or restored."),
        ),
    ]
  }

  async #poll(): Promise<void> {
    if (document.visibilityState === "visible") await this.#load()
    setTimeout(() => this.#poll(), POLL_MS)
  }

  async #load(): Promise<void> {
    const cluster = await loadCluster().catch(() => undefined)
    const seen = JSON.stringify(cluster)
    if (seen === this.#seen) return
    this.#seen = seen
    if (cluster?.group === this.#person.group) {
      if (cluster.isCut !== (this.#cluster?.isCut ?? false)) this.onLinkChange()
      this.#cluster = cluster
      this.#tree = grow(cluster.told, cluster.isCut)
      this.problem = ""
    } else this.problem = cluster ? "The program was restarted. Reload this page." : "The program has ended. Start it again with: mls-gateway dev"
    redraw()
  }
}
