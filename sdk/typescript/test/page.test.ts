// The page of `mls-gateway dev`, as its users see it. The tests are one story, and run in order.
// SHOT=../../docs/images/page.png retakes the picture of the README. It needs the fonts Inter and Noto Color Emoji.
import assert from "node:assert/strict"
import { readFile } from "node:fs/promises"
import { after, afterEach, before, test } from "node:test"
import type { Browser, BrowserContext, Locator, Page } from "playwright-core"
import { launch, type Running, startGateway } from "./programs.js"

const TIMEOUT_MS = 90_000
const WIDE = { width: 1280, height: 760 }
const PHONE = { width: 360, height: 740 }

let gateway: Running
let browser: Browser
let windows: BrowserContext
/** Ann and Carla are in the north, and Bob is in the south. */
let [ann, bob, carla] = [] as unknown as [Page, Page, Page]
const crashes: string[] = []

before(async () => {
  gateway = await startGateway()
  browser = await launch()
  windows = await browser.newContext({ viewport: WIDE, locale: "en-GB" })
  windows.setDefaultTimeout(TIMEOUT_MS)
  windows.on("weberror", (crash) => crashes.push(String(crash.error().stack)))
  ann = await enter()
  bob = await enter()
  carla = await enter()
})
afterEach(() => assert.deepEqual(crashes.splice(0), []))
after(async () => {
  await browser?.close()
  await gateway?.stop()
})

const button = (within: Page | Locator, name: string | RegExp) => within.getByRole("button", { name, exact: true })
const field = (page: Page) => page.getByRole("textbox", { name: "Message" })
const dialog = (page: Page) => page.getByRole("dialog").last()
const entry = (page: Page, title: string) => page.locator(".entry", { has: page.locator("b", { hasText: title }) })
const message = (page: Page, text: string, state = "") => page.locator(`article${state}`, { has: page.locator(".text", { hasText: text }) })
const sent = (page: Page, text: string) => message(page, text, ".sent").waitFor()
const texts = (page: Page) => page.locator("article .text").allTextContents()
const connection = (page: Page, state: string) => page.getByRole("status").getByText(state, { exact: true }).waitFor()
const people = (page: Page, ...names: string[]) => page.getByText(new RegExp(`^Here: ${names.map((name) => `.${name}.`).join(", ")}$`)).waitFor()
const focused = (target: Locator) => target.and(target.page().locator(":focus")).waitFor()
const loaded = (image: Locator) => image.evaluate((image: HTMLImageElement) => image.decode().then(() => image.src))

async function enter(context = windows): Promise<Page> {
  const page = await context.newPage()
  await page.goto(gateway.page)
  await field(page).waitFor()
  return page
}

async function say(page: Page, text: string): Promise<void> {
  await field(page).fill(text)
  await field(page).press("Enter")
}

async function open(page: Page, title: string): Promise<void> {
  await entry(page, title).click()
  await page.getByRole("heading", { name: title, level: 2 }).waitFor()
}

async function act(page: Page, text: string, action: string): Promise<void> {
  await message(page, text).hover()
  await button(message(page, text), action).click()
}

async function search(page: Page, where: string, words: string): Promise<void> {
  await button(page, where).click()
  await dialog(page).getByLabel("Words").fill(words)
}

/** Waits until the timeline is scrolled to `target`. */
async function inView(target: Locator): Promise<void> {
  await target.page().waitForFunction(
    (node) => {
      const [box, frame] = [node?.getBoundingClientRect(), node?.closest("#timeline")?.getBoundingClientRect()]
      return box && frame && box.top >= frame.top && box.bottom <= frame.bottom
    },
    await target.elementHandle(),
  )
}

async function setLink(state: "cut" | "restored"): Promise<void> {
  await ann.getByRole("switch", { name: "Cut the link", checked: state !== "cut" }).click()
  await bob.getByText("Node 3 no quorum").waitFor({ state: state === "cut" ? "visible" : "detached" })
}

