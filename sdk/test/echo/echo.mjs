// The member that test_scenarios.py describes, on the package for TypeScript.
import { readFile } from "node:fs/promises"
import { connect } from "@concordat/client"

process.on("SIGXFSZ", () => {})
const [id, state, gateway, ca, token] = process.argv.slice(2)
const secured = ca ? { ca: await readFile(ca), token: () => readFile(token, "utf8") } : {}
const client = await connect({ id, state, gateway, ...secured })
let answered
client.on("message", async ({ group, text }) => {
  if (text.startsWith("again: ")) return
  if (text === "ping") return answered.then(() => console.log("pong"))
  if (text === "renew") for (let i = 0; i < 3; i++) await group.update()
  for (let i = 0; text === "count"; i++) {
    await group.send(`again: ${i}`)
    console.log(i)
    if (i % 3 === 1) await group.update()
  }
  answered = group.send(`again: ${text}`)
  await answered
})
console.log("ready")
