// Runs the compiled manual.ts on Node.js. test_manual.py has the arguments.
import { execFileSync } from "node:child_process"
import { run } from "./manual.js"

const [gateway, unreachable, store, signer, certs, folder, ...only] = process.argv.slice(2)
const token = (person) => execFileSync(signer, ["token", certs, person], { encoding: "utf8" }).trim()
await run({ gateway, unreachable, store, run: "ts", only, token, state: (name) => `${folder}/${name}.state`, print: console.log })
