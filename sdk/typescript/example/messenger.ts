// A team messenger for the terminal. One process is one device; /help lists its commands.
//
//   PASSPHRASE=... npx tsx messenger.ts --issuer https://login.example.com --gateway https://chat.example.com --device laptop
import { scryptSync } from "node:crypto"
import { readFile, rm } from "node:fs/promises"
import { createInterface } from "node:readline"
import { setTimeout } from "node:timers/promises"
import { parseArgs } from "node:util"
import { type ChatMessage, ConcordatError, connect, type Group, personOf, type Rights, type Role } from "@concordat/client"

const PAGE = 5
const TYPING_EVERY_MS = 3000
const RENEW_BEFORE_MS = 60_000

const text = { type: "string" } as const
const { values: flags } = parseArgs({ options: { issuer: text, gateway: text, ca: text, device: text, state: text, app: text } })
const { issuer, gateway, device, app = "messenger", state = `${device}.state` } = flags
const passphrase = process.env.PASSPHRASE
if (!issuer || !gateway || !device || !passphrase) {
  quit("usage: PASSPHRASE=... messenger --issuer URL --gateway URL --device NAME [--ca FILE] [--state FILE] [--app OAUTH_CLIENT_ID]")
}

/** Names and texts are chosen by others, who must not steer the terminal or begin a line. */
function print(line: string): void {
  console.log(line.replace(/[\p{Cc}\p{Bidi_Control}]/gu, "\ufffd"))
}

function explain(error: unknown): string {
  return error instanceof ConcordatError ? `${error.reason}: ${error.message}` : String(error)
}

function quit(why: unknown): never {
  print(`! ${explain(why)}`)
  process.exit(1)
}

// --- Signing in: OAuth's flow for devices without a browser (RFC 8628) ---

async function signIn(issuer: string): Promise<() => Promise<string>> {
  const provider = await (await fetch(`${issuer.replace(/\/$/, "")}/.well-known/openid-configuration`)).json()
  const post = async (url: string, form: Record<string, string>) =>
    (await fetch(url, { method: "POST", body: new URLSearchParams({ client_id: app, ...form }) })).json()
  const grant = async (form: Record<string, string>) => {
    const answer = await post(provider.token_endpoint, form)
    return { ...answer, endsAt: Date.now() + answer.expires_in * 1000 }
  }
  const asked = await post(provider.device_authorization_endpoint, { scope: "openid offline_access" })
  if (asked.error) throw new Error(`the provider refuses: ${asked.error}`)
  print(`sign in at ${asked.verification_uri_complete ?? asked.verification_uri} with the code ${asked.user_code}`)
  const poll = () => grant({ grant_type: "urn:ietf:params:oauth:grant-type:device_code", device_code: asked.device_code })
  let [tokens, seconds] = [await poll(), asked.interval ?? 5]
  while (tokens.error === "authorization_pending" || tokens.error === "slow_down") {
    if (tokens.error === "slow_down") seconds += 5
    await setTimeout(seconds * 1000)
    tokens = await poll()
  }
  if (tokens.error) throw new Error(`not signed in: ${tokens.error}`)
  const renew = async () => {
    const next = await grant({ grant_type: "refresh_token", refresh_token: tokens.refresh_token })
    if (next.error) throw new Error(`the sign-in has ended (${next.error}): start again`)
    tokens = { ...tokens, ...next }
  }
  // A refresh token may be good only once, so calls share a renewal.
  let renewing: Promise<void> | undefined
  return async () => {
    if (tokens.endsAt - Date.now() < RENEW_BEFORE_MS) renewing ??= renew().finally(() => (renewing = undefined))
    await renewing
    return tokens.access_token
  }
}

const token = await signIn(issuer).catch(quit)
const me: string = JSON.parse(Buffer.from((await token()).split(".")[1] ?? "", "base64url").toString()).sub
const client = await connect({
  id: me,
  device,
  token,
  gateway,
  ...(flags.ca && { ca: await readFile(flags.ca) }),
  state,
  // An app with a keychain keeps 32 random bytes there instead.
  stateKey: scryptSync(passphrase, `${issuer} ${me} ${device}`, 32, { N: 2 ** 16, maxmem: 2 ** 27 }),
  invitations: "ask",
}).catch(quit)

