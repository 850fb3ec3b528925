import assert from "node:assert/strict"
import { spawn, spawnSync } from "node:child_process"
import { createHash } from "node:crypto"
import { once } from "node:events"
import { appendFile, mkdir, mkdtemp, open, readdir, readFile, rename, stat, symlink, utimes, writeFile } from "node:fs/promises"
import { tmpdir } from "node:os"
import { basename, dirname, join, relative } from "node:path"
import { test } from "node:test"
import { utf8 } from "../src/bytes.js"
import { bootId } from "../src/file/claim.js"
import { IndexedFile } from "../src/file/indexed.js"
import { FileStore } from "../src/file-store.js"

const newPath = async () => join(await mkdtemp(join(tmpdir(), "store-")), "ann.state")
const changes = (values: Record<string, string | undefined>) =>
  new Map(Object.entries(values).map(([key, value]) => [key, value === undefined ? undefined : utf8(value)]))

async function contents(path: string): Promise<Record<string, string>> {
  const store = await FileStore.open(path)
  const all = await store.list("").finally(() => store.close())
  return Object.fromEntries(all.map(([key, value]) => [key, new TextDecoder().decode(value)]))
}

test("what was written is there again, in the order of the keys", async () => {
  const path = await newPath()
  const store = await FileStore.open(path)
  await store.write(changes({ b: "1", a: "2", gone: "3" }))
  await store.write(changes({ b: "4", gone: undefined, empty: "" }))
  await store.close()
  assert.deepEqual(Object.entries(await contents(path)), [
    ["a", "2"],
    ["b", "4"],
    ["empty", ""],
  ])
  assert.equal((await stat(path)).mode & 0o777, 0o600)
})

test("a power loss leaves a write whole or undone, whichever sectors have reached the disk", async (t) => {
  const path = await newPath()
  const store = await FileStore.open(path)
  let expected: Record<string, string> = { kept: "k" }
  await store.write(changes(expected))
  const handle = await open(path)
  const synced = [await readFile(path)]
  let isRecording = false
  t.mock.method(Object.getPrototypeOf(handle), "datasync", async () => isRecording && synced.push(await readFile(path)))
  await handle.close()
  for (let round = 0; round < 12; round++) {
    // Long keys make the index move.
    const written = { a: `<${round}>`.repeat(300), ["b".repeat(6000)]: `<${round}>`.repeat(round * 50 + 1) }
    const before = expected
    expected = { ...before, ...written }
    isRecording = true
    await store.write(changes(written))
    isRecording = false
    for (; synced.length > 1; synced.shift()) {
      const [old, next] = synced as [Buffer, Buffer]
      for (let seed = 0; seed < 12; seed++) {
        const image = Buffer.concat([old], next.length)
        const isLost = (at: number) => (createHash("sha256").update(`${seed} ${at}`).digest()[0] ?? 0) < 2 * seed * seed
        for (let at = 0; at < next.length; at += 512) if (!isLost(at)) next.copy(image, at, at, at + 512)
        await writeFile(`${path}.copy`, image)
        const found = await contents(`${path}.copy`)
        const isWhole = found.a === written.a || (seed === 0 && synced.length === 2)
        assert.deepEqual(found, isWhole ? expected : before, `round ${round}, seed ${seed}`)
        const left = new Set((await readFile(`${path}.copy`, "latin1")).match(/(<\d+>)(?=\1)/g))
        assert.equal(left.size, found.a ? 1 : 0, "no other version stays readable")
      }
    }
  }
  await store.close()
})

test("a file of format 1 opens although a crash cut its last write short, and is converted by the next", async () => {
  const [path, sample] = [await newPath(), await readFile(join(import.meta.dirname, "samples/format-1.state"))]
  await writeFile(path, sample)
  const expected = await contents(path)
  assert.deepEqual(await readFile(path), sample)
  for (const tail of [sample.subarray(19, 22), sample.subarray(19, 40), Buffer.alloc(100)]) {
    await writeFile(path, Buffer.concat([sample, tail]))
    const store = await FileStore.open(path)
    await store.write(changes({ more: "1" }))
    await store.close()
    assert.deepEqual(await contents(path), { ...expected, more: "1" })
  }
})

test("a damaged file, and one of something else, are refused and left as they are", async () => {
  const path = await newPath()
  const store = await FileStore.open(path)
  await store.write(changes({ "first key": "first value" }))
  await store.write(changes({ "last key": "last value" }))
  await store.close()
  const whole = await readFile(path)
  const flipped = (text: string) => Buffer.from(whole).fill(1, whole.indexOf(text), whole.indexOf(text) + 1)
  for (const damaged of [...["first key", "last key", "first value", "last value"].map(flipped), whole.subarray(0, -64), whole.subarray(0, 20)]) {
    await writeFile(path, damaged)
    await assert.rejects(contents(path), { reason: "STATE_DAMAGED" })
    assert.deepEqual(await readFile(path), damaged)
  }
  await writeFile(path, "concordat client 4\nfrom the future")
  await assert.rejects(FileStore.open(path), { reason: "STATE_UNKNOWN" })
  await writeFile(path, "con")
  assert.deepEqual(await contents(path), {})
})