async function createGroup(page: Page, name: string, members: string[], toggled: string[] = []): Promise<void> {
  await button(page, "New group").click()
  await dialog(page).getByLabel("Name", { exact: true }).fill(name)
  for (const name of [...members, ...toggled]) await dialog(page).getByRole("checkbox", { name }).click()
  await button(page, "Create group").click()
  await page.getByRole("heading", { name }).waitFor()
}

async function accept(page: Page, title: string): Promise<void> {
  await open(page, title)
  await button(page, "Accept").click()
  await field(page).waitFor()
}

async function attach(page: Page, name: string, mimeType: string, buffer: Buffer): Promise<void> {
  const [chooser] = await Promise.all([page.waitForEvent("filechooser"), button(page, "Attach a file").click()])
  await chooser.setFiles({ name, mimeType, buffer })
}

/** Presses `key` until `target` has the focus, which has to be visible. */
async function reach(target: Locator, key = "Tab"): Promise<void> {
  for (let presses = 0; !(await target.evaluate((node) => node.matches(":focus-visible"))); presses++) {
    assert.ok(presses < 60, `${key} does not reach ${target}`)
    await target.page().keyboard.press(key)
  }
}

async function assertFits(page: Page): Promise<void> {
  const tooWide = await page.evaluate(() =>
    [
      ...[...document.querySelectorAll("html, #timeline, dialog, #list ul, #cluster .content")].filter((box) => box.scrollWidth > box.clientWidth),
      ...[...document.querySelectorAll("button")].filter((one) => one.getBoundingClientRect().right > innerWidth),
    ].map((node) => node.outerHTML.slice(0, 80)),
  )
  assert.deepEqual(tooWide, [])
}

/** A lighthouse at dawn, as a PNG. */
async function photo(): Promise<Buffer> {
  const shapes = {
    "M0 0h640v360H0z": "#fcd9b0",
    "M0 0h640v150H0z": "#f9c4a6",
    "M0 0h640v70H0z": "#eab0ab",
    "M130 230a70 70 0 0 1 140 0z": "#fff6dc",
    "M0 230h640v130H0z": "#4f7fae",
    "M0 300q160-30 320 0t320 0v60H0z": "#3c6797",
    "M140 244h120v6H140zM165 262h70v6h-70z": "#fcd9b0",
    "M380 290l60-62h110l90 30v42z": "#2b3a55",
    "M472 230l10-120h30l10 120z": "#fff",
    "M477 170l2-26h36l2 26zM473 216l2-24h44l2 24zM476 88l21-22 21 22z": "#d1495b",
    "M484 88h26v22h-26z": "#ffe08a",
    "M290 262h64l-12 14h-42zM320 256v-66l30 66zM315 256v-48l-22 48z": "#22304a",
  }
  const url = await ann.evaluate((shapes) => {
    const canvas = Object.assign(document.createElement("canvas"), { width: 640, height: 360 })
    const context = canvas.getContext("2d") as CanvasRenderingContext2D
    for (const [path, fillStyle] of Object.entries(shapes)) Object.assign(context, { fillStyle }).fill(new Path2D(path))
    return canvas.toDataURL()
  }, shapes)
  return Buffer.from(url.slice(url.indexOf(",") + 1), "base64")
}

test("every window is a person in the common group, and a reload changes nothing", async () => {
  await people(ann, "Ann", "Bob", "Carla")
  await ann.getByRole("heading", { name: "No messages yet" }).waitFor()
  await say(ann, "Good morning, crew")
  await sent(bob, "Good morning, crew")
  await bob.reload()
  await sent(bob, "Good morning, crew")
  await bob.getByText("Bob, in the south").waitFor()
  await connection(bob, "Online")
  await focused(field(bob))
  assert.equal(await bob.getByText("Good morning, crew").count(), 1)
})

