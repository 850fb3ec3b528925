// `npm run bench`: what a message costs in a group of 250 and among 1000 groups, as a multiple of a group of 2. TLS and tokens; states in memory.
import { connect, type Group, type GroupKind } from "../src/node.js"
import { Counting } from "./people.js"
import { startSecured } from "./programs.js"

const MESSAGES = 200
const { address: gateway, ca, token, stop } = await startSecured()
const open = async (id: string, state = new Counting()) => connect({ id, state, gateway, ca, token: await token(id, 3600), keyPackages: 3 })

const rows: Record<string, string | number>[] = []
/** The time is that of this process, which has the client and nothing else at work. */
async function measure(what: string, store: Counting, work: () => Promise<unknown>): Promise<void> {
  const before = process.cpuUsage()
  store.bytes = 0
  await work()
  const { user, system } = process.cpuUsage(before)
  const ms = (user + system) / 1000 / MESSAGES
  rows.push({ what, ms: +ms.toFixed(2), "of the first": +(ms / Number(rows[0]?.ms ?? ms)).toFixed(2), bytes: Math.round(store.bytes / MESSAGES) })
}

const talk = async (group: Group) => {
  for (let count = 0; count < MESSAGES; count++) await group.send("x".repeat(100))
}

try {
  const others = Array.from({ length: 248 }, (_, number) => `member-${number}`)
  console.error("Making 250 members …")
  const [anns, bobs] = [new Counting(), new Counting()]
  for (const id of others) await (await open(id)).close()
  await (await open("bob", bobs)).close()
  const ann = await open("ann", anns)
  const shapes: [GroupKind, string[]][] = [
    ["mls", []],
    ["mls", others],
    ["demls", others],
  ]
  for (const [kind, members] of shapes) {
    const group = await ann.create({ kind, members: ["bob", ...members] })
    await talk(group)
    let bob = await open("bob", bobs)
    await bob.sync()
    await bob.close()
    await measure(`send, ${kind} of ${group.members.length}`, anns, () => talk(group))
    bob = await open("bob", bobs)
    await measure(`read, ${kind} of ${group.members.length}`, bobs, () => bob.sync())
    await bob.close()
  }
  console.error("Making 1000 groups …")
  let last = await ann.create()
  while (ann.groups.length < 1000) last = await ann.create()
  await measure("send, among 1000 groups", anns, () => talk(last))
  await ann.close()
  console.table(rows)
} finally {
  await stop()
}