test("old values do not fill the disk", async () => {
  const path = await newPath()
  const store = await FileStore.open(path)
  const large = "x".repeat(100_000)
  for (let i = 0; i < 40; i++) await store.write(changes({ state: `${i}${large}`, kept: "kept" }))
  await store.close()
  assert.ok((await stat(path)).size < 1_500_000)
  assert.deepEqual(await contents(path), { state: `39${large}`, kept: "kept" })
})

test("one client at a time uses a file; a dead one does not count", async () => {
  const path = await newPath()
  const store = await FileStore.open(path)
  await assert.rejects(FileStore.open(path), { reason: "STATE_IN_USE" })
  const other = `import { FileStore } from "${new URL("../src/file-store.ts", import.meta.url)}"
    await FileStore.open(process.argv[1]).then(() => process.kill(process.pid, "SIGKILL"), (error) => console.log(error.reason))`
  const open = () => spawnSync(process.execPath, ["--import", "tsx", "--input-type=module", "-e", other, path], { encoding: "utf8" })
  assert.equal(open().stdout, "STATE_IN_USE\n")
  await store.close()
  assert.equal(open().signal, "SIGKILL")
  await appendFile(path, "")
  assert.deepEqual(await contents(path), {})
})

test("a store that the app has dropped without closing it does not end the process", async () => {
  const app = `import { FileStore } from "${new URL("../src/file-store.ts", import.meta.url)}"
    import { setImmediate } from "node:timers/promises"
    await FileStore.open(process.argv[1]).then((store) => store.write(new Map([["a", Buffer.from("1")]])))
    for (let round = 0; round < 3; round++) await setImmediate().then(() => gc())`
  const ended = spawnSync(process.execPath, ["--expose-gc", "--import", "tsx", "--input-type=module", "-e", app, await newPath()], {
    encoding: "utf8",
  })
  assert.equal(ended.status, 0, ended.stderr)
})

test("a file has one client, however its path is spelt and whoever has tried in vain", async () => {
  const path = await newPath()
  const store = await FileStore.open(path)
  await symlink(path, `${path}.link`)
  for (const other of [relative(".", path), `${path}.link`, path]) await assert.rejects(FileStore.open(other), { reason: "STATE_IN_USE" })
  await store.close()
  const both = await Promise.allSettled([FileStore.open(path), FileStore.open(`${path}.link`)])
  assert.deepEqual(both.map(({ status }) => status).sort(), ["fulfilled", "rejected"])
  for (const opened of both) if (opened.status === "fulfilled") await opened.value.close()
})

const withoutLinux = process.platform !== "linux" && "SKIPPED: needs Linux"
const room = (bytes: string) => assert.equal(spawnSync("prlimit", ["--pid", `${process.pid}`, `--fsize=${bytes}:`]).status, 0)
if (!withoutLinux) process.on("SIGXFSZ", () => {})

const CONTAINER = "--user --map-root-user --pid --net --mount-proc --kill-child".split(" ")
const withoutNamespaces = spawnSync("unshare", [...CONTAINER, "true"]).status !== 0 && "SKIPPED: needs user, PID and network namespaces"

test("a client in another container keeps the file while it lives, and not longer", { skip: withoutNamespaces }, async (t) => {
  // Too long for the address of a socket.
  const folder = join(dirname(await newPath()), "f".repeat(120))
  await mkdir(folder)
  const path = join(folder, "s".repeat(120))
  const holder = `import { FileStore } from "${new URL("../src/file-store.ts", import.meta.url)}"
    await (await FileStore.open(process.argv[1])).write(new Map([["a", Buffer.from("1")]]))
    process.stdin.once("data", () => process.exit())
    console.log("open")`
  const child = spawn("unshare", [...CONTAINER, process.execPath, "--import", "tsx", "--input-type=module", "-e", holder, path])
  t.after(() => child.kill("SIGKILL"))
  const exited = once(child, "exit")
  assert.equal(String(await Promise.race([once(child.stdout, "data"), exited])), "open\n")
  await assert.rejects(FileStore.open(path), { reason: "STATE_IN_USE" })
  const { ino } = await stat(path)
  child.stdin.write("exit without closing")
  await exited
  assert.deepEqual(await contents(path), { a: "1" })
  assert.equal((await stat(path)).ino, ino, "after a certain death, the file is not copied")
  assert.deepEqual(await readdir(folder), [basename(path)])
})

