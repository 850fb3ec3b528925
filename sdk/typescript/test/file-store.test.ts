import assert from "node:assert/strict"
import { spawnSync } from "node:child_process"
import { appendFile, mkdtemp, readFile, stat, symlink, writeFile } from "node:fs/promises"
import { tmpdir } from "node:os"
import { join, relative } from "node:path"
import { test } from "node:test"
import { utf8 } from "../src/bytes.js"
import { FileStore } from "../src/file-store.js"

const newPath = async () => join(await mkdtemp(join(tmpdir(), "store-")), "ann.state")
const changes = (values: Record<string, string | undefined>) =>
  new Map(Object.entries(values).map(([key, value]) => [key, value === undefined ? undefined : utf8(value)]))

async function contents(path: string): Promise<Record<string, string>> {
  const store = await FileStore.open(path)
  const all = await store.list("")
  await store.close()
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

test("a write that a crash cut short never was, wherever it was cut", async () => {
  const path = await newPath()
  const store = await FileStore.open(path)
  await store.write(changes({ a: "before" }))
  const before = (await readFile(path)).length
  await store.write(changes({ a: "after", b: "after" }))
  const whole = await readFile(path)
  await store.close()
  for (let length = before; length < whole.length; length++) {
    await writeFile(path, whole.subarray(0, length))
    assert.deepEqual(await contents(path), { a: "before" }, `cut after ${length} bytes`)
    // As some file systems leave it: the length is there, the bytes are not.
    await writeFile(path, Buffer.concat([whole.subarray(0, length), Buffer.alloc(whole.length - length)]))
    if (length === before || length > before + 12) assert.deepEqual(await contents(path), { a: "before" }, `zeros after ${length} bytes`)
  }
  const again = await FileStore.open(path)
  await again.write(changes({ c: "goes on" }))
  await again.close()
  assert.deepEqual(await contents(path), { a: "before", c: "goes on" })
})

test("a damaged file, and one of something else, are refused and left as they are", async () => {
  const path = await newPath()
  const store = await FileStore.open(path)
  await store.write(changes({ a: "a value that is damaged" }))
  await store.write(changes({ b: "a value after it" }))
  await store.close()
  const damaged = await readFile(path)
  damaged[40] = (damaged[40] ?? 0) ^ 1
  await writeFile(path, damaged)
  await assert.rejects(FileStore.open(path), { reason: "STATE_DAMAGED" })
  assert.deepEqual(await readFile(path), damaged)
  await writeFile(path, "concordat client 2\nfrom the future")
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

test("a write for which the disk has too little room fails, and spoils nothing", { skip: withoutLinux }, async () => {
  const path = await newPath()
  const store = await FileStore.open(path)
  await store.write(changes({ a: "before" }))
  const room = (bytes: string) => assert.equal(spawnSync("prlimit", ["--pid", `${process.pid}`, `--fsize=${bytes}:`]).status, 0)
  process.on("SIGXFSZ", () => {})
  room(`${(await stat(path)).size + 500}`)
  await assert.rejects(store.write(changes({ b: "x".repeat(1000) })).finally(() => room("unlimited")))
  await store.write(changes({ c: "after" }))
  const crashed = `${path}.copy`
  await writeFile(crashed, await readFile(path))
  await store.close()
  assert.deepEqual(await contents(crashed), { a: "before", c: "after" })
})
