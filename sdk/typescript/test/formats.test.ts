// What older versions stored opens whole. Each format has a sample: a new one gets a new number and a sample of its own.
import assert from "node:assert/strict"
import { copyFile } from "node:fs/promises"
import { join } from "node:path"
import { test } from "node:test"
import { fromBinary } from "@bufbuild/protobuf"
import { IdentitySchema } from "../gen/concordat/client/v1/state_pb.js"
import { connect, FileStore } from "../src/node.js"
import { newFolder } from "./programs.js"

async function formatOf(state: string): Promise<number> {
  const store = await FileStore.open(state)
  return fromBinary(IdentitySchema, (await store.get("identity").finally(() => store.close())) ?? assert.fail()).format
}

for (const format of [1, 6]) {
  test(`a state of format ${format} opens without a gateway: its group, its messages, and what was not sent`, async () => {
    const state = join(await newFolder(), "ann.state")
    await copyFile(join(import.meta.dirname, `samples/format-${format}.state`), state)
    for (const attempt of ["first", "second"]) {
      const ann = await connect({ id: "ann", state, gateway: "http://127.0.0.1:1", patienceMs: 100 })
      const [group] = ann.groups
      assert.equal(group?.id, "c72a0b7c9298d2e26b32e81c149bc89b")
      assert.deepEqual([group.status, group.epoch, group.seq, group.members], ["member", 1, 4, ["ann", "bob"]])
      assert.deepEqual(
        (await group.messages()).map(({ sender, text }) => `${sender}: ${text}`),
        ["ann: kept by format 1", "bob: so is this"],
      )
      await assert.rejects(group.send(attempt), { isTemporary: true })
      await ann.close()
    }
    assert.equal(await formatOf(state), 6)
  })
}

test("a state of format 2 opens without a gateway: its groups of all kinds, and their messages", async () => {
  const state = join(await newFolder(), "ann.state")
  await copyFile(join(import.meta.dirname, "samples/format-2.state"), state)
  const ann = await connect({ id: "ann", state, gateway: "http://127.0.0.1:1", patienceMs: 100 })
  assert.deepEqual(ann.groups.map(({ kind }) => kind).sort(), ["demls", "dimls", "mls"])
  for (const group of ann.groups) {
    assert.deepEqual([group.status, group.members], ["member", ["ann", "bob"]])
    assert.equal((await group.messages()).at(-1)?.text, "kept by format 2")
  }
  await ann.close()
})

// A kill has left the sample of format 4 with its log.
for (const format of [4, 5]) {
  test(`a state of format ${format} opens whole`, async () => {
    const state = join(await newFolder(), "ann.state")
    await copyFile(join(import.meta.dirname, `samples/format-${format}.state`), state)
    const ann = await connect({ id: "ann", state, gateway: "http://127.0.0.1:1", patienceMs: 100 })
    assert.equal(ann.groups.length, 3)
    for (const group of ann.groups) {
      assert.deepEqual(
        (await group.timeline()).items.slice(-2).map(({ text }) => text),
        ["kept by format 2", "kept by format 4"],
      )
    }
    await ann.close()
    assert.equal(await formatOf(state), 5)
  })
}

test("a state whose encryption was interrupted opens whole with its key", async () => {
  const state = join(await newFolder(), "ann.state")
  await copyFile(join(import.meta.dirname, "samples/format-3-unfinished.state"), state)
  const options = { id: "ann", state, gateway: "http://127.0.0.1:1", patienceMs: 100, keptMessages: 2000 }
  await assert.rejects(connect(options), { reason: "STATE_KEY_MISSING" })
  const ann = await connect({ ...options, stateKey: new Uint8Array(32).fill(7) })
  const texts = (await ann.groups[0]?.messages())?.map(({ text }) => text)
  await ann.close()
  assert.deepEqual(texts, ["kept by format 1", "so is this", ...Array.from({ length: 1100 }, (_, number) => `${number}`)])
})
