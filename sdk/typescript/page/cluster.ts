// The cluster: two sites, the link between them, and a DeMLS group with a member at each. Everything is drawn anew from what the program tells.
import { element } from "./element.js"

type SiteName = "north" | "south"
type Mode = "ordered" | "suspect" | "forked" | "reconciling"

interface Commit {
  id: string
  parent: string | null
  epoch: number
  by: string
  place: "canonical" | "branch" | "aside"
  said: { by: string; text: string; read: boolean }[]
  merges: string[]
}

interface Cluster {
  isCut: boolean
  sites: { name: SiteName; nodes: { id: number; leads: number[]; hasQuorum: boolean }[] }[]
  group: { commits: Commit[]; heads: Partial<Record<SiteName, string>>; modes: Partial<Record<SiteName, Mode>> } | null
  rests: boolean
}

const PAUSE_MS = 400
const [COLUMN, LANE, RADIUS, MARGIN] = [58, 78, 15, 48]

const isShown = () => !element("cluster").hidden && document.visibilityState === "visible"

function made(name: string, attributes: Record<string, string | number>, ...children: (Node | string)[]): SVGElement {
  const node = document.createElementNS("http://www.w3.org/2000/svg", name)
  for (const [key, value] of Object.entries(attributes)) node.setAttribute(key, String(value))
  node.append(...children)
  return node
}

function explain({ isCut, group, rests }: Cluster): string {
  if (!group) return "A group with a member at each site begins …"
  const south = group.modes.south ?? "ordered"
  const isApart = group.heads.north !== group.heads.south && group.commits.some(({ place }) => place === "branch")
  if (isCut && south === "forked") return "The south has no quorum. Its member goes on all the same, on a branch; the north goes on in the log."
  if (isCut) return "The link is cut. The south waits for as long as an election may take, and then goes on alone."
  if (isApart || south !== "ordered") return "The link is back. The halves tell each other what they did, and come together."
  if (rests) return "The members rest."
  return group.commits.some(({ place }) => place === "aside")
    ? "Everybody is in one state again, and has read what was said on the branch."
    : "One log for both sites. Cut the link, and see what becomes of it."
}

function drawSites({ sites, isCut }: Cluster): void {
  for (const { name, nodes } of sites) {
    element(`nodes-${name}`).replaceChildren(
      ...nodes.map(({ id, leads, hasQuorum }) => {
        const item = document.createElement("li")
        item.className = !hasQuorum ? "alone" : leads.length > 0 ? "leader" : ""
        const does = !hasQuorum ? "has no quorum" : leads.length > 0 ? `leads shard ${leads.join(", ")}` : "follows"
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

function drawGroup({ commits, heads }: NonNullable<Cluster["group"]>): void {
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
    const told = said.map(({ by, text, read }) => `${by}: ${text}${read ? "" : " (not read at the other site yet)"}`)
    const here = Object.entries(heads).flatMap(([site, head]) => (head === id ? [site] : []))
    return made(
      "g",
      { class: place, transform: `translate(${x} ${y})` },
      made("title", {}, [`Epoch ${epoch}, by the member in the ${by}`, ...told].join("\n")),
      made("circle", { r: RADIUS }),
      made("text", { class: "epoch", y: 4 }, String(epoch)),
      ...said.map(({ read }, i) =>
        made("circle", { class: read ? "said read" : "said", r: 3.5, cx: (i - (said.length - 1) / 2) * 10, cy: RADIUS + 9 }),
      ),
      ...(here.length > 0 ? [made("text", { class: "head", y: -RADIUS - 7 }, here.join(" + "))] : []),
    )
  })
  const [width, height] = [2 * MARGIN + (last - first) * COLUMN, 2 * MARGIN + Math.max(1, ...lanes.values()) * LANE]
  box.replaceChildren(made("svg", { width, height, role: "img", "aria-label": "The group's commits" }, ...lines, ...circles))
  if (isAtEnd) box.scrollLeft = box.scrollWidth
}

function draw(cluster: Cluster): void {
  element("state").textContent = explain(cluster)
  element("go-on").hidden = !cluster.rests
  drawSites(cluster)
  if (cluster.group && cluster.group.commits.length > 0) drawGroup(cluster.group)
}

async function look(): Promise<void> {
  try {
    const answer = await fetch("cluster")
    draw(await answer.json())
  } catch {
    element("state").textContent = "The program that shows this page has ended. Start it again: mls-gateway dev"
  }
}

export function startCluster(): void {
  const ask = async (path: string, method: string) => {
    await fetch(path, { method }).catch(() => {})
    await look()
  }
  const link = element("link")
  link.addEventListener("click", () => ask("link", link.classList.contains("cut") ? "PUT" : "DELETE"))
  element("go-on").addEventListener("click", () => ask("steps", "PUT"))
  const repeat = async () => {
    if (isShown()) await look()
    setTimeout(repeat, PAUSE_MS)
  }
  repeat()
}
