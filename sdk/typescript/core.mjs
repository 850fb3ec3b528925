// Compiles the Rust client to WebAssembly, and wraps it into two JavaScript modules, which every bundler takes: wasm/index.ts with the
// bindings, and wasm/packed.ts with the module and its worker.
import assert from "node:assert/strict"
import { execFileSync } from "node:child_process"
import { createHash } from "node:crypto"
import { appendFileSync, existsSync, mkdirSync, readFileSync, writeFileSync } from "node:fs"
import { fileURLToPath } from "node:url"
import { buildSync } from "esbuild"

const here = (name) => fileURLToPath(new URL(name, import.meta.url))
const LINK =
  "link(module: WebAssembly.Module, pages: object, load: object): { beginStep(inputs: unknown[]): void; runStep(): void; endStep(): unknown }"
const writeIndex = (hasCore, body) =>
  writeFileSync(here("wasm/index.ts"), `// @ts-nocheck\nexport const hasCore: boolean = ${hasCore}\nexport function ${LINK} {\n${body}\n}\n`)
function writePacked(text) {
  writeFileSync(here("wasm/packed.ts"), `export const packed: string = "${text}"\n`)
  appendFileSync(here("wasm/index.ts"), `export const packedHash: string = "${createHash("sha256").update(text).digest("hex")}"\n`)
}
mkdirSync(here("wasm"), { recursive: true })

if (existsSync(here("../web/build.sh"))) {
  execFileSync(here("../web/build.sh"), [here("wasm")], { stdio: ["ignore", 2, 2] })
  // A call can suspend only if no JavaScript lies between the export and the import, so both are used without their wrappers.
  const wrapper = /(__wbg_loadPages_\w+): function\(arg0, arg1\) \{[^}]*\}/
  const bindings = readFileSync(here("wasm/core.js"), "utf8")
  assert.match(bindings, wrapper, "wasm-bindgen writes its imports in another way")
  writeIndex(
    true,
    `${bindings.replace(wrapper, "$1: load")}
    return { runStep: wasm_bindgen.initSync({ module }).run_step, beginStep: wasm_bindgen.begin_step, endStep: wasm_bindgen.end_step }`,
  )
  const [worker] = buildSync({ entryPoints: [here("src/core/worker.ts")], bundle: true, minify: true, write: false }).outputFiles
  writePacked(`concordat-core:${btoa(worker.text)}:${readFileSync(here("wasm/core.wasm.zst"), "base64")}`)
} else if (!existsSync(here("wasm/index.ts"))) {
  console.warn("The Rust sources (sdk/web) are not beside this folder, so this build has no core: its clients run on ts-mls, with MLS groups only.")
  writeIndex(false, 'throw new Error("this build of the package has no core")')
  writePacked("")
}