test("a picture is shown while its conversation is open, and is answered with a quote", async () => {
  await attach(carla, "lighthouse.png", "image/png", await photo())
  await say(carla, "The lighthouse this morning")
  await loaded(bob.getByRole("img", { name: "lighthouse.png" }))
  await button(bob, "lighthouse.png").click()
  await loaded(dialog(bob).getByRole("img"))
  await bob.keyboard.press("Escape")
  for (const page of [ann, bob]) await act(page, "The lighthouse", "React with ❤️")
  await act(ann, "The lighthouse", "React with 🎉")
  await button(carla, /^❤️ by (Ann, Bob|Bob, Ann)$/).waitFor()
  await act(ann, "The lighthouse", "Reply")
  await say(ann, "Beautiful! Bob, can you see it from the ship?")
  await message(bob, "Beautiful!").locator(".quote", { hasText: "The lighthouse this morning" }).waitFor()

  const url = await loaded(carla.getByRole("img", { name: "lighthouse.png" }))
  await button(carla, "New chat").click()
  await button(dialog(carla), "Bob").click()
  await people(carla, "Bob", "Carla")
  await assert.rejects(
    carla.evaluate((url) => fetch(url), url),
    "the URL is revoked",
  )
})

test("groups and direct conversations begin with an invitation, and count unread messages", async () => {
  await entry(bob, "Carla").getByText("Invitation from").waitFor()
  await accept(bob, "Carla")
  await createGroup(ann, "Harbour office", ["Bob"], ["Continue while", "Only admins"])
  await accept(bob, "Harbour office")
  await createGroup(ann, "Night watch", ["Bob", "Carla"])
  await accept(bob, "Night watch")
  await open(bob, "Everyone")
  await say(carla, "Did you pack the charts?")
  for (const text of ["New rota for this week", "Bob has the first shift", "Coffee is on me"]) await say(ann, text)
  await open(carla, "Night watch")
  await button(carla, "Decline").click()
  await entry(carla, "Night watch").waitFor({ state: "detached" })
  await people(ann, "Ann", "Bob")
  await open(ann, "Harbour office")
  for (const text of ["Welcome back", "Berth 4 is free"]) await say(ann, text)
  await entry(bob, "Night watch").filter({ hasText: "Ann: Coffee is on me" }).getByText("3 unread").waitFor()
  await entry(bob, "Harbour office").getByText("2 unread").waitFor()
  await entry(bob, "Carla").getByText("1 unread").waitFor()
  assert.match(await bob.title(), /^\(6\) Bob/)
  for (const page of [ann, carla]) await open(page, "Everyone")
})

test("both sites talk during a cut, and the backlog drains afterwards", async () => {
  await setLink("cut")
  await bob.getByRole("switch", { checked: true }).waitFor()
  assert.equal(await bob.locator(".connection").textContent(), "Cut off", "before anybody has sent a message")
  await connection(ann, "Online")
  await say(bob, "Not yet. We have just lost the uplink.")
  await say(ann, "We sail at noon.")
  await message(bob, "Not yet", ".provisional").getByText("provisional").waitFor()
  await sent(carla, "We sail at noon.")
  await bob.locator("g.branch").waitFor()
  await say(bob, "The crew can still talk down here.")
  await message(bob, "The crew", ".provisional").waitFor()
  await bob.getByText("2 waiting").waitFor()
  await bob.locator("g.branch .said").waitFor()
  await bob.locator("g.canonical", { hasText: "north" }).locator(".said").waitFor({ state: "detached" })
  await connection(bob, "Cut off")
  assert.equal(await bob.getByText("We sail at noon.").count(), 0, "the link is really cut")
  if (process.env.SHOT) {
    await bob.mouse.move(0, 0)
    await bob.screenshot({ path: process.env.SHOT, animations: "disabled" })
  }

  await open(bob, "Harbour office")
  await entry(bob, "Harbour office").locator(".badge").waitFor({ state: "detached" })
  await say(bob, "A plain MLS group waits")
  await message(bob, "A plain MLS", ".sending").getByText("sending").waitFor()
  await open(bob, "Everyone")
  await bob.getByText("2 waiting").waitFor()
  await field(bob).fill("half a thought")
  await Promise.all([bob.getByText("Caught up: 2 messages").waitFor(), setLink("restored")])
  for (const page of [ann, bob, carla]) for (const text of ["Not yet", "We sail at noon.", "The crew"]) await sent(page, text)
  await connection(bob, "Online")
  assert.deepEqual(await texts(bob), await texts(ann))
  await focused(field(bob))
  assert.equal(await field(bob).inputValue(), "half a thought")
  await entry(ann, "Harbour office").getByText("A plain MLS group waits").waitFor()
  // A straight line has no width, and counts as hidden.
  await ann.locator(".line.merge").first().waitFor({ state: "attached" })
  await ann.locator("g.branch, #tree .said:not(.read)").first().waitFor({ state: "detached" })
  await ann.getByText("north + south").waitFor()
  for (const page of [ann, bob, carla]) assert.deepEqual(await page.locator(".toast").allTextContents(), [])
})

