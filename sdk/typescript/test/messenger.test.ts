// The example messenger on the packed package, against a gateway with TLS and an identity provider. Each device is a process.
import assert from "node:assert/strict"
import { type ChildProcessWithoutNullStreams, spawn } from "node:child_process"
import { EventEmitter, once } from "node:events"
import { existsSync } from "node:fs"
import { copyFile, readFile, writeFile } from "node:fs/promises"
import { join } from "node:path"
import { createInterface } from "node:readline"
import { after, before, test } from "node:test"
import { transform } from "esbuild"
import { newFolder, type Secured, startSecured } from "./programs.js"
import { type IdentityProvider, startProvider } from "./provider.js"

const SOURCE = join(import.meta.dirname, "../example/messenger.ts")
/** Where `@concordat/client` is the packed package. */
const PROGRAM = join(import.meta.dirname, "../node_modules/.packed/messenger.mjs")
const TIMEOUT_MS = 40_000

let provider: IdentityProvider
let gateway: Secured
let folder: string
const started: Messenger[] = []

before(async () => {
  await writeFile(PROGRAM, (await transform(await readFile(SOURCE, "utf8"), { loader: "ts" })).code)
  folder = await newFolder()
  provider = await startProvider()
  gateway = await startSecured(() => ["--oidc-issuer", provider.issuer])
})
after(async () => {
  await Promise.all(started.map((messenger) => messenger.kill()))
  await gateway?.stop()
  provider?.stop()
})

class Messenger {
  readonly state: string
  /** All that it has printed. */
  readonly lines: string[] = []
  readonly #child: ChildProcessWithoutNullStreams
  readonly #ended: Promise<unknown>
  readonly #taken = new Set<number>()
  readonly #printed = new EventEmitter()

