// The page of `mls-gateway dev`, as somebody sees it who opens it.
import assert from "node:assert/strict"
import { after, before, test } from "node:test"
import type { Browser, BrowserContext, Page } from "playwright-core"
import { launch, type Running, startGateway } from "./programs.js"

let gateway: Running
let browser: Browser
let windows: BrowserContext
let [ann, bob] = [] as unknown as [Page, Page]

before(async () => {
  gateway = await startGateway()
  browser = await launch()
  windows = await browser.newContext({ viewport: { width: 1180, height: 550 } })
  windows.setDefaultTimeout(90_000)
  ann = await enter()
  bob = await enter()
})
after(async () => {
  await browser?.close()
  await gateway?.stop()
})

async function enter(): Promise<Page> {
  const page = await windows.newPage()
  await page.goto(gateway.page)
  await page.locator("#text:enabled").waitFor()
  return page
}

async function say(page: Page, text: string): Promise<void> {
  await page.fill("#text", text)
  await page.press("#text", "Enter")
}

const final = (page: Page, text: string) => page.locator("#said li:not(.provisional, .waiting, .failed)", { hasText: text }).waitFor()

test("two windows are two people at two sites, and a reload changes nothing", async () => {
  await say(ann, "Where are you?")
  await final(bob, "Where are you?")
  await bob.reload()
  await final(bob, "Where are you?")
  assert.equal(await bob.locator("#me").textContent(), "You are Bob, in the south")
  assert.match((await ann.locator("#members").textContent()) ?? "", /^Here: Ann, Bob/)
})

test("people talk on both sides of a cut, and have read everything after it", async () => {
  await ann.getByRole("button", { name: "Cut the link" }).click()
  await bob.getByText("Node 3 has no quorum").waitFor()
  await say(bob, "At sea. The link is gone.")
  await say(ann, "We sail at noon.")
  await bob.locator("#said li.provisional", { hasText: "At sea" }).waitFor()
  await final(ann, "We sail at noon.")
  await bob.locator("g.branch").waitFor()
  await say(bob, "We go on all the same.")
  await bob.locator("#said li.provisional", { hasText: "We go on" }).waitFor()
  await bob.waitForFunction(() => document.querySelectorAll("g.canonical").length === 3)
  await bob.locator("g.branch .said").waitFor()
  assert.equal(await bob.getByText("We sail at noon.").count(), 0, "the link is really cut")
  if (process.env.PICTURE) await bob.screenshot({ path: process.env.PICTURE })
  await ann.getByRole("button", { name: "Mend the link" }).click()
  for (const page of [ann, bob]) for (const text of ["At sea", "We sail at noon.", "We go on"]) await final(page, text)
  // A line that is straight has no width, and counts as hidden.
  await ann.locator(".line.merge").first().waitFor({ state: "attached" })
  await ann.waitForFunction(() => document.querySelectorAll("g.branch, .said:not(.read, i)").length === 0)
  await ann.getByText("north + south").waitFor()
  for (const page of [ann, bob]) assert.equal(await page.locator("#problem").textContent(), "")
})

test("a person who arrives in the south during a cut is invited there, and stays a member when that branch loses", async () => {
  await ann.getByRole("button", { name: "Cut the link" }).click()
  await bob.getByText("Node 3 has no quorum").waitFor()
  const carla = await windows.newPage()
  await carla.goto(`${gateway.page}/?site=south`)
  await bob.getByRole("button", { name: "Invite Carla" }).click()
  await carla.locator("#text:enabled").waitFor()
  await say(carla, "Reporting for duty.")
  await bob.locator("#said li.provisional", { hasText: "Reporting" }).waitFor()
  const before = await ann.locator("#members").textContent()
  await say(ann, "Anybody new?")
  await ann.waitForFunction((before) => document.querySelector("#members")?.textContent !== before, before)
  await ann.getByRole("button", { name: "Mend the link" }).click()
  await ann.getByText("Here: Ann, Bob, Carla").waitFor()
  await say(ann, "Welcome aboard.")
  for (const page of [ann, carla]) for (const text of ["Reporting", "Welcome aboard."]) await final(page, text)
})

test("more windows talk than a browser has connections for one host, also on a phone", async () => {
  let last = bob
  for (let more = 0; more < 5; more++) last = await enter()
  await say(last, "<b>number eight</b>")
  for (const page of [ann, bob]) await final(page, "<b>number eight</b>")
  await last.setViewportSize({ width: 360, height: 740 })
  assert.equal(await last.evaluate(() => document.documentElement.scrollWidth), 360, "nothing is wider than a phone")
})
