// Draws the commit tree of the common group.
import { element, h, type View } from "./dom.js"
import { afterDraw } from "./screen.js"
import { type Commit, SITES, type Tree } from "./tree.js"

const [COLUMN, LANE, RADIUS, MARGIN] = [64, 66, 13, 50]
/** Messages that are drawn below one commit. */
const DOTS = 5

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

function drawing({ commits, heads }: Tree): View {
  const lanes = lanesOf(commits)
  const first = Math.min(...commits.map(({ epoch }) => epoch))
  const last = Math.max(...commits.map(({ epoch }) => epoch))
  const at = new Map(commits.map(({ id, epoch }) => [id, [MARGIN + (epoch - first) * COLUMN, MARGIN + (lanes.get(id) ?? 0) * LANE] as const]))
  const line = (from: string | null, to: string, kind: string): View[] => {
    const [start, end] = [from ? at.get(from) : undefined, at.get(to)]
    if (!start || !end) return []
    const middle = (start[0] + end[0]) / 2
    return [h("path", { class: `line ${kind}`, d: `M${start[0]} ${start[1]}C${middle} ${start[1]} ${middle} ${end[1]} ${end[0]} ${end[1]}` })]
  }
  const lines = commits.flatMap(({ id, parent, merges, place }) => [...line(parent, id, place), ...merges.flatMap((lost) => line(lost, id, "merge"))])
  const circles = commits.map(({ id, epoch, by, place, said }) => {
    const [x, y] = at.get(id) ?? [0, 0]
    const dots = said.slice(-DOTS)
    const here = SITES.filter((site) => heads[site] === id)
    return h(
      "g",
      { key: id, class: place, transform: `translate(${x} ${y})` },
      h("title", {}, `Epoch ${epoch}, by ${by}`),
      h("circle", { r: RADIUS }),
      h("text", { y: 4 }, String(epoch)),
      dots.map(({ read }, i) => h("circle", { class: read ? "said read" : "said", r: 2.5, cx: (i - (dots.length - 1) / 2) * 8, cy: RADIUS + 9 })),
      here.length > 0 && h("text", { class: "head", y: -RADIUS - 7 }, here.join(" + ")),
    )
  })
  const [width, height] = [2 * MARGIN + (last - first) * COLUMN, 2 * MARGIN + Math.max(1, ...lanes.values()) * LANE - 12]
  return h("svg", { width, height, role: "img", "aria-label": `Commits up to epoch ${last}` }, lines, circles)
}

/** Follows the newest commit, unless the user has scrolled back. */
export function graph(tree: Tree): View {
  const box = element("tree")
  const width = box?.scrollWidth
  if (!box || box.scrollLeft + box.clientWidth >= box.scrollWidth - COLUMN) {
    afterDraw(() => {
      const drawn = element("tree")
      if (drawn && drawn.scrollWidth !== width) drawn.scrollLeft = drawn.scrollWidth
    })
  }
  return h("div", { id: "tree", class: "card", role: "group", "aria-label": "Commit tree", tabindex: 0 }, tree.commits.length > 0 && drawing(tree))
}
