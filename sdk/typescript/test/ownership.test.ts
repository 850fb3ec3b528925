// A write takes effect only if the state is as its writer has left it, and a client that has lost its state sends nothing more.
import assert from "node:assert/strict"
import { copyFile, rename, rm } from "node:fs/promises"
import { join } from "node:path"
import { after, before, test } from "node:test"
import { create, toBinary } from "@bufbuild/protobuf"
import type { Interceptor } from "@connectrpc/connect"
import { IdentitySchema } from "../gen/concordat/client/v1/state_pb.js"
import { isSameValue, utf8 } from "../src/bytes.js"
import { FORMATS } from "../src/formats.js"
import { ConcordatError, connect, FileStore, MemoryStore, type Store } from "../src/node.js"
import { Ownership } from "../src/ownership.js"
import { LEGACY, open } from "./people.js"
import { newFolder, type Running, startGateway } from "./programs.js"
import { seeded } from "./seed.js"

type Changes = Parameters<Store["write"]>[0]

let gateway: Running
before(async () => {
  gateway = await startGateway()
})
after(() => gateway?.stop())

const onCore = { skip: LEGACY && "only the core can do this" }

test("whatever the order of writes, failures, deletions and rollbacks, no write builds on an outdated state", onCore, async (t) => {
  const below = seeded(t)
  const identity = toBinary(IdentitySchema, create(IdentitySchema, { format: FORMATS.pages, clientId: utf8("ann") }))
  const outcomes = new Set<string>()
  for (let round = 0; round < 120; round++) {
    let [values, backup] = [new Map([["identity", identity as Uint8Array]]), new Map<string, Uint8Array>()]
    const outdated: string[] = []
    // A store has no transaction over a read and a write, so nobody can notice a takeover that is rolled back within one step.
    const inFirstStep = new Set<string>()
    const delay = async () => {
      for (let turns = below(4) ** 3; turns > 0; turns--) await undefined
    }
    // Each write appends to the history that its client knows. A repeated one may find that it has taken effect.
    const historyOf = (value: Uint8Array | undefined) => Buffer.from(value ?? []).toString()
    const store: Store = {
      get: (key) => delay().then(() => values.get(key)),
      list: () => assert.fail("nothing is listed"),
      write: () => assert.fail("every write has a condition"),
      async writeIf(key, expected, changes) {
        await delay()
        if (below(8) === 0) throw new Error("the disk is full")
        if (!isSameValue(values.get(key), expected)) return false
        const [stored, written] = [historyOf(values.get("history")), historyOf(changes.get("history"))]
        if (written && written !== stored && written.slice(0, -1) !== stored) outdated.push(`${written} over ${stored}`)
        for (const [key, value] of changes) values.set(key, value as Uint8Array)
        await delay()
        if (below(8) === 0) throw new Error("the answer is lost")
        return true
      },
      close: async () => {},
    }
    const client = async (name: string) => {
      for (let waits = below(30); waits > 0; waits--) await delay()
      const state = await new Ownership({ id: "ann" }).acquire(store)
      inFirstStep.add(name)
      let history = historyOf(await state.get("history"))
      while (!history.endsWith(name.repeat(6))) {
        const write = state.write(new Map([["history", utf8(history + name)]])).finally(() => inFirstStep.delete(name))
        history += await write.then(
          () => name,
          () => (state.lost.aborted ? assert.rejects(state.verify()).then(() => Promise.reject(state.lost.reason)) : ""),
        )
      }
    }
    const operator = async () => {
      for (let step = 0; step < 30; step++) {
        await delay()
        const action = below(40)
        if (action < 6) backup = new Map(values)
        // A state that was never written to cannot be told from an empty store.
        else if (action < 8 && values.has("owner") && inFirstStep.size === 0) values = new Map(action === 6 ? backup : [])
      }
    }
    for (const result of (await Promise.allSettled([client("a"), client("b"), client("c"), operator()])).slice(0, 3)) {
      outcomes.add(result.status === "fulfilled" ? "done" : result.reason instanceof ConcordatError ? result.reason.reason : String(result.reason))
    }
    assert.deepEqual(outdated, [], `round ${round}`)
  }
  assert.deepEqual([...outcomes].sort(), ["STATE_DAMAGED", "STATE_IN_USE", "done"])
})

test("a client whose write fails notices a takeover before a rollback can hide it", async () => {
  let isFull = true
  const store = new (class extends MemoryStore {
    async writeIf(key: string, expected: Uint8Array | undefined, changes: Changes) {
      if (isFull) throw new Error("no space left")
      return isSameValue(await this.get(key), expected) && this.write(changes).then(() => true)
    }
  })()
  const reader = await new Ownership({ id: "ann" }).acquire(store)
  isFull = false
  await (await new Ownership({ id: "ann" }).acquire(store)).write(new Map([["history", utf8("newer")]]))
  const changes = new Map([["history", await reader.get("history")]])
  isFull = true
  await assert.rejects(reader.write(changes), { reason: "STATE_IN_USE" })
  isFull = false
  await store.write(new Map((await store.list("")).map(([key]) => [key, undefined])))
  await assert.rejects(reader.write(changes), { reason: "STATE_IN_USE" })
})

