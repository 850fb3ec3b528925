// Compiles the Rust client to WebAssembly, and wraps it into wasm/index.ts: one module without imports or files beside it, which every bundler takes.
import { execFileSync } from "node:child_process"
import { existsSync, mkdirSync, readFileSync, writeFileSync } from "node:fs"
import { fileURLToPath } from "node:url"
import { buildSync } from "esbuild"

const here = (name) => fileURLToPath(new URL(name, import.meta.url))
const TYPE = "{ packed: string; start: (module: WebAssembly.Module, post: (step: any) => void) => (inputs?: unknown[]) => void; worker: string }"
mkdirSync(here("wasm"), { recursive: true })

if (existsSync(here("../web/build.sh"))) {
  execFileSync(here("../web/build.sh"), [here("wasm")], { stdio: ["ignore", 2, 2] })
  const packed = readFileSync(here("wasm/core.wasm.zst"), "base64")
  // The timer is kept beside the core: those of a page in the background are slowed down to one a minute.
  const start = `function start(module, post) {
    ${readFileSync(here("wasm/core.js"), "utf8")}
    wasm_bindgen.initSync({ module })
    let timer
    return function step(inputs) {
      clearTimeout(timer)
      if (!inputs) return
      let done
      try {
        done = wasm_bindgen.step(inputs)
      } catch (error) {
        return post({ crash: String(error) })
      }
      if (done.timerMs !== undefined) timer = setTimeout(step, Math.min(done.timerMs, 2 ** 30), [])
      post(done)
    }
  }`
  const contents = `import { compile } from "./src/core/compile.ts"
    ${start}
    onmessage = ({ data }) =>
      compile(data).then((module) => {
        const step = start(module, (done) => postMessage(done))
        onmessage = ({ data }) => step(data)
        postMessage(true)
      }).catch(() => { postMessage(false); close() })`
  const [worker] = buildSync({ stdin: { contents, resolveDir: here(".") }, bundle: true, minify: true, write: false }).outputFiles
  const parts = `packed: "${packed}", worker: ${JSON.stringify(worker.text)}, start: ${start}`
  writeFileSync(here("wasm/index.ts"), `// @ts-nocheck\nexport const core: ${TYPE} | undefined = { ${parts} }\n`)
} else if (!existsSync(here("wasm/index.ts"))) {
  console.warn("The Rust sources (sdk/web) are not beside this folder, so this build has no core: its clients run on ts-mls, with MLS groups only.")
  writeFileSync(here("wasm/index.ts"), `export const core: ${TYPE} | undefined = undefined\n`)
}