test("a picture is sent on each side of a cut, and both arrive after the heal", async () => {
  await setLink("cut")
  const shown = (page: Page, text: string) => loaded(message(page, text).getByRole("img", { name: "lighthouse.png" }))
  for (const [page, text] of [
    [ann, "Seen from the pier"],
    [bob, "Seen from the deck"],
  ] as const) {
    await attach(page, "lighthouse.png", "image/png", await photo())
    await say(page, text)
    await shown(page, text)
  }
  await message(bob, "Seen from the deck", ".provisional").waitFor()
  await shown(carla, "Seen from the pier")
  assert.equal(await message(ann, "Seen from the deck").count(), 0)
  // Carla's downloads fail for now, so she sees the preview.
  await carla.route("**/attachments/*", (route) => route.abort())
  await setLink("restored")
  await message(carla, "Seen from the deck").locator('.picture[style*="data:image/jpeg"]').getByText("has not arrived yet").waitFor()
  await carla.unrouteAll()
  await Promise.all([shown(ann, "Seen from the deck"), shown(carla, "Seen from the deck"), shown(bob, "Seen from the pier")])
})

test("messages are edited, deleted and reacted to", async () => {
  await say(ann, "We leave at ten")
  await sent(bob, "We leave at ten")
  await act(ann, "We leave at ten", "Edit")
  await say(ann, "We leave at nine")
  await message(bob, "We leave at nine").getByText("edited").waitFor()
  assert.equal(await button(message(bob, "We leave at nine"), "Edit").count(), 0)
  await act(bob, "We leave at nine", "React with 👍")
  await button(ann, "👍 by Bob").waitFor()
  await button(bob, "👍 by Bob").click()
  await button(ann, "👍 by Bob").waitFor({ state: "detached" })
  await act(ann, "We leave at nine", "Delete")
  await button(dialog(ann), "Delete").click()
  await message(bob, "Message deleted").waitFor()
})

test("admins rename, invite, appoint and remove, and members leave", async () => {
  for (const page of [ann, bob]) {
    await open(page, "Harbour office")
    await button(page, "Members").click()
  }
  assert.equal(await button(bob, /Rename|Remove|Invite|Make admin/).count(), 0)
  await dialog(ann).getByLabel("Name").fill("x".repeat(129))
  await button(ann, "Rename").click()
  await dialog(ann).getByRole("alert").getByText(/128/).waitFor()
  await dialog(ann).getByLabel("Name").fill("Pilots")
  await button(ann, "Rename").click()
  await bob.getByText(/Ann. named the group “.Pilots.”/).waitFor()
  await ann.getByText(/You named the group “.Pilots.”/).waitFor()
  await button(ann, "Make admin: Bob").click()
  await bob.getByText(/Admins: .Ann., .Bob./).waitFor()
  await button(bob, "Invite Carla").click()
  await accept(carla, "Pilots")
  await button(ann, "Remove Carla").click()
  await button(dialog(ann), "Remove").click()
  await carla.getByText("You were removed.").waitFor()
  await button(carla, "Delete conversation").click()
  await button(dialog(carla), "Delete").click()
  await entry(carla, "Pilots").waitFor({ state: "detached" })
  await button(bob, "Leave").click()
  await button(bob.getByRole("dialog", { name: "Leave this" }), "Leave").click()
  await bob.getByText("You have left.").waitFor()
  await ann.keyboard.press("Escape")
  await people(ann, "Ann")
  await ann.evaluate(() => sessionStorage.removeItem("concordat notices"))
  await ann.reload()
  for (const line of [/^.Bob. added .Carla.$/, /^You removed .Carla.$/, /^.Bob. left$/]) await ann.getByText(line).waitFor()
  for (const page of [ann, bob, carla]) await open(page, "Everyone")
})