const MISHAPS = ["taken", "emptied", "deleted", "replaced", "overwritten"] as const

test("a client whose state is taken over, deleted or replaced stops before its next call to the gateway", async (t) => {
  const below = seeded(t)
  for (const mishap of MISHAPS) {
    const [path, memory, isFile] = [join(await newFolder(), "state"), new MemoryStore(), mishap !== "taken" && mishap !== "emptied"]
    const options = { keyPackages: 1, ...(below(2) === 0 && { stateKey: new Uint8Array(32) }) }
    const meet = async (more = {}) => open(gateway.address, mishap, { store: isFile ? await FileStore.open(path) : memory, ...options, ...more })
    await (await meet()).client.close()
    if (isFile) await copyFile(path, `${path}.old`)
    const calls: string[] = []
    const weather: Interceptor = (next) => (request) => {
      calls.push(request.method.name)
      return next(request)
    }
    const first = await meet({ weather })
    t.after(() => first.client.close())
    const group = await first.client.create()
    await group.send("before")

    const second = mishap === "taken" ? await meet() : undefined
    if (mishap === "emptied") await memory.write(new Map((await memory.list("")).map(([key]) => [key, undefined])))
    if (mishap === "deleted") await rm(path)
    if (mishap === "replaced") await rename(`${path}.old`, path)
    if (mishap === "overwritten") await copyFile(`${path}.old`, path)
    const reason = mishap === "taken" ? "STATE_IN_USE" : "STATE_DAMAGED"
    calls.length = 0
    const attempts = [() => group.send("after"), () => group.update(), ...(LEGACY ? [] : [() => group.sendTransient("typing")])]
    await assert.rejects(async () => attempts[below(attempts.length)]?.(), { reason, isTemporary: false }, mishap)
    await first.next("problem", ({ error }) => error.reason === reason)
    await assert.rejects(group.send("again"), { reason }, mishap)
    // A call of the background work may have passed its check just before.
    assert.ok(!calls.includes("Submit") && !calls.includes("SendTransient"), `${mishap}: ${calls}`)
    await first.client.close()

    const { client } = second ?? (await meet())
    t.after(() => client.close())
    const own = second ? client.group(group.id) : await client.create()
    await own?.send("the successor works")
    assert.equal((await own?.messages())?.length, second ? 2 : 1, mishap)
  }
})

test("a client with the wrong key or id takes nothing from the owner of a store", async (t) => {
  const [store, stateKey] = [new MemoryStore(), new Uint8Array(32)]
  const { client } = await open(gateway.address, "ann", { store, stateKey })
  t.after(() => client.close())
  await assert.rejects(open(gateway.address, "ann", { store }), { reason: "STATE_KEY_MISSING" })
  await assert.rejects(open(gateway.address, "bob", { store, stateKey }), { reason: "STATE_UNKNOWN" })
  await (await client.create()).send("still mine")
})

test("a paused client resumes neither on a deleted state nor on a new device's", onCore, async (t) => {
  const options = { id: "cat", state: join(await newFolder(), "state"), gateway: gateway.address }
  const client = await connect(options)
  t.after(() => client.close())
  await client.pause()
  await rm(options.state)
  await assert.rejects(client.resume(), { reason: "STATE_DAMAGED" })
  await (await connect(options)).close()
  await assert.rejects(client.resume(), { reason: "STATE_DAMAGED" })
  assert.ok(client.isPaused)
})

test("the history of a full store can be read, also after a restart, and nothing is lost", onCore, async (t) => {
  let isFull = false
  const store = new (class extends MemoryStore {
    override write(changes: Changes) {
      return isFull ? Promise.reject(new Error("no space left")) : super.write(changes)
    }
  })()
  let dan = await open(gateway.address, "dan", { store })
  const eve = await open(gateway.address, "eve")
  t.after(() => Promise.all([dan.client.close(), eve.client.close()]))
  const group = await eve.client.create({ members: ["dan"] })
  await group.post("old")
  await dan.next("message")
  while ((await dan.client.search("old")).hits.length === 0);
  isFull = true
  await group.post("new")
  for (const start of ["first", "second"]) {
    await dan.next("problem", ({ error }) => error.reason === "STATE_UNWRITABLE")
    const { client } = dan
    assert.equal((await client.conversations()).length, 1, start)
    assert.equal((await client.groups[0]?.timeline())?.items[0]?.text, "old", start)
    assert.equal((await client.search("old")).hits.length, 1, start)
    assert.ok((await client.exportHistory(new Uint8Array(32))).length > 0, start)
    await assert.rejects(client.create(), { reason: "STATE_UNWRITABLE", isTemporary: true }, start)
    await client.close()
    dan = await open(gateway.address, "dan", { store })
  }
  isFull = false
  await dan.next("message", ({ text }) => text === "new")
})