  constructor(person: string, device: string, passphrase: string) {
    this.state = join(folder, `${person}-${device}.state`)
    const flags = { issuer: provider.issuer, gateway: gateway.address, ca: join(gateway.certs, "ca.pem"), device, state: this.state }
    const args = Object.entries(flags).flatMap(([name, value]) => [`--${name}`, value])
    this.#child = spawn(process.execPath, [PROGRAM, ...args], { env: { ...process.env, PASSPHRASE: passphrase } })
    this.#ended = once(this.#child, "close")
    for (const output of [this.#child.stdout, this.#child.stderr]) {
      createInterface(output).on("line", (line) => this.#printed.emit("line", this.lines.push(line)))
    }
    started.push(this)
  }

  /** Waits for a line that fits. One that was printed before counts, and each counts once. */
  async sees(pattern: RegExp, from = 0): Promise<RegExpExecArray> {
    const signal = AbortSignal.timeout(TIMEOUT_MS)
    for (let at = from; ; at++) {
      if (at === this.lines.length) {
        await once(this.#printed, "line", { signal }).catch(() => assert.fail(`${this.state} never showed ${pattern}:\n${this.lines.join("\n")}`))
      }
      const found = this.#taken.has(at) ? null : pattern.exec(this.lines[at] ?? "")
      if (!found) continue
      this.#taken.add(at)
      return found
    }
  }

  types(line: string): void {
    this.#child.stdin.write(`${line}\n`)
  }

  /** Types a command, and returns what was printed up to its outcome. */
  async tries(command: string): Promise<string> {
    const from = this.lines.length
    this.types(command)
    await this.sees(/^(ok \/|! )/, from)
    return this.lines.slice(from).join("\n")
  }

  async does(command: string): Promise<string> {
    const printed = await this.tries(command)
    assert.match(printed, /^ok \//m, `${command}: ${printed}`)
    return printed
  }

  async quits(): Promise<void> {
    this.#child.stdin.end()
    await this.#ended
  }

  async kill(): Promise<void> {
    this.#child.kill("SIGKILL")
    await this.#ended
  }
}

async function signIn(person: string, device: string, passphrase = `${person}'s secret`): Promise<Messenger> {
  const messenger = new Messenger(person, device, passphrase)
  const [, url = ""] = await messenger.sees(/^sign in at (\S+)/)
  await provider.signIn(url, person)
  return messenger
}

async function start(person: string, device: string): Promise<Messenger> {
  const messenger = await signIn(person, device)
  await messenger.sees(new RegExp(`you are ${person} on ${device}`))
  return messenger
}

const never = (messenger: Messenger, pattern: RegExp) => assert.doesNotMatch(messenger.lines.join("\n"), pattern)

test("the messenger has at most 300 lines", async () => {
  assert.ok((await readFile(SOURCE, "utf8")).split("\n").length <= 300)
})

test("a team uses the messenger", async (t) => {
  const [laptop, bob, tablet, eve] = await Promise.all([start("ann", "laptop"), start("bob", "desk"), start("bob", "tablet"), start("eve", "pc")])
  assert.equal(provider.renewals, 4)
  let phone: Messenger
  /** Each builds on those before it. */
  const step = async (name: string, run: () => Promise<void>) => {
    let isDone = false
    await t.test(name, async () => {
      await run()
      isDone = true
    })
    assert.ok(isDone, `stopped at: ${name}`)
  }

  await step("an invitation reaches all devices, names the inviter, and waits", async () => {
    await laptop.does("/new team")
    await laptop.does("/invite bob eve")
    laptop.types("welcome")
    await laptop.sees(/you \(laptop\): welcome/)
    for (const device of [bob, tablet, eve]) {
      const [, id] = await device.sees(/ann invites you to .*\/decline (\w+)/)
      never(device, /you are in|welcome/)
      await device.does(`/${device === eve ? "decline" : "accept"} ${id}`)
    }
    await laptop.sees(/removed: eve;device=pc$/)
    await bob.sees(/you are in/)
    await bob.sees(/removed: eve/)
    assert.match(await bob.does("/open team"), /with ann, bob$/m)
    assert.match(await bob.does("/older"), /ann \(laptop\): welcome/)
    await tablet.quits()
    never(eve, /welcome/)
  })

  await step("a new device gets in by itself, and counts as oneself", async () => {
    phone = await start("ann", "phone")
    await phone.sees(/you are in/)
    await bob.sees(/ann has a new device: phone/)
    await phone.sees(/^\[team\] \* \w+ named the group/)
    await phone.does("/open team")
    const before = Date.now()
    phone.types("from my phone")
    await laptop.sees(/you \(phone\): from my phone/)
    const [, when = ""] = await bob.sees(/^\[team\] (\S+) ann \(phone\): from my phone/)
    assert.ok(before - 1000 <= Date.parse(when) && Date.parse(when) <= Date.now() + 1000, when)
    assert.match(await laptop.does("/devices"), /devices: laptop, phone$/m)
  })

  await step("two people compare a safety number", async () => {
    const [, number] = /bob;device=desk unverified: (.+)/.exec(await laptop.does("/keys")) ?? []
    assert.match(await bob.tries("/verify 12345"), /no member has this safety number/)
    await bob.does(`/verify ${number}`)
    const keys = await bob.does("/keys")
    assert.match(keys, /ann;device=laptop verified/)
    assert.match(keys, /ann;device=phone unverified/)
  })

  await step("typing is shown and not kept, and messages come in pages", async () => {
    await bob.does("/typing")
    await laptop.sees(/bob is typing/)
    for (let number = 1; number <= 6; number++) bob.types(`number ${number}`)
    await laptop.sees(/number 6/)
    await bob.sees(/number 6/)
    assert.match(await bob.does("/waiting"), /waiting: nothing/)
    const page = async () => [...(await laptop.does("/older")).matchAll(/\)(?::| sent) (.*)/g)].map(([, text]) => text)
    assert.deepEqual(await page(), ["number 2", "number 3", "number 4", "number 5", "number 6"])
    assert.deepEqual(await page(), ["welcome", "from my phone", "number 1"])
    assert.deepEqual(await page(), [])
    await laptop.does("/read")
    await bob.sees(/ann \(laptop\) has read everything/)
  })

  await step("a stolen device is revoked, and a copy of its state is of no use", async () => {
    const loot = await readFile(phone.state)
    for (const secret of ["from my phone", "SQLite", "device=phone"]) assert.ok(!loot.includes(secret), secret)
    await copyFile(phone.state, `${phone.state}.copy`)
    await laptop.does("/revoke phone")
    await phone.sees(/this device was revoked/)
    assert.ok(!existsSync(phone.state))
    await bob.sees(/removed: ann;device=phone$/)
    assert.match(await laptop.does("/devices"), /devices: laptop$/m)
    bob.types("after the theft")
    await laptop.sees(/after the theft/)

    await copyFile(`${phone.state}.copy`, phone.state)
    await (await signIn("ann", "phone", "a guess")).sees(/STATE_KEY_WRONG/)
    const thief = await signIn("ann", "phone")
    await thief.sees(/this device was revoked/)
    never(thief, /after the theft/)
  })

  await step("roles hold", async () => {
    for (const command of ["/remove ann", "/invite eve", "/name mine", "/role bob admin", "/rights everybody"]) {
      assert.match(await bob.tries(command), /PERMISSION_DENIED/, command)
    }
    await laptop.does("/rights everybody")
    await bob.sees(/admins: ann; banned: nobody; members may: add, remove, policy/)
    await bob.does("/name crew")
    await laptop.sees(/^\[crew\] \* bob named the group/)
    assert.match(await bob.tries("/remove ann"), /PERMISSION_DENIED/)
    await laptop.does("/role eve banned")
    await bob.sees(/banned: eve/)
    assert.match(await bob.tries("/invite eve"), /PERMISSION_DENIED/)
  })

  await step("who is blocked cannot invite, and is not told why", async () => {
    await laptop.does("/block eve")
    assert.match(await laptop.does("/blocked"), /blocked: eve/)
    await eve.does("/new spam")
    const [ofAnn, ofNobody] = [await eve.tries("/invite ann"), await eve.tries("/invite zed")]
    assert.match(ofAnn, /^! /m)
    assert.equal(/^! .*/m.exec(ofAnn)?.[0].replace(/\bann\b/, "zed"), /^! .*/m.exec(ofNobody)?.[0])
    never(laptop, /eve invites/)
    await laptop.does("/unblock eve")
    await eve.does("/invite ann")
    await laptop.sees(/eve invites you/)
  })

  await step("the only admin deletes her account, and the group goes on with another", async () => {
    laptop.types("/erase ann")
    await laptop.sees(/your account is deleted/)
    assert.ok(!existsSync(laptop.state))
    await bob.sees(/removed: ann;device=laptop$/)
    assert.match(await bob.does("/roles"), /admins: bob;/)
    assert.match(await bob.tries("/invite ann"), /^! /m)
    bob.types("only us now")
    const again = await start("bob", "tablet")
    await again.sees(/^\[crew\] \S+ you \(desk\): only us now/)
  })
})
