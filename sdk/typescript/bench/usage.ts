// What processes have used, according to Linux.
import { readdirSync, readFileSync } from "node:fs"

export interface Usage {
  readonly cpuMs: number
  /** Anonymous memory, in proportion to how many processes share it. */
  readonly memory: number
  /** The lesser of two upper bounds: what was passed to `write`, also for sockets, and what became dirty, in folios of up to 2 MB. */
  readonly written: number
}

/** A process or thread may end at any time. */
function orElse<T>(read: () => T, fallback: T): T {
  try {
    return read()
  } catch {
    return fallback
  }
}

const proc = (path: string) => orElse(() => readFileSync(`/proc/${path}`, "utf8"), "")
const field = (path: string, name: string) => Number(new RegExp(`^${name}:\\s+(\\d+)`, "m").exec(proc(path))?.[1] ?? 0)
const sum = (numbers: number[]) => numbers.reduce((total, number) => total + number, 0)

export const processesWith = (argument: string): string[] => readdirSync("/proc").filter((id) => proc(`${id}/cmdline`).includes(argument))

/** Returns a function that tells the usage since now. */
export function startUsage(processes: () => string[]): () => Usage {
  const total = (read: (id: string) => number) => sum(processes().map(read))
  const threads = (id: string) => orElse(() => readdirSync(`/proc/${id}/task`), [])
  const sample = () => ({
    // This is exact but forgets threads that have ended, and the next is in steps of 10 ms.
    ofThreads: total((id) => sum(threads(id).map((thread) => Number.parseFloat(proc(`${id}/task/${thread}/schedstat`)) || 0))) / 1e6,
    ofProcesses: total((id) => sum((proc(`${id}/stat`).split(") ")[1] ?? "").split(" ").slice(11, 13).map(Number))) * 10,
    memory: total((id) => field(`${id}/smaps_rollup`, "Pss_Anon")) * 1024,
    passed: total((id) => field(`${id}/io`, "wchar")),
    dirtied: total((id) => field(`${id}/io`, "write_bytes")),
  })
  const before = sample()
  return () => {
    const now = sample()
    const cpuMs = Math.max(now.ofThreads - before.ofThreads, now.ofProcesses - before.ofProcesses - 20)
    return { cpuMs, memory: now.memory - before.memory, written: Math.min(now.passed - before.passed, now.dirtied - before.dirtied) }
  }
}

/** Returns a function that tells the most anonymous memory that the processes have had since now, by a sample every millisecond. */
export function watchPeak(processes: () => string[]): () => number {
  let peak = 0
  const timer = setInterval(() => {
    peak = Math.max(peak, sum(processes().map((id) => field(`${id}/status`, "RssAnon"))) * 1024)
  }, 1)
  return () => {
    clearInterval(timer)
    return peak
  }
}