test("a message that was not sent says why, and is sent again or discarded", async () => {
  await createGroup(ann, "Tugboats", ["Bob"], ["Continue while"])
  await accept(bob, "Tugboats")
  await setLink("cut")
  await button(ann, "Members").click()
  await button(ann, "Remove Bob").click()
  await button(dialog(ann), "Remove").click()
  await people(ann, "Ann")
  await button(ann, "Close").click()
  for (const text of ["Wait for me", "Never mind"]) await say(bob, text)
  await message(bob, "Never mind", ".sending").waitFor()
  await setLink("restored")
  await message(bob, "Wait for me", ".failed").getByText("Not sent:").waitFor()
  assert.equal(await button(bob, "Retry").count(), 0)
  await button(message(bob, "Never mind"), "Discard").click()
  await message(bob, "Never mind").waitFor({ state: "detached" })
  await button(ann, "Members").click()
  await button(ann, "Invite Bob").click()
  await people(ann, "Ann", "Bob")
  await button(ann, "Close").click()
  await button(bob, "Accept").click()
  await button(message(bob, "Wait for me"), "Retry").click()
  for (const page of [ann, bob]) await sent(page, "Wait for me")
  for (const page of [ann, bob]) await open(page, "Everyone")
})

test("hostile text stays text, and only raster images are shown", async () => {
  const hostile = `<img src=x onerror="document.title='hacked'">`
  await say(ann, `${hostile}\u202e${"w".repeat(300)}`)
  await act(bob, hostile, "Reply")
  await say(bob, "<b>bold</b>")
  await message(ann, "<b>bold</b>").locator(".quote bdi", { hasText: hostile }).waitFor()
  const svg = Buffer.from(`<svg xmlns="http://www.w3.org/2000/svg" onload="document.title='hacked'"/>`)
  await attach(ann, "<i>drawing.svg", "image/svg+xml", svg)
  await say(ann, "A drawing")
  const [download] = await Promise.all([bob.waitForEvent("download"), button(bob, /<i>drawing.svg/).click()])
  assert.deepEqual(await readFile(await download.path()), svg)
  await attach(ann, "disguised.png", "image/png", svg)
  await button(ann, "Send").click()
  await button(bob, /disguised.png.*No preview/).waitFor()
  await attach(ann, "huge.bin", "application/octet-stream", Buffer.alloc(32 * 1024 * 1024 + 1))
  await button(ann.locator(".toast"), "Dismiss").click()
  await createGroup(ann, hostile, ["Bob"])
  await entry(bob, hostile).waitFor()
  await open(ann, "Everyone")
  await search(ann, "Search all conversations", "<img onerror")
  await ann.locator(".hit", { hasText: hostile }).waitFor()
  for (const page of [ann, bob]) {
    assert.equal(await page.locator('img:not([alt="lighthouse.png"]), .text b').count(), 0)
    assert.doesNotMatch(await page.title(), /hacked/)
  }
  await assertFits(ann)
  await ann.keyboard.press("Escape")
})

