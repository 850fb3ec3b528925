// `npm run bench`: what a year of messages costs a client. docs/reference/benchmarks.md has the method. Needs Linux.
import assert from "node:assert/strict"
import { readdirSync, statSync } from "node:fs"
import { rm, writeFile } from "node:fs/promises"
import { dirname, join } from "node:path"
import { setTimeout } from "node:timers/promises"
import { parseArgs } from "node:util"
import { startSecured } from "../test/programs.js"
import { REPEATS } from "./device.js"
import { type Meter, startMeter } from "./meter.js"
import { NATIVE, PLATFORMS, type Platform, prepare, type Running, startDevice, startProgram } from "./platforms.js"
import { startUsage, watchPeak } from "./usage.js"

const HELP = `npm run bench -- [OPTIONS]: writes a year of messages, and measures three clients that read it. It takes about 15 minutes.
  --tenths 1,10    the sizes of the year
  --only node      some of ${PLATFORMS.join(",")}
  --idle 150       for how many seconds idle connections are watched at the last size
  --keep           keep the states, and print their folder`
const text = (value: string) => ({ type: "string", default: value }) as const
const flag = { type: "boolean" } as const
const { values } = parseArgs({ options: { tenths: text("1,10"), only: text(PLATFORMS.join()), idle: text("150"), keep: flag, help: flag } })
const OPENINGS = 3

/** Each figure, by platform, at each size. */
const figures: Record<string, Record<string, string>> = {}

/** One of the reader's devices. */
class Device {
  #running!: Running

  constructor(
    readonly platform: Platform,
    readonly meter: Meter,
    private readonly launch: () => Promise<Running>,
  ) {}

  readonly processes = (): string[] => this.#running.processes()

  async start(): Promise<void> {
    this.#running = await this.launch()
  }

  async stop(): Promise<void> {
    await this.do("close")
    await this.#running.stop()
  }

  /** Returns the result of the last command. */
  async do(...commands: string[]): Promise<number> {
    let result = ""
    for (const command of commands) result = await this.#running.ask(...(command.split(" ") as [string, string?]))
    return Number(result)
  }

