// Builds the page of `mls-gateway dev` as one file that needs no network. The program finds it in page/dist.
// "@concordat/client" resolves through the `exports` of ../package.json, as in an app, so ../dist has to be built first.
import { mkdir, readFile, writeFile } from "node:fs/promises"
import { fileURLToPath } from "node:url"
import { build } from "esbuild"

const here = (name) => fileURLToPath(new URL(name, import.meta.url))

async function bundle(entry) {
  const options = { bundle: true, platform: "browser", format: "esm", minify: true, write: false, legalComments: "inline" }
  // Only P-256 and P-384 on ts-mls need it.
  const { outputFiles } = await build({ entryPoints: [here(entry)], external: ["@noble/curves"], ...options })
  return outputFiles[0].text
}

const [script, style, html] = await Promise.all([bundle("page.ts"), bundle("style/page.css"), readFile(here("index.html"), "utf8")])
const page = html.replace("/*STYLE*/", () => style).replace("/*SCRIPT*/", () => script.replaceAll("</script", "<\\/script"))
await mkdir(here("dist"), { recursive: true })
await writeFile(here("dist/page.html"), page)
