// The member that test_scenarios.py describes, on the package for TypeScript.
import { readFile } from "node:fs/promises"
import { connect } from "@concordat/client"

process.on("SIGXFSZ", () => {})
const [id, state, gateway, ca, token] = process.argv.slice(2)
const secured = ca ? { ca: await readFile(ca), token: () => readFile(token, "utf8") } : {}
const client = await connect({ id, state, gateway, ...secured })
client.on("message", async ({ group, text }) => {
  if (text.startsWith("again: ")) return
  if (text === "renew") for (let i = 0; i < 3; i++) await group.update()
  for (let i = 0; text === "count"; i++) {
    await group.send(`again: ${i}`)
    console.log(i)
    if (i % 3 === 1) await group.update()
  }
  // The disk can run full between the gateway's answer and its storing. The client then finishes the send by itself.
  await group.send(`again: ${text}`).catch((error) => {
    if (error.reason !== "STATE_UNWRITABLE") throw error
  })
})
console.log("ready")