test("a phone shows one pane at a time, and nothing is too wide", async () => {
  await bob.setViewportSize(PHONE)
  await entry(bob, "Everyone").waitFor({ state: "hidden" })
  await assertFits(bob)
  await button(bob, "Members").click()
  await assertFits(bob)
  await button(bob, "Close").click()
  await button(bob, "Cluster").click()
  await bob.getByText("north + south").waitFor()
  await button(bob, "Back to the conversation").click()
  await button(bob, "Conversations").click()
  await entry(bob, "Everyone").getByText("Ann: disguised.png").waitFor()
  await say(ann, "Unread behind the list")
  await entry(bob, "Everyone").getByText("1 unread").waitFor()
  await button(bob, "New group").click()
  await assertFits(bob)
  await bob.keyboard.press("Escape")
  await open(bob, "Everyone")
  await entry(bob, "Everyone").locator(".badge").waitFor({ state: "detached" })
  await bob.setViewportSize(WIDE)
})

test("the keyboard is enough", async () => {
  const { keyboard } = carla
  const press = async (target: Locator, key?: string) => {
    await reach(target, key)
    await keyboard.press("Enter")
  }
  await press(button(carla, "New group"), "Shift+Tab")
  await keyboard.press("Escape")
  await focused(button(carla, "New group"))
  await keyboard.press("Enter")
  await keyboard.type("Keys")
  await reach(carla.getByRole("checkbox", { name: "Ann" }))
  await keyboard.press("Space")
  await press(button(carla, "Create group"))
  await people(carla, "Ann", "Carla")
  await focused(field(carla))
  for (const text of ["first", "second"]) {
    await keyboard.type(text)
    await keyboard.press("Enter")
    await sent(carla, text)
  }
  await reach(message(carla, "second"), "Shift+Tab")
  await keyboard.press("ArrowUp")
  await press(button(message(carla, "first"), "React with 🎉"))
  await button(carla, "🎉 by Carla").waitFor()
  await accept(ann, "Keys")
  await say(ann, "third")
  await sent(carla, "third")
  await focused(button(message(carla, "first"), "React with 🎉"))
  await press(button(message(carla, "first"), "Reply"))
  await carla.getByText("Replying to").waitFor()
  await keyboard.press("Escape")
  await carla.getByText("Replying to").waitFor({ state: "detached" })
  await keyboard.type("a draft")
  await press(button(message(carla, "first"), "Edit"), "Shift+Tab")
  assert.equal(await field(carla).inputValue(), "first")
  await keyboard.press("Escape")
  assert.equal(await field(carla).inputValue(), "a draft")
})

test("older messages load, and new ones do not move what is being read", async () => {
  for (let number = 1; number <= 52; number++) await say(ann, `Line ${number}.`)
  await sent(carla, "Line 52.")
  await entry(carla, "Keys").locator(".badge").waitFor({ state: "detached" })
  await carla.reload()
  await sent(carla, "Line 52.")
  assert.equal(await carla.locator("article").count(), 50)
  await button(carla, "Older messages").scrollIntoViewIfNeeded()
  const top = async () => (await message(carla, "Line 4.").boundingBox())?.y ?? Number.NaN
  const before = await top()
  await button(carla, "Older messages").click()
  await sent(carla, "first")
  await say(ann, "Line 53.")
  await button(carla, "1 new").waitFor()
  assert.ok(Math.abs((await top()) - before) <= 1, `moved from ${before} to ${await top()}`)
  await button(carla, "1 new").click()
  await entry(carla, "Keys").locator(".badge").waitFor({ state: "detached" })
})

