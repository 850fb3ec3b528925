// A `demls` group through a quorum loss. Ann uses Concordat's `mls-client`, and the others use ts-mls and gRPC.
//
//   npx tsx example/plain-grpc/fallback.ts [PAGE] [MLS_CLIENT]
//
// PAGE is the address of the page that `mls-gateway dev` prints. It has a northern site with the quorum, and a southern one without.
import { execFile } from "node:child_process"
import { randomUUID } from "node:crypto"
import { once } from "node:events"
import { mkdtempDisposable } from "node:fs/promises"
import { tmpdir } from "node:os"
import { join } from "node:path"
import { promisify } from "node:util"
import { DemlsMember } from "./demls-member.js"
import { connect, nextWelcome } from "./gateway.js"
import { newKeys, publish } from "./mls.js"

const [page = "http://127.0.0.1:7480", mlsClient = "mls-client"] = process.argv.slice(2)
const { gateways } = (await (await fetch(`${page}/people`, { method: "POST" })).json()) as { gateways: { north: string; south: string } }
const run = randomUUID().slice(0, 4)
const folder = await mkdtempDisposable(join(tmpdir(), "plain-grpc-"))
const ann = async (...command: string[]): Promise<string> =>
  (await promisify(execFile)(mlsClient, ["--gateway", gateways.north, "--state", join(folder.path, "ann"), ...command])).stdout

/** Has Ann invite a new member. `until` waits for one of the lines that are printed about it. */
async function invite(name: string, address: string): Promise<{ member: DemlsMember; until(line: RegExp): Promise<void> }> {
  const [gateway, keys] = [connect(address, `${name}-${run}`), await newKeys(`${name}-${run}`)]
  await publish(gateway, keys)
  await ann("invite", `${name}-${run}`)
  const member = await DemlsMember.join(gateway, await nextWelcome(gateway), keys)
  const lines: string[] = []
  member.on("change", (line) => {
    lines.push(line)
    console.log(name, line)
  })
  // If it fails, the program ends.
  void member.follow()
  const until = async (line: RegExp) => {
    while (!lines.some((said) => line.test(said))) await once(member, "change")
  }
  return { member, until }
}

await ann("identity", `ann-${run}`)
await ann("create", "--kind", "demls")
const [bob, cid, dee] = [await invite("bob", gateways.south), await invite("cid", gateways.south), await invite("dee", gateways.north)]
await ann("send", "before the cut")
for (const { until } of [bob, cid, dee]) await until(/before the cut/)

console.log("The link is cut.")
await fetch(`${page}/link`, { method: "DELETE" })
try {
  console.log(`bob commits: ${await bob.member.update()}`)
  console.log(`bob sends: ${await bob.member.send("from the south")}`)
  await cid.until(/from the south/)
  // The log moves on, so the southern branch will lose.
  console.log(`dee commits: ${await dee.member.update()}`)
  await ann("send", "from the north")
} finally {
  console.log("The link is back.")
  await fetch(`${page}/link`, { method: "PUT" })
}

await dee.until(/from the south/)
for (const { until } of [bob, cid]) {
  await until(/leaves its lost branch/)
  await until(/from the north/)
}
// A lost commit changes no keys, so Bob makes it again.
console.log(`bob commits: ${await bob.member.update()}`)
console.log(`bob sends: ${await bob.member.send("after the merge")}`)
for (const { until } of [cid, dee]) await until(/after the merge/)
for (const { member } of [bob, cid, dee]) {
  while (member.states.size > 1) await once(member, "change")
}

console.log(`Ann's history:\n${await ann("history")}`)
await folder.remove()
process.exit()
