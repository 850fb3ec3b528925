// One client at a time: beside the file lies one that names the process using it. What a dead process left behind counts for nothing, nor what
// is from before the machine was started.
import { randomUUID } from "node:crypto"
import { constants, copyFile, link, readFile, rm, writeFile } from "node:fs/promises"
import { ConcordatError } from "../error.js"

const held = new Set<string>()
const lockOf = (path: string) => `${path}.lock`
const readOrEmpty = (path: string) => readFile(path, "utf8").catch(() => "")

/** When a process was started, where the system says so. It tells a thread of this process from a dead process that had its id. */
const startOf = async (pid: number) => (await readOrEmpty(`/proc/${pid}/stat`)).split(") ").at(-1)?.split(" ")[19] ?? ""

export async function claim(path: string): Promise<void> {
  const inUse = new ConcordatError("STATE_IN_USE", `${path} is used by another client: each needs a state of its own`)
  if (held.has(path)) throw inUse
  held.add(path)
  // The lock appears with its content, so nobody finds it empty.
  const draft = `${lockOf(path)}.${randomUUID()}`
  try {
    const boot = (await readOrEmpty("/proc/sys/kernel/random/boot_id")).trim()
    await writeFile(draft, `${process.pid} ${boot} ${await startOf(process.pid)}\n`, { mode: 0o600 })
    while (!(await place(draft, lockOf(path)))) {
      const found = await readOrEmpty(lockOf(path))
      const [pid = "", since = "", start = ""] = found.trim().split(" ")
      const now = start && (await startOf(Number(pid)))
      const isSame = now ? now === start : Number(pid) !== process.pid
      if (pid && since === boot && isSame && isAlive(Number(pid))) throw inUse
      if ((await readOrEmpty(lockOf(path))) === found) await rm(lockOf(path), { force: true })
    }
  } catch (error) {
    held.delete(path)
    throw error
  } finally {
    await rm(draft, { force: true })
  }
}

/** Puts a file at `path` unless one is there. Some file systems have no links. */
const place = (file: string, path: string): Promise<boolean> =>
  link(file, path)
    .catch((error: NodeJS.ErrnoException) => (error.code === "EEXIST" ? Promise.reject(error) : copyFile(file, path, constants.COPYFILE_EXCL)))
    .then(
      () => true,
      (error: NodeJS.ErrnoException) => (error.code === "EEXIST" ? false : Promise.reject(error)),
    )

export async function release(path: string): Promise<void> {
  await rm(lockOf(path), { force: true }).finally(() => held.delete(path))
}

function isAlive(pid: number): boolean {
  try {
    process.kill(pid, 0)
    return true
  } catch (error) {
    return (error as NodeJS.ErrnoException).code === "EPERM"
  }
}
