// The programs of docs/apps/plain-grpc.md, and the test vector of the hashes.
import assert from "node:assert/strict"
import { execFile } from "node:child_process"
import { readFile } from "node:fs/promises"
import { join } from "node:path"
import { after, test } from "node:test"
import { promisify } from "node:util"
import { fromJson } from "@bufbuild/protobuf"
import { entryId, hex, type Position, verify } from "../example/plain-grpc/hashes.js"
import { puncture } from "../example/plain-grpc/key-schedule.js"
import { BranchEventSchema } from "../gen/concordat/gateway/v1/gateway_pb.js"
import { type Entry, EntrySchema } from "../gen/concordat/log/v1/log_pb.js"
import { program, startGateway } from "./programs.js"

const gateway = await startGateway()
after(gateway.stop)

async function run(name: string, ...args: string[]): Promise<string> {
  const file = join(import.meta.dirname, "../example/plain-grpc", name)
  return (await promisify(execFile)(process.execPath, ["--import", "tsx", file, ...args], { timeout: 300_000 })).stdout
}

test("a member on a stock library loses a race, commits again and resumes its subscription", async () => {
  const lines = (await run("ordered.ts", gateway.address))
    .replaceAll(/-\w{4} /g, " ")
    .trim()
    .split("\n")
  assert.deepEqual(lines, [
    "ann commits epoch 1",
    "ann commits epoch 2",
    "bob loses the race, and tries again",
    "bob commits epoch 3",
    'ann reads "hello, ann"',
    'bob reads "hello, bob"',
  ])
})

test("members on a stock library survive a lost branch, and read every message once", async () => {
  const printed = await run("fallback.ts", gateway.page, program("mls-client"))
  assert.match(printed, /bob commits: acceptedProvisional\n.*dee commits: accepted.*bob commits: accepted/s)
  assert.doesNotMatch(printed, /skips an entry/)
  const read = (name: string) => Array.from(printed.matchAll(new RegExp(`^${name} reads "(.*)"$`, "gm")), (match) => match[1]).sort()
  const all = ["after the merge", "before the cut", "from the north", "from the south"]
  assert.deepEqual([read("bob"), read("cid"), read("dee")], [["before the cut", "from the north"], all, all])
  for (const text of all) assert.ok(printed.split("Ann's history")[1]?.includes(text), text)
})

test("a punctured function refuses its input, and keeps every other value", async () => {
  const [root, one, other] = [new Map([["", new Uint8Array(32).fill(1)]]), new Uint8Array(32).fill(2), new Uint8Array(32).fill(3)]
  const { rest } = await puncture(root, one)
  await assert.rejects(puncture(rest, one), /processed already/)
  assert.deepEqual((await puncture(rest, other)).value, (await puncture(root, other)).value)
})

test("the recorded fork has the documented hashes", async () => {
  const recorded = JSON.parse(await readFile(join(import.meta.dirname, "../../../proto/vectors/fork.json"), "utf8"))
  const entries: Entry[] = recorded.entries.map((entry: never) => fromJson(EntrySchema, entry))
  const start: Position = { seq: 0n, chainHash: new Uint8Array(32), stateId: new Uint8Array() }
  assert.equal(entries.reduce(verify, start).seq, BigInt(entries.length))
  for (const changed of entries) {
    assert.throws(() => entries.map((entry) => (entry === changed ? { ...entry, epoch: entry.epoch + 1n } : entry)).reduce(verify, start))
  }

  const listed = entries.flatMap(({ content }) => (content?.content.case === "side" ? content.content.value.ids : []))
  const computed = recorded.branchEntries.map((json: never) => {
    const { entry } = fromJson(BranchEventSchema, json)
    const content = entry?.content?.content
    assert.ok(entry && (content?.case === "commit" || content?.case === "application"))
    return hex(entryId(content.case, entry.parentStateId, content.value.message))
  })
  assert.deepEqual(computed, listed.map(hex))
  assert.equal(computed.length, 2)
})
