// Makes the page of `mls-gateway dev`: one file that needs nothing else, no network either. The program finds it in page/dist.
import { mkdir, readFile, writeFile } from "node:fs/promises"
import { fileURLToPath } from "node:url"
import { build } from "esbuild"

const here = (name) => fileURLToPath(new URL(name, import.meta.url))
const { outputFiles } = await build({
  entryPoints: [here("page.ts")],
  bundle: true,
  format: "esm",
  minify: true,
  write: false,
  legalComments: "inline",
})
const script = outputFiles[0].text.replaceAll("</script", "<\\/script")
const page = (await readFile(here("index.html"), "utf8")).replace("/*SCRIPT*/", () => script)
await mkdir(here("dist"), { recursive: true })
await writeFile(here("dist/page.html"), page)