// --- What happens ---

/** What is typed goes to this group. */
let current: Group | undefined
/** The oldest message of it that /older has shown. */
let oldest: number | undefined
let isErasing = false

const title = (group: Group) => group.name ?? group.id.slice(0, 8)
const note = (group: Group, line: string) => print(`[${title(group)}] ${line}`)
const list = (names: readonly string[]) => names.join(", ") || "nobody"

/** Messages are JSON: `{ text }`, or `{ read }` for a receipt. Members can send anything. */
function show(group: Group, { person, device, isOwn, acceptedAt, isProvisional, text: json }: ChatMessage): void {
  let said: { text?: unknown; read?: unknown } | null = null
  try {
    said = JSON.parse(json)
  } catch {}
  const who = `${isOwn ? "you" : person} (${device ?? "unnamed"})`
  const when = acceptedAt === undefined ? (isProvisional ? "provisional" : "now") : new Date(acceptedAt).toISOString()
  if (typeof said?.text === "string") note(group, `${when} ${who}: ${said.text}`)
  else note(group, said?.read === true ? `* ${who} has read everything` : `* ${who} sent something unknown`)
}

function showRoles(group: Group): void {
  const { roles } = group
  if (!roles) note(group, "* no roles")
  else note(group, `* admins: ${list(roles.admins)}; banned: ${list(roles.banned)}; members may: ${roles.memberRights.join(", ") || "talk"}`)
}

function enter(group: Group): void {
  ;[current, oldest] = [group, undefined]
  note(group, `* you write here, with ${list(group.people)}`)
}

const showInvitation = (group: Group) => print(`* ${group.inviter} invites you to ${title(group)}: /accept or /decline ${group.id}`)

client.on("message", ({ group, ...message }) => show(group, message))
client.on("invited", ({ group }) => showInvitation(group))
client.on("joined", ({ group }) => note(group, "* you are in"))
client.on("left", ({ group, reason }) => note(group, `* you are out: ${reason}`))
client.on("transient", ({ group, person, isOwn, text }) => !isOwn && text === "typing" && note(group, `* ${person} is typing`))
client.on("renamed", ({ group, by }) => note(group, `* ${personOf(by)} named the group`))
client.on("rolesChanged", ({ group }) => showRoles(group))
client.on("newDevice", ({ group, person, device }) => note(group, `* ${person} has a new device: ${device ?? "unnamed"}`))
client.on("keyChanged", ({ group, member }) => note(group, `! ${member} has a new key: compare /keys`))
client.on("overstepped", ({ group, by, reason }) => note(group, `! the server let ${by} overstep its role: ${reason}`))
client.on("commit", ({ group, added, removed }) => {
  if (added.length > 0) note(group, `* added: ${list(added)}`)
  if (removed.length > 0) note(group, `* removed: ${list(removed)}`)
})
client.on("problem", ({ error }) => {
  if (error.reason !== "DEVICE_REVOKED") print(`! ${explain(error)}`)
  else if (!isErasing) void wipe("this device was revoked")
})

async function wipe(why: string): Promise<never> {
  isErasing = true
  await client.close()
  await rm(state, { force: true })
  print(`* ${why}; its state is deleted`)
  process.exit(0)
}

// --- What the user asks for ---

function here(): Group {
  if (!current) throw new Error("/new or /open a group first")
  return current
}

function find(groups: Group[], name: string): Group {
  // Anybody can give a group the name of another.
  const [found, another] = groups.filter((group) => group.id === name || title(group) === name)
  if (!found || another) throw new Error(`${found ? "more than one" : "no"} group is called ${name}: see /groups`)
  return found
}

const say = (text: string) => here().queue(JSON.stringify({ text }))

