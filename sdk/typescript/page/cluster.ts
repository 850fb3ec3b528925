// The cluster: two sites, the link between them, and the commits of the chat's group. Everything is drawn anew from what the program tells.
import { element } from "./element.js"
import { type Commit, grow, SITES, type Site, type Told, type Tree } from "./tree.js"

export interface Cluster {
  isCut: boolean
  sites: { name: Site; nodes: { id: number; leads: number[]; hasQuorum: boolean }[] }[]
  group: string
  told: Told[]
}

const PAUSE_MS = 400
const [COLUMN, LANE, RADIUS, MARGIN] = [62, 78, 15, 56]
/** Messages that are drawn below one commit. */
const DOTS = 5

function made(name: string, attributes: Record<string, string | number>, ...children: (Node | string)[]): SVGElement {
  const node = document.createElementNS("http://www.w3.org/2000/svg", name)
  for (const [key, value] of Object.entries(attributes)) node.setAttribute(key, String(value))
  node.append(...children)
  return node
}

function explain({ isCut, sites }: Cluster, { commits }: Tree): string {
  const isAlone = sites.some(({ nodes }) => nodes.every(({ hasQuorum }) => !hasQuorum))
  if (isCut && isAlone) return "The south has no quorum. Its people go on all the same, provisionally; the north goes on in the log."
  if (isCut) return "The link is cut. The south waits for as long as an election may take, and then goes on alone."
  if (commits.some(({ place }) => place === "branch")) return "The link is back. The halves tell each other what they did, and come together."
  return commits.some(({ place }) => place === "aside")
    ? "Everybody is in one state again, and has read what was said on the branch."
    : "One log for both sites. Cut the link, and go on typing in both."
}

function drawSites({ sites, isCut }: Cluster): void {
  for (const { name, nodes } of sites) {
    element(`nodes-${name}`).replaceChildren(
      ...nodes.map(({ id, leads, hasQuorum }) => {
        const item = document.createElement("li")
        item.className = !hasQuorum ? "alone" : leads.length > 0 ? "leader" : ""
        const does = !hasQuorum ? "has no quorum" : leads.length > 0 ? "leads" : "follows"
        item.append(Object.assign(document.createElement("b"), { textContent: `Node ${id}` }), ` ${does}`)
        return item
      }),
    )
  }
  const link = element("link")
  link.classList.toggle("cut", isCut)
  link.setAttribute("aria-pressed", String(isCut))
  element("link-text").textContent = isCut ? "Mend the link" : "Cut the link"
}

/** The log is the first line; each branch has one of its own below, from where it began. */
function lanesOf(commits: readonly Commit[]): Map<string, number> {
  const lanes = new Map<string, number>()
  const ends: number[] = []
  for (const { id, parent, epoch, place } of commits) {
    if (place === "canonical") {
      lanes.set(id, 0)
      continue
    }
    let lane = (parent && lanes.get(parent)) || 0
    if (lane === 0) {
      lane = 1
      while ((ends[lane] ?? -1) >= epoch) lane++
    }
    ends[lane] = epoch
    lanes.set(id, lane)
  }
  return lanes
}

function drawGroup({ commits, heads }: Tree): void {
  const box = element("tree")
  const isAtEnd = box.scrollLeft + box.clientWidth >= box.scrollWidth - COLUMN
  const lanes = lanesOf(commits)
  const first = Math.min(...commits.map(({ epoch }) => epoch))
  const last = Math.max(...commits.map(({ epoch }) => epoch))
  const at = new Map(commits.map(({ id, epoch }) => [id, [MARGIN + (epoch - first) * COLUMN, MARGIN + (lanes.get(id) ?? 0) * LANE] as const]))
  const line = (from: string | null, to: string, kind: string): SVGElement[] => {
    const [start, end] = [from ? at.get(from) : undefined, at.get(to)]
    if (!start || !end) return []
    const middle = (start[0] + end[0]) / 2
    return [made("path", { class: kind, d: `M${start[0]} ${start[1]}C${middle} ${start[1]} ${middle} ${end[1]} ${end[0]} ${end[1]}` })]
  }
  const lines = commits.flatMap(({ id, parent, merges, place }) => [
    ...line(parent, id, `line ${place}`),
    ...merges.flatMap((lost) => line(lost, id, "line merge")),
  ])
  const circles = commits.map(({ id, epoch, by, place, said }) => {
    const [x, y] = at.get(id) ?? [0, 0]
    const dots = said.slice(-DOTS)
    const here = SITES.filter((site) => heads[site] === id)
    return made(
      "g",
      { class: place, transform: `translate(${x} ${y})` },
      made("title", {}, `Epoch ${epoch}, by ${by}`),
      made("circle", { r: RADIUS }),
      made("text", { class: "epoch", y: 4 }, String(epoch)),
      ...dots.map(({ read }, i) =>
        made("circle", { class: read ? "said read" : "said", r: 3.5, cx: (i - (dots.length - 1) / 2) * 10, cy: RADIUS + 9 }),
      ),
      ...(here.length > 0 ? [made("text", { class: "head", y: -RADIUS - 7 }, here.join(" + "))] : []),
    )
  })
  const [width, height] = [2 * MARGIN + (last - first) * COLUMN, 2 * MARGIN + Math.max(1, ...lanes.values()) * LANE]
  box.replaceChildren(made("svg", { width, height, role: "img", "aria-label": "The group's commits" }, ...lines, ...circles))
  if (isAtEnd) box.scrollLeft = box.scrollWidth
}

export const look = async (): Promise<Cluster> => (await fetch("cluster")).json()

/** Draws the cluster from now on, and tells `changed` whenever the link is cut or mended. */
export function showCluster(group: string, changed: () => void): void {
  let drawn = ""
  const link = element("link")
  const draw = async () => {
    const cluster = await look().catch(() => undefined)
    const seen = JSON.stringify(cluster)
    if (seen === drawn) return
    drawn = seen
    if (cluster?.group !== group) {
      element("state").textContent = cluster
        ? "The program was started anew: reload this page."
        : "The program has ended. Start it again: mls-gateway dev"
      return
    }
    if (cluster.isCut !== link.classList.contains("cut")) changed()
    const tree = grow(cluster.told, cluster.isCut)
    element("state").textContent = explain(cluster, tree)
    drawSites(cluster)
    if (tree.commits.length > 0) drawGroup(tree)
  }
  link.addEventListener("click", () => fetch("link", { method: link.classList.contains("cut") ? "PUT" : "DELETE" }).then(draw, draw))
  const repeat = async () => {
    if (document.visibilityState === "visible") await draw()
    setTimeout(repeat, PAUSE_MS)
  }
  repeat()
}
