// Work on the whole history runs in steps that resume, and no deadline depends on its size.
import assert from "node:assert/strict"
import { test } from "node:test"
import { setImmediate } from "node:timers/promises"
import type { Core } from "../src/core/protocol.js"
import { share } from "../src/core/tabs.js"
import { testHistoryOf } from "./old-states.js"

testHistoryOf(4000)

test("a tab waits for as long as the state is being opened, but not for a holder of the lock that is silent", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout", "setInterval"] })
  const request = async (name: string, _: unknown, hold: () => Promise<void>) =>
    name.includes("slow") ? setImmediate().then(hold) : new Promise(() => {})
  Object.defineProperty(globalThis, "navigator", { value: { locks: { request } }, configurable: true })
  const core: Core = { request: async () => "answered", close: async () => {} }
  const lead = () => new Promise<Core>((resolve) => setTimeout(resolve, 600_000, core))
  const tabs = await Promise.all(["slow", "silent"].map((name) => share({ name, id: "", verify: async () => {}, lead }, { id: "ann" }, () => {})))
  const outcomes = tabs.map((tab) => tab.request({ type: "groups" }).catch(({ reason }) => reason))
  for (let seconds = 0; seconds <= 600; seconds++) await setImmediate(t.mock.timers.tick(1000))
  assert.deepEqual(await Promise.all(outcomes), ["answered", "STATE_IN_USE"])
  await Promise.all(tabs.map((tab) => tab.close()))
})
