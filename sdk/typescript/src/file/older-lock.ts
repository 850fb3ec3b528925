// The lock of the versions that write formats 1 and 2 of a state file: "STATE.lock" with a process id, the boot id and the time when that process
// started. It matters only until the file has format 3, which they refuse.
import { rm, stat, writeFile } from "node:fs/promises"
import { bootId, inUse, readOrEmpty } from "./claim.js"

/** Those versions take it for a running process in every PID namespace. */
const ALWAYS_ALIVE = "0"
/** Nothing shows whether such a version still runs in another container. It is assumed to for so long after its last write. */
const QUIET_MS = 60_000

const lockOf = (path: string) => `${path}.lock`
/** In clock ticks since the boot, or `NaN` where the system does not say. */
const startOf = async (pid: number) => Number((await readOrEmpty(`/proc/${pid}/stat`)).split(") ").at(-1)?.split(" ")[19])

/** Keeps older versions from opening the state, and fails if one is using it. Returns whether one may be using it nevertheless. */
export async function takeOlderLock(path: string): Promise<boolean> {
  const boot = await bootId()
  // A state on a full disk has to stay readable.
  const place = (flag: string) => writeFile(lockOf(path), `${ALWAYS_ALIVE} ${boot}\n`, { flag, mode: 0o600 }).catch(() => {})
  await place("wx")
  const [holder = "", since = "", started] = (await readOrEmpty(lockOf(path))).trim().split(" ")
  if (holder === ALWAYS_ALIVE && since !== boot) await place("w")
  if (holder === ALWAYS_ALIVE || holder === "") return false
  if (since !== boot) return true
  const [pid, start] = [Number(holder), Number(started)]
  const [startOfPid, startOfNamespace] = [await startOf(pid), await startOf(1)]
  if (start && startOfPid ? start === startOfPid : pid !== process.pid && isAlive(pid)) throw inUse(path)
  if (start < startOfNamespace || start > startOfPid) {
    const written = Math.max(...(await Promise.all([path, lockOf(path)].map(async (file) => (await stat(file).catch(() => {}))?.mtimeMs ?? 0))))
    if (Math.abs(Date.now() - written) < QUIET_MS) {
      throw inUse(path, "an older version in another container has written it within the last minute; stop that container, and try again")
    }
  }
  return true
}

/** `isObsolete`: the file has format 3, so the lock of another process is deleted too. */
export async function releaseOlderLock(path: string, isObsolete: boolean): Promise<void> {
  const [holder] = (await readOrEmpty(lockOf(path))).split(" ")
  if (isObsolete || holder === ALWAYS_ALIVE || holder === "") await rm(lockOf(path), { force: true })
}

function isAlive(pid: number): boolean {
  try {
    process.kill(pid, 0)
    return true
  } catch (error) {
    return (error as NodeJS.ErrnoException).code === "EPERM"
  }
}