test("a client that seems dead, as on another machine, loses the file and cannot harm it", { skip: withoutLinux }, async () => {
  const path = await newPath()
  const first = await FileStore.open(path)
  await first.write(changes({ a: "first" }))
  const other = `import { FileStore } from "${new URL("../src/file-store.ts", import.meta.url)}"
    const store = await FileStore.open(process.argv[1])
    await store.write(new Map([["b", Buffer.from("second")]]))
    await store.close()`
  // The other process finds a lock that is from another kernel, and does not answer.
  const [socket = ""] = (await readdir(dirname(path))).filter((name) => name.includes(".lock-"))
  await rename(join(dirname(path), socket), `${path}.elsewhere`)
  await writeFile(`${path}.lock-00000000-000000000000`, "")
  const inFlight = await open(path, "r+")
  assert.equal(spawnSync(process.execPath, ["--import", "tsx", "--input-type=module", "-e", other, path]).status, 0)
  await inFlight.write(Buffer.alloc(100_000, 1), 0, 100_000, 0).finally(() => inFlight.close())
  await assert.rejects(first.write(changes({ a: "late" })), { reason: "STATE_IN_USE" })
  await assert.rejects(first.get("a"), { reason: "STATE_IN_USE" })
  await first.close()
  assert.deepEqual(await contents(path), { a: "first", b: "second" })
})

test("an older version keeps the file while it may be running, and is fenced out afterwards", { skip: withoutLinux }, async (t) => {
  const path = await newPath()
  await writeFile(path, await readFile(join(import.meta.dirname, "samples/format-4.state")))
  const file = await open(path, "r+")
  t.after(() => file.close())
  const older = await IndexedFile.load(path, file)
  const lock = async (pid: number, start: string) => writeFile(`${path}.lock`, `${pid} ${await bootId()} ${start}\n`)
  const startOfParent = (await readFile(`/proc/${process.ppid}/stat`, "utf8")).split(") ").at(-1)?.split(" ")[19] ?? ""
  await lock(process.ppid, startOfParent)
  await assert.rejects(FileStore.open(path), { reason: "STATE_IN_USE" })
  // Here, this id has belonged to another process all along.
  await lock(process.ppid, `${Number(startOfParent) + 1}`)
  await assert.rejects(FileStore.open(path), { reason: "STATE_IN_USE", message: /another container/ })
  for (const quiet of [path, `${path}.lock`]) await utimes(quiet, 1, 1)
  const identity = older.get("identity")
  const store = await FileStore.open(path)
  assert.throws(() => older.get("identity"), { reason: "STATE_DAMAGED" })
  await older.write(changes({ identity: "late" }))
  assert.deepEqual(await store.get("identity"), identity)
  await store.close()
  assert.match(await readFile(path, "latin1"), /^concordat client 3\n/)
  assert.deepEqual(await readdir(dirname(path)), [basename(path)])
})

test("a file that a crash has left on a full disk can be read", { skip: withoutLinux }, async () => {
  const path = await newPath()
  const first = await FileStore.open(path)
  await first.write(changes({ a: "before" }))
  await writeFile(`${path}.copy`, await readFile(path)).finally(() => first.close())
  room("0")
  const store = await FileStore.open(`${path}.copy`).finally(() => room("unlimited"))
  assert.deepEqual(await store.get("a"), utf8("before"))
  await store.write(changes({ b: "after" }))
  await store.close()
  assert.deepEqual(await contents(`${path}.copy`), { a: "before", b: "after" })
})

test("a file that a crash has left can be written although the disk has no room for a copy", async (t) => {
  const path = await newPath()
  const first = await FileStore.open(path)
  await first.write(changes({ a: "before" }))
  await writeFile(`${path}.copy`, await readFile(path)).finally(() => first.close())
  const handle = await open(`${path}.copy`)
  const [{ ino }, prototype] = [await handle.stat(), Object.getPrototypeOf(handle)]
  await handle.close()
  t.mock.method(prototype, "datasync", async function (this: typeof handle) {
    if ((await this.stat()).ino !== ino) throw Object.assign(new Error("no space left"), { code: "ENOSPC" })
  })
  const store = await FileStore.open(`${path}.copy`)
  await store.write(changes({ a: undefined, b: "after" }))
  await store.close()
  assert.deepEqual(await contents(`${path}.copy`), { b: "after" })
})

test("a write for which the disk has too little room fails, and spoils nothing", { skip: withoutLinux }, async () => {
  const path = await newPath()
  const store = await FileStore.open(path)
  await store.write(changes({ a: "before" }))
  room(`${(await stat(path)).size + 500}`)
  await assert.rejects(store.write(changes({ b: "x".repeat(1000) })).finally(() => room("unlimited")))
  await store.write(changes({ c: "after" }))
  const crashed = `${path}.copy`
  await writeFile(crashed, await readFile(path))
  await store.close()
  assert.deepEqual(await contents(crashed), { a: "before", c: "after" })
})
