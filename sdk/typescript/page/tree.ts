// Builds the commit tree from what the members report: the log, and branches beside it while the network is partitioned.

export const SITES = ["north", "south"] as const
export type Site = (typeof SITES)[number]

export type Told = { site: Site } & (
  | { type: "commit"; state: string; epoch: number; by: string; isProvisional: boolean }
  | { type: "wentBack"; from: string; to: string | undefined }
  | { type: "message"; id: string }
)

export interface Commit {
  id: string
  parent: string | null
  epoch: number
  by: string
  /** `aside`: another commit has won. The messages of this one are still delivered. */
  place: "canonical" | "branch" | "aside"
  said: { read: boolean }[]
  /** Ends of the branches that come together in it. */
  merges: string[]
}

export interface Tree {
  commits: Commit[]
  /** The current commit of each site. */
  heads: Partial<Record<Site, string>>
}

export function grow(told: readonly Told[], isCut: boolean): Tree {
  const commits = new Map<string, Commit>()
  const said = new Map<string, { read: boolean }>()
  const heads: Tree["heads"] = {}
  const inLog = (epoch: number) => [...commits.values()].find((commit) => commit.place === "canonical" && commit.epoch === epoch)
  let lost: string[] = []
  for (const event of told) {
    const head = heads[event.site]
    if (event.type === "commit") {
      const { state: id, epoch, by, isProvisional } = event
      const known = commits.get(id)
      if (known && !isProvisional) known.place = "canonical"
      if (!known) {
        const parent = (isProvisional ? head : inLog(epoch - 1)?.id) ?? null
        commits.set(id, { id, parent, epoch, by, place: isProvisional ? "branch" : "canonical", said: [], merges: [] })
      }
      // The other site may report the commit that repeats a lost one before this site has reported the loss.
      if (!isProvisional && (!known || lost.some((end) => commits.get(end)?.by === by))) {
        commits.get(id)?.merges.push(...lost)
        lost = []
      }
      heads[event.site] = id
    } else if (event.type === "wentBack") {
      for (let commit = commits.get(event.from); commit?.place === "branch"; commit = commits.get(commit.parent ?? "")) commit.place = "aside"
      lost.push(event.from)
      if (event.to) heads[event.site] = event.to
    } else {
      // Each site reports a message once.
      const message = said.get(event.id) ?? { read: false }
      if (said.has(event.id)) message.read = true
      else commits.get(head ?? "")?.said.push(message)
      said.set(event.id, message)
    }
  }
  // A site without people still has the log.
  const [any] = Object.values(heads)
  if (any && !isCut) for (const site of SITES) heads[site] ??= any
  return { commits: [...commits.values()], heads }
}