const commands: Record<string, [usage: string, run: (...words: string[]) => unknown]> = {
  new: ["NAME", async (...name) => enter(await client.create({ kind: "demls", name: name.join(" "), rights: "adminsOnly" }))],
  open: ["GROUP", (...name) => enter(find(client.groups, name.join(" ")))],
  groups: ["", () => [...client.groups, ...client.invitations].map((group) => note(group, `${group.id} ${group.status}: ${list(group.people)}`))],
  name: ["NAME", (...name) => here().rename(name.join(" "))],
  invite: ["PERSON...", (...people) => here().invite(...people)],
  remove: ["PERSON...", (...people) => here().remove(...people)],
  leave: ["", () => here().leave()],
  accept: ["GROUP", (...name) => find(client.invitations, name.join(" ")).accept()],
  decline: ["GROUP", (...name) => find(client.invitations, name.join(" ")).decline()],
  roles: ["", () => showRoles(here())],
  role: ["PERSON admin|member|banned", (person, role) => here().setRole(person, role as Role)],
  rights: ["adminsOnly|everybody", (preset) => here().setRights(preset as Rights)],
  block: ["PERSON", (person) => client.block(person)],
  unblock: ["PERSON", (person) => client.unblock(person)],
  blocked: ["", async () => print(`* blocked: ${list(await client.blocked())}`)],
  devices: ["", async () => print(`* devices: ${list((await client.devices()).map(({ name }) => name ?? "unnamed").sort())}`)],
  revoke: ["DEVICE", (name) => client.revokeDevice(name)],
  typing: ["", () => here().sendTransient("typing")],
  read: ["", () => here().send(JSON.stringify({ read: true }), { quiet: true })],
  waiting: ["", async () => print(`* waiting: ${(await here().waiting()).map(({ id, state }) => `${id} ${state}`).join(", ") || "nothing"}`)],
  cancel: ["ID", async (id) => print((await here().cancel(Number(id))) ? "* taken back" : "* too late")],
  older: [
    "",
    async () => {
      const page = await here().page({ before: oldest, limit: PAGE })
      for (const message of page) show(here(), message)
      oldest = page[0]?.seq ?? oldest
    },
  ],
  keys: [
    "",
    async () => {
      for (const key of await client.keys(here())) print(`* ${key.member} ${key.isVerified ? "verified" : "unverified"}: ${key.safetyNumber}`)
    },
  ],
  verify: [
    "SAFETY_NUMBER, as the other device shows it",
    async (...digits) => {
      const key = (await client.keys(here())).find(({ safetyNumber }) => safetyNumber.replaceAll(" ", "") === digits.join(""))
      if (!key) throw new Error("no member has this safety number: it is mistyped, or somebody stands between you")
      await client.setVerified(key)
    },
  ],
  erase: [
    "YOUR_ID, to delete your account",
    async (id) => {
      if (id !== me) throw new Error(`this deletes your account on all devices: /erase ${me}`)
      isErasing = true
      await client.deleteAccount().finally(() => (isErasing = false))
      await wipe("your account is deleted")
    },
  ],
  help: ["", () => Object.entries(commands).map(([name, [usage]]) => print(`/${name} ${usage}`))],
}

async function obey(line: string): Promise<void> {
  if (!line.startsWith("/")) return void (await say(line))
  const [name = "", ...words] = line.slice(1).split(/\s+/)
  const [usage, run] = (Object.hasOwn(commands, name) && commands[name]) || []
  if (!run) throw new Error(`there is no /${name}: see /help`)
  if (words.length < run.length || (usage && words.length === 0)) throw new Error(`usage: /${name} ${usage}`)
  await run(...words)
  print(`ok /${name}`)
}

print(`* you are ${client.person} on ${client.device}`)
client.invitations.forEach(showInvitation)
const input = createInterface({ input: process.stdin, output: process.stdout, prompt: "" })
let typedAt = 0
process.stdin.on("keypress", () => {
  if (!/^[^/]/.test(input.line) || Date.now() - typedAt < TYPING_EVERY_MS) return
  typedAt = Date.now()
  current?.sendTransient("typing").catch(() => {})
})
for await (const line of input) if (line.trim()) await obey(line.trim()).catch((error) => print(`! ${explain(error)}`))
await client.close()
process.exit(0)