  async measure(work: () => Promise<unknown>) {
    const [usage, { calls, downloaded }, begin] = [startUsage(this.#running.processes), this.meter, Date.now()]
    await work()
    return { wallMs: Date.now() - begin, ...usage(), calls: this.meter.calls - calls, downloaded: this.meter.downloaded - downloaded }
  }

  async untilQuiet(): Promise<void> {
    do await setTimeout(1000)
    while (Date.now() - this.meter.lastTraffic < 1500)
  }

  note(name: string, ...samples: number[]): void {
    const median = Number(samples.sort((a, b) => a - b)[samples.length >> 1]?.toPrecision(3))
    const before = figures[name]?.[this.platform]
    figures[name] = { ...figures[name], [this.platform]: before ? `${before} → ${median}` : `${median}` }
    console.error(`${this.platform}: ${name}: ${median}`)
  }
}

function sizeOf(path: string): number {
  const stat = statSync(path)
  return stat.isDirectory() ? readdirSync(path).reduce((sum, name) => sum + sizeOf(join(path, name)), 0) : stat.size
}

async function open(device: Device, what: string, conversations: number): Promise<void> {
  const runs = []
  while (runs.length < OPENINGS) {
    await device.start()
    runs.push(await device.measure(async () => assert.equal(await device.do("connect", "list"), conversations)))
    await device.stop()
  }
  device.note(`opening ${what}: CPU (ms)`, ...runs.map(({ cpuMs }) => cpuMs))
  device.note(`opening ${what}: time (ms)`, ...runs.map(({ wallMs }) => wallMs))
  device.note(`opening ${what}: memory (MB)`, ...runs.map(({ memory }) => memory / 1e6))
}

async function read(device: Device, large: string, tenths: number, folder: string): Promise<void> {
  await device.start()
  const used = await device.measure(() => device.do("connect", "sync", "index").then(() => device.untilQuiet()))
  assert.equal(await device.do(`count ${large}`), 5000 * tenths)
  await device.stop()
  device.note("reading: CPU (s)", used.cpuMs / 1000)
  device.note("reading: calls", used.calls)
  device.note("reading: downloaded (MB)", used.downloaded / 1e6)
  device.note("reading: written (MB)", used.written / 1e6)
  device.note("the state (MB)", sizeOf(join(folder, `${device.platform}.state`, device.platform === "chromium" ? "Default/IndexedDB" : "")) / 1e6)
}

/** A new member of a large group does this by itself at a random time, which would be in the middle of a measurement. */
async function renewKeys(device: Device, large: string): Promise<void> {
  await device.start()
  await device.do("connect", `update ${large}`)
  await device.stop()
}

async function push(device: Device, writer: Running): Promise<void> {
  await device.start()
  await device.do("connect", "sync", "notify")
  await device.untilQuiet()
  await device.stop()
  await writer.ask("post")
  await device.start()
  const used = await device.measure(async () => assert.equal(await device.do("connect", "sync", "notify"), 1))
  await device.stop()
  device.note("a push: CPU (ms)", used.cpuMs)
  device.note("a push: calls", used.calls)
}

/** A second process, while the app is closed. The message follows a commit in the large group. */
async function notification(device: Device, other: Device | undefined, writer: Running, large: string, pushes: Running): Promise<void> {
  await device.start()
  await device.do("connect", "sync", `register ${"00".repeat(32)}`)
  await device.untilQuiet()
  await device.stop()
  if (other) await renewKeys(other, large)
  for (const backlog of [1, 100]) {
    for (let count = 0; count < backlog; count++) await writer.ask("post")
    const { push } = JSON.parse(await pushes.ask(""))
    await device.start()
    const [peak, name] = [watchPeak(device.processes), `a notification, ${backlog} unread`]
    const used = await device.measure(() => device.do(`preview ${push}`))
    device.note(`${name}: peak memory (MB)`, peak() / 1e6)
    device.note(`${name}: CPU (ms)`, used.cpuMs)
    device.note(`${name}: calls`, used.calls)
    await device.stop()
  }
}

async function use(device: Device, writer: Running, large: string): Promise<void> {
  await device.start()
  await device.do("connect", "sync", "index")
  await device.untilQuiet()
  device.note("a search: CPU (ms)", (await device.measure(() => device.do("search"))).cpuMs / REPEATS)
  const deletion = await device.measure(() => writer.ask("delete").then(() => device.untilQuiet()))
  device.note("a deletion: written (kB)", deletion.written / 1000)
  const sent = await device.measure(() => device.do("send person-0"))
  device.note("a message sent: CPU (ms)", sent.cpuMs / REPEATS)
  device.note("a message sent: written (kB)", sent.written / 1000 / REPEATS)
  if (device.platform !== "native") {
    const receive = async () => {
      for (let count = 0; count < REPEATS; count++) await device.do(`see ${await writer.ask("post")}`)
    }
    await device.do(`watch ${large}`).then(receive)
    for (const items of [50, 2050]) {
      await device.do(`show ${items}`, "index").then(() => device.untilQuiet())
      device.note(`a message arrives, ${items} shown: CPU (ms)`, (await device.measure(receive)).cpuMs / REPEATS)
    }
  }
  await device.stop()
}

async function idle(device: Device): Promise<void> {
  await device.start()
  await device.do("connect", "sync")
  await setTimeout(20_000)
  const { bursts, calls } = device.meter
  bursts.length = 0
  await setTimeout(Number(values.idle) * 1000)
  device.note("idle: calls", device.meter.calls - calls)
  device.note("idle: bursts in an hour", (3_600_000 * (bursts.length - 1)) / (Math.max(...bursts) - Math.min(...bursts)))
  await device.stop()
}

async function joinAll(device: Device, groups: number): Promise<void> {
  await device.start()
  const { calls } = await device.measure(async () => {
    await device.do("connect")
    do await device.untilQuiet()
    while ((await device.do("list")) < groups)
  })
  await device.stop()
  device.note("a new device: calls for each group", calls / groups)
}

async function year(tenths: number, origin: string, isLast: boolean): Promise<void> {
  let pushes!: Running
  const gateway = await startSecured(async (certs) => {
    pushes = startProgram(process.execPath, join(import.meta.dirname, "../test/push-services.mjs"), certs)
    return ["--allow-origin", origin, ...JSON.parse(await pushes.ask(""))]
  })
  const folder = gateway.certs
  const newDevice = async (platform: Platform, name: string = platform) => {
    const meter = await startMeter(gateway)
    return new Device(platform, meter, () => startDevice(platform, name, folder, meter.address, origin))
  }
  try {
    for (const person of ["ann", ...Array.from({ length: 20 * tenths }, (_, number) => `person-${number}`)]) {
      await writeFile(join(folder, `${person}.token`), await gateway.token(person, 4 * 3600))
    }
    const devices = await Promise.all(PLATFORMS.filter((name) => values.only.includes(name)).map((name) => newDevice(name)))
    for (const device of devices) await open(device, "without groups", 0)
    const writer = startProgram(NATIVE, "write", folder, gateway.address, String(tenths))
    const large = await writer.ask("")
    for (const device of devices) await read(device, large, tenths, folder)
    for (const device of devices) await renewKeys(device, large)
    for (const device of devices) {
      await push(device, writer)
      await open(device, "the year", 30 * tenths)
      await use(device, writer, large)
    }
    if (isLast && Number(values.idle) > 0) await Promise.all(devices.map(idle))
    const [native, other] = [true, false].map((isNative) => devices.find(({ platform }) => (platform === "native") === isNative))
    if (native) await notification(native, other, writer, large, pushes)
    await writer.stop()
    await joinAll(await newDevice("native", "new"), 30 * tenths)
  } finally {
    await gateway.stop()
    await pushes.stop()
    if (values.keep) console.error(`The states are in ${folder}`)
    else await rm(dirname(folder), { recursive: true })
  }
}

if (values.help) console.log(HELP)
else {
  const [{ origin, downloads }, sizes] = [await prepare(), values.tenths.split(",").map(Number)]
  for (const tenths of sizes) await year(tenths, origin, tenths === sizes.at(-1))
  console.table(figures)
  console.log("Gzipped bytes that the page downloads:", Object.fromEntries(downloads))
}