test("a conversation opens at its first unread message, and a hit or a quote leads to a message that was not loaded", async () => {
  await open(carla, "Everyone")
  for (let number = 1; number <= 60; number++) await say(ann, `Row ${number}.`)
  await entry(carla, "Keys").getByText("60 unread").waitFor()
  await open(carla, "Keys")
  await inView(carla.getByText("Unread messages"))
  await inView(message(carla, "Row 1."))
  await button(carla, "Newer messages").click()
  await sent(carla, "Row 60.")
  await button(carla, "60 new").click()
  await inView(message(carla, "Row 60."))
  await entry(carla, "Keys").locator(".badge").waitFor({ state: "detached" })

  await open(carla, "Everyone")
  await search(carla, "Search this conversation", "secon")
  await carla.getByText("No messages found").waitFor()
  await carla.keyboard.press("Escape")
  await search(carla, "Search all conversations", "row")
  await carla.getByText("More than 20 messages").waitFor()
  await button(carla, "More results").click()
  await carla.getByText("More than 40 messages").waitFor()
  await act(ann, "Row 60.", "Delete")
  await button(dialog(ann), "Delete").click()
  await carla.locator(".hit", { hasText: "Row 60." }).waitFor({ state: "detached" })
  await dialog(carla).getByLabel("Words").fill("SECON")
  await carla.locator(".hit", { hasText: "second" }).click()
  await focused(message(carla, "second"))
  await inView(message(carla, "second"))
  assert.equal(await message(carla, "Row 59.").count(), 0)
  await act(carla, "second", "Reply")
  await say(carla, "About that")
  await inView(message(carla, "About that"))
  await message(ann, "About that").locator(".quote").click()
  await inView(message(ann, "second", ".target"))
  await button(ann, "Latest").click()
  await inView(message(ann, "About that"))
  for (const page of [ann, carla]) await open(page, "Everyone")
})

test("dark mode has light text on a dark background", async () => {
  const brightness = async (property: "color" | "backgroundColor") => {
    const colour = await message(bob, "Good morning, crew")
      .locator(".bubble")
      .evaluate((bubble, property) => {
        for (const animation of bubble.getAnimations()) animation.finish()
        return getComputedStyle(bubble)[property]
      }, property)
    return Number(/\d+, (\d+)/.exec(colour)?.[1])
  }
  assert.ok((await brightness("color")) < 60 && (await brightness("backgroundColor")) > 200)
  await bob.emulateMedia({ colorScheme: "dark" })
  assert.ok((await brightness("color")) > 200 && (await brightness("backgroundColor")) < 60)
})

test("a newcomer at the cut-off site is invited there, and stays a member when that branch loses", async () => {
  await setLink("cut")
  const dan = await windows.newPage()
  await dan.goto(`${gateway.page}/?site=south`)
  await dan.getByRole("heading", { name: "The south is cut off" }).waitFor()
  await button(bob, "Invite Dan").click()
  await say(dan, "Reporting for duty.")
  await message(bob, "Reporting", ".provisional").waitFor()
  const commits = await ann.locator("g.canonical").count()
  await say(ann, "Anybody new?")
  await ann.locator("g.canonical").nth(commits).waitFor()
  await setLink("restored")
  await people(ann, "Ann", "Bob", "Carla", "Dan")
  await say(ann, "Welcome aboard.")
  for (const page of [ann, dan]) for (const text of ["Reporting", "Welcome aboard."]) await sent(page, text)
})

test("more windows talk than a browser has connections for one host", async () => {
  let last = bob
  for (let more = 0; more < 3; more++) last = await enter()
  await say(last, "Number seven")
  for (const page of [ann, bob]) await sent(page, "Number seven")
})

test("a tap on a message shows its actions", async () => {
  const touch = await browser.newContext({ viewport: PHONE, hasTouch: true, isMobile: true })
  touch.setDefaultTimeout(TIMEOUT_MS)
  const phone = await enter(touch)
  await say(phone, "From a phone")
  // Until then the message is drawn again and moves, so a tap can miss it.
  await sent(phone, "From a phone")
  await sent(ann, "From a phone")
  await message(phone, "From a phone").locator(".text").tap()
  await button(phone, "React with 👍").tap()
  await button(ann, "👍 by Hugo").waitFor()
})
