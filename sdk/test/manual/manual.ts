// The scenarios of docs/apps/ in TypeScript, for Node.js and browsers. test_manual.py describes them.
import { type Client, ConcordatError, type ConnectOptions, connect, type Group, type TimelineItem, type TimelinePage } from "@concordat/client"

export interface Environment {
  readonly gateway: string
  /** An address at which no gateway answers. */
  readonly unreachable: string
  /** The address of an attachment store. */
  readonly store: string
  /** Letters and digits that no other run against this gateway has. */
  readonly run: string
  /** The names of the scenarios to run. Default: all. */
  readonly only?: readonly string[]
  token(person: string): string | Promise<string>
  /** The name of a file or database. */
  state(name: string): string
  /** Receives the lines of the transcript. */
  print(line: string): void
}

const DEADLINE_MS = 30_000

/** Polls until `look` returns something truthy. */
async function until<T>(look: () => T | Promise<T>): Promise<NonNullable<T>> {
  for (const deadline = Date.now() + DEADLINE_MS; Date.now() < deadline; await new Promise((resolve) => setTimeout(resolve, 20))) {
    const found = await look()
    if (found) return found
  }
  throw new Error(`timed out: ${look}`)
}

const reasonOf = (call: Promise<unknown>) =>
  call.then(
    () => "no error",
    (error) => (error instanceof ConcordatError ? error.reason : Promise.reject(error)),
  )

const joined = (client: Client, { id }: Group) => until(() => client.groups.find((group) => group.id === id && group.status === "member"))
const arrived = (group: Group, id: string) => until(() => group.item(id))
const textsOf = ({ items }: TimelinePage) => items.map(({ text }) => text).join(" | ")
const texts = async (group: Group) => textsOf(await group.timeline())

function describe(item: TimelineItem): string {
  const marks = [
    item.quote && `quotes ${item.quote.text}`,
    item.thread && "in a thread",
    item.threadReplies && `${item.threadReplies} in its thread`,
    ...item.reactions.map(({ emoji, people }) => `${emoji} ${people.join(" ")}`),
    item.isEdited && "edited",
    item.isDeleted && "deleted",
    item.isQuiet && "quiet",
    item.expiresAt && "expires",
  ]
  return `${item.person}: ${item.text} [${marks.filter(Boolean).join(", ")}]`
}

/** The people and clients of one scenario. */
function setUp(environment: Environment, suffix: string) {
  const [ann, bob, eve] = [`ann${suffix}`, `bob${suffix}`, `eve${suffix}`]
  const [clients, lines, tokens] = [[] as Client[], [] as string[], new Map<string, string | Promise<string>>()]
  const tokenOf = (person: string) => tokens.get(person) ?? tokens.set(person, environment.token(person)).get(person) ?? ""
  const keep = (client: Client) => {
    clients.push(client)
    return client
  }
  const meet = async (id: string, options: Partial<ConnectOptions> = {}) => {
    const state = environment.state(`${id}-${options.device ?? "unnamed"}`)
    return keep(await connect({ id, state, gateway: environment.gateway, token: () => tokenOf(id), ...options }))
  }
  const show = (text: string) => {
    lines.push(text)
    environment.print(text.replaceAll(suffix, ""))
  }
  const shown = (end: string) => until(() => lines.some((line) => line.endsWith(end)))
  /** Ann and Bob, with their handles of one group. */
  const pair = async (options: Partial<ConnectOptions> = {}) => {
    const [client, other] = [await meet(ann, options), await meet(bob)]
    const group = await client.create({ name: "Harbour", members: [bob] })
    const theirs = await joined(other, group)
    await until(() => theirs.name)
    return { client, other, group, theirs }
  }
  const close = () => Promise.all(clients.map((client) => client.close()))
  return { environment, ann, bob, eve, tokenOf, keep, meet, show, shown, pair, close }
}

const scenarios: Record<string, (world: ReturnType<typeof setUp>) => Promise<void>> = {
  async "sign-in"({ environment, ann, eve, tokenOf, keep, meet, show }) {
    const [gateway, state, stateKey] = [environment.gateway, environment.state(`${ann}-laptop`), crypto.getRandomValues(new Uint8Array(32))]
    const freshToken = () => tokenOf(ann)
    // region: connect
    const client = await connect({ id: ann, device: "laptop", state, stateKey, gateway, token: () => freshToken() })
    show(`signed in as ${client.id}`)
    // endregion
    await keep(client).create({ name: "Notes" })
    await client.close()
    show(`without the key: ${await reasonOf(meet(ann, { device: "laptop" }))}`)
    show(`with the key: ${(await meet(ann, { device: "laptop", stateKey })).groups[0]?.name}`)
    show(`with a wrong token: ${await reasonOf(meet(eve, { token: "wrong" }))}`)
  },

  async groups({ ann, bob, eve, meet, show }) {
    const [client, other, third] = [await meet(ann), await meet(bob), await meet(eve)]
    // region: create
    const group = await client.create({ name: "Harbour", members: [bob] })
    // endregion
    const theirs = await joined(other, group)
    // region: change-group
    await group.invite(eve)
    await group.remove(bob)
    await group.rename("Lighthouse")
    show(`${group.name}: ${group.people.join(", ")}`)
    // endregion
    const hers = await joined(third, group)
    await until(() => theirs.status === "removed" && hers.name === "Lighthouse")
    // region: leave
    await group.leave()
    // endregion
    await until(() => group.status === "left")
    // region: leave
    // After the `left` event:
    await group.forget()
    // endregion
    show(`groups after forgetting: ${client.groups.length}`)
    // region: kinds
    const crew = await client.create({ kind: "demls", members: [bob] })
    const mesh = await client.create({ kind: "dimls", members: [bob] })
    // endregion
    await until(async () => (await other.joinDimls()).length)
    for (const one of [crew, mesh]) {
      const [there, id] = [await joined(other, one), await one.post("hello")]
      show(`${there.kind}: ${(await arrived(there, id)).text}`)
    }
  },

  async invitations({ ann, bob, eve, meet, show }) {
    const [client, other, third] = [await meet(ann, { invitations: "ask" }), await meet(bob), await meet(eve)]
    const [wanted, unwanted] = [await other.create({ members: [ann] }), await third.create({ members: [ann] })]
    await until(() => client.invitations.length === 2)
    const contacts = new Set([bob])
    // region: answer
    for (const group of client.invitations) {
      if (group.inviter && contacts.has(group.inviter)) await group.accept()
      else await group.decline()
    }
    // endregion
    await until(() => client.invitations.length === 0 && unwanted.people.length === 1)
    show(`accepted the invitation of ${(await joined(client, wanted)).inviter}`)
    // region: block
    await client.block(eve)
    show(`blocked: ${(await client.blocked()).join(", ")}`)
    // endregion
    show(`an invitation by a blocked person: ${await reasonOf(unwanted.invite(ann))}`)
    // region: block
    await client.unblock(eve)
    // endregion
    show(`after unblocking: ${await reasonOf(unwanted.invite(ann))}`)
  },

  async roles({ ann, bob, eve, meet, show }) {
    const [client, other] = [await meet(ann), await meet(bob), await meet(eve)]
    // region: roles
    const group = await client.create({ members: [bob, eve], rights: "adminsOnly" })
    // endregion
    const theirs = await joined(other, group)
    show(`a member removes somebody: ${await reasonOf(theirs.remove(eve))}`)
    // region: roles
    await group.setRole(bob, "admin")
    await group.setRole(eve, "banned")
    await group.setRights("everybody")
    if (group.roles) show(`admins: ${group.roles.admins.join(", ")}; banned: ${group.roles.banned.join(", ")}`)
    // endregion
    await theirs.sync()
    show(`members: ${theirs.people.join(", ")}`)
    show(`inviting a banned person: ${await reasonOf(theirs.invite(eve))}`)
  },

  async messages({ pair, show, shown }) {
    const { client, group, theirs } = await pair()
    // region: post
    const lunch = await group.post("Lunch at noon?")
    const reply = await group.post("Or later", { replyTo: lunch })
    await group.post("Where?", { thread: lunch })
    await group.flush() // Optional: waits until all three are sent.
    // endregion
    // region: change-message
    await group.react(lunch, "👍")
    await group.react(lunch, "🍕")
    await group.unreact(lunch, "🍕")
    await group.edit(lunch, "Lunch at one?")
    await group.deleteMessage(reply)
    // endregion
    // region: expire
    await group.post("The door code is 4711", { expiresInMs: 3_600_000 })
    // endregion
    // region: plain
    await group.send(new TextEncoder().encode("any bytes"))
    await group.send("no push notification", { quiet: true })
    // endregion
    const brief = await group.post("Soon gone", { expiresInMs: 1000 })
    await arrived(theirs, await group.post("Agreed", { replyTo: lunch }))
    await until(async () => !(await theirs.item(brief)))
    for (const item of (await theirs.timeline()).items) show(describe(item))
    show(`editing another's message: ${await reasonOf(theirs.edit(lunch, "No lunch"))}`)
    {
      const group = theirs
      // region: transient
      client.on("transient", ({ person, text }) => show(`${person} is ${text}`))
      await group.sendTransient("typing")
      // endregion
    }
    await shown("typing")
  },

  async timeline({ bob, pair, show }) {
    const { group, theirs } = await pair()
    const first = await theirs.post("one")
    const id = await theirs.post("two")
    await arrived(group, await theirs.post("three", { thread: first }))
    // region: timeline
    const page = await group.timeline({ limit: 2 })
    for (const item of page.items) show(`${item.person}: ${item.text}`)
    if (page.hasOlder) {
      const older = await group.timeline({ before: page.items[0]?.id })
      show(`${older.items.length} older`)
    }
    // endregion
    // region: thread
    const replies = await group.timeline({ thread: first })
    // endregion
    show(`thread: ${textsOf(replies)}`)
    const own = await group.post("four")
    await until(async () => (await group.item(own))?.delivery === "sent")
    await arrived(theirs, own)
    show(`ann: ${await texts(group)}; bob: ${await texts(theirs)}`)
    await group.markRead(first)
    // region: jump
    const middle = await group.timeline({ around: id, limit: 3 })
    const newer = await group.timeline({ after: id })
    const unread = await group.timeline({ firstUnread: true })
    // endregion
    show(`around: ${textsOf(middle)}; has newer: ${middle.hasNewer}; after: ${textsOf(newer)}`)
    show(`first unread: ${unread.items.find(({ isUnread }) => isUnread)?.text}`)
    await group.rename("Lighthouse")
    await group.send("a receipt", { quiet: true })
    await group.remove(bob)
    // region: timeline-changes
    for (const { person, text, change } of (await group.timeline({ limit: 3, quiet: false, changes: true })).items) {
      show(change ? `${person} ${change.kind} ${change.subject}` : `${person}: ${text}`)
    }
    // endregion
  },

  async search({ pair, show }) {
    const { client, group, theirs } = await pair()
    await (await client.create({ name: "Notes" })).send("Buy coffee")
    await theirs.post("Lunch at the café?")
    const last = await theirs.post("The CAFETERIA is closed for lunch")
    await arrived(group, last)
    // region: search
    const found = await client.search("cafe lunch", { limit: 1 })
    for (const { groupId, item } of found.hits) show(`${client.group(groupId)?.name}: ${item.text}`)
    if (found.next) {
      const more = await client.search("cafe lunch", { cursor: found.next })
      show(`${more.hits.length} more`)
    }
    const here = await group.search("coffee")
    // endregion
    show(`coffee here: ${here.hits.length}; anywhere: ${(await client.search("coffee")).hits.length}`)
    await theirs.deleteMessage(last)
    await until(async () => (await group.item(last))?.isDeleted)
    show(`after a deletion: ${(await client.search("cafeteria")).hits.length}`)
  },

  async conversations({ ann, pair, meet, show }) {
    const { client, group, theirs } = await pair({ device: "laptop" })
    const phone = await meet(ann, { device: "phone" })
    const onPhone = await joined(phone, group)
    await theirs.sync()
    await theirs.post("Good morning")
    const last = await theirs.post("Anybody there?")
    await Promise.all([arrived(group, last), arrived(onPhone, last)])
    // region: conversations
    for (const { name, peer, unread, lastMessage } of await client.conversations()) {
      show(`${name ?? peer} (${unread}): ${lastMessage?.text ?? ""}`)
    }
    // endregion
    // region: mark-read
    await group.markRead()
    // endregion
    show(`unread: ${(await client.conversations())[0]?.unread}`)
    await until(async () => (await phone.conversations())[0]?.unread === 0)
    show("the phone has followed")
  },

  async "direct-conversations"({ ann, bob, meet, show }) {
    const [client, other] = [await meet(ann), await meet(bob)]
    // region: direct
    const chat = await client.direct(bob)
    await chat.post("Do you have a minute?")
    // endregion
    await chat.flush()
    await joined(other, chat)
    await arrived(chat, await (await other.direct(ann)).post("Yes"))
    for (const one of [client, other]) show(`${one.person} talks to ${(await one.conversations()).map(({ peer }) => peer).join(", ")}`)
    show(await texts(await client.direct(bob)))
  },

  async attachments({ environment, pair, show }) {
    const { client, group, theirs } = await pair()
    const [storeUrl, token, file] = [environment.store, "a token of the store", new Uint8Array(200_000).fill(7)]
    let percent = 0
    const setProgress = (value: number) => {
      percent = value
    }
    // region: upload
    const store = client.attachmentStore(storeUrl, { token })
    const onProgress = (done: number, total: number) => setProgress((100 * done) / total)
    const attachment = await store.upload(file, { filename: "map.png", contentType: "image/png", onProgress })
    const id = await group.post("The way to the harbour", { attachments: [attachment] })
    // endregion
    show(`uploaded: ${percent}%`)
    const item = await arrived(theirs, id)
    for (const attachment of item.attachments) {
      const bytes = await store.download(attachment)
      show(`${attachment.filename}, ${attachment.contentType}, ${bytes.length} bytes`)
    }
    show(`with another key: ${await reasonOf(store.download({ ...attachment, key: new Uint8Array(16) }))}`)

    const preview = new Uint8Array(900)
    // region: post-files
    const picture = { width: 1600, height: 900, preview, previewType: "image/jpeg" }
    const posted = await group.post("The harbour", { files: [{ data: file, filename: "harbour.jpg", contentType: "image/jpeg", picture }] })
    // endregion
    const received = await arrived(theirs, posted)
    // region: download
    for (const [index, attachment] of received.attachments.entries()) {
      show(`${received.pictures[index]?.width} pixels wide`)
      const bytes = await client.attachmentStore().download(attachment)
      show(`${attachment.filename}, ${bytes.length} bytes`)
    }
    // endregion
  },

  async devices({ ann, pair, meet, show }) {
    const { client, other, group, theirs } = await pair({ device: "laptop" })
    const phone = await meet(ann, { device: "phone" })
    await joined(phone, group)
    await until(() => group.members.length === 3 && theirs.members.length === 3)
    // region: devices
    for (const device of await client.devices()) show(`${device.name}${device.isThis ? " (this device)" : ""}`)
    await client.revokeDevice("phone")
    // endregion
    await until(() => phone.connection === "signedOut" && theirs.members.length === 2)
    show(`the phone: ${await reasonOf(phone.devices())}`)
    // region: sign-out
    await client.signOut()
    await client.close()
    // endregion
    await until(() => theirs.members.length === 1)
    await other.deleteAccount()
    show(`groups of a deleted account: ${other.groups.length}`)
  },

  async history({ ann, pair, meet, show }) {
    const { client: laptop, group, theirs } = await pair({ device: "laptop" })
    await arrived(group, await theirs.post("Before the phone"))
    const phone = await meet(ann, { device: "phone" })
    const onPhone = await joined(phone, group)
    show(`messages on the phone: ${(await onPhone.timeline()).items.length}`)
    // region: history
    // On the old device:
    const key = crypto.getRandomValues(new Uint8Array(32))
    const archive = await laptop.exportHistory(key)
    // On the new device:
    const added = await phone.importHistory(archive, key)
    // endregion
    show(`imported ${added}: ${await texts(onPhone)}`)
    show(`imported again: ${await phone.importHistory(archive, key)}`)
    show(`with another key: ${await reasonOf(phone.importHistory(archive, new Uint8Array(32)))}`)
  },

  async events({ ann, bob, pair, show, shown }) {
    const { client, theirs } = await pair()
    // region: events
    client.on("message", ({ person, text }) => show(`${person}: ${text}`))
    client.on("left", ({ by }) => show(`removed by ${by}`))
    client.on("notice", ({ message }) => show(message))
    client.on("problem", ({ error }) => show(error.message))
    // endregion
    await theirs.post("Goodbye")
    await theirs.flush()
    await theirs.remove(ann)
    await shown(`removed by ${bob}`)
  },

  async connection({ environment, ann, eve, pair, meet, show }) {
    const { client: before, group: online, theirs } = await pair()
    await before.close()
    const client = await meet(ann, { gateway: environment.unreachable })
    await until(() => client.connection === "offline")
    const group = await joined(client, online)
    // region: outbox
    if (client.connection === "offline") show("You are offline")
    const id = await group.post("Sent when the network is back")
    if ((await group.item(id))?.delivery === "sending") show(`${(await group.waiting()).length} in the outbox`)
    // endregion
    const blocking = reasonOf(client.block(eve))
    await until(async () => (await client.waitingChanges()).length)
    // region: changes
    for (const change of await client.waitingChanges()) {
      if (await client.cancelChange(change)) show(`cancelled: ${change.kind} ${change.subject}`)
    }
    // endregion
    await client.close()
    await blocking
    const after = await meet(ann)
    await until(() => after.connection === "online")
    show(`${(await arrived(theirs, id)).text}; blocked: ${(await after.blocked()).length}`)
  },

  async "verify-keys"({ bob, pair, show }) {
    const { client, other, group, theirs } = await pair()
    const scanned = (await other.keys(theirs))[0]?.safetyNumber
    if (!(await client.isVerified(group, bob))) show(`${bob} is not verified`)
    // region: verify
    for (const key of await client.keys(group)) {
      if (key.member === bob && key.safetyNumber === scanned) await client.setVerified(key)
    }
    if (await client.isVerified(group, bob)) show(`${bob} is verified`)
    // endregion
  },

  async errors({ environment, ann, pair, meet, show }) {
    const { client, group, theirs } = await pair()
    // region: errors
    try {
      await group.invite("nobody")
    } catch (error) {
      if (!(error instanceof ConcordatError)) throw error
      if (error.reason === "KEY_PACKAGES_EXHAUSTED") show("This person cannot be invited")
      else if (error.isTemporary) show("The invitation is queued")
      else show(error.message)
    }
    // endregion
    show(`an empty post: ${await reasonOf(group.post(""))}`)
    show(`an unknown message: ${await reasonOf(group.react("00".repeat(32), "👍"))}`)
    show(`forgetting too early: ${await reasonOf(group.forget())}`)
    await client.close()
    const offline = await meet(ann, { gateway: environment.unreachable })
    const outbox = await joined(offline, group)
    const [wanted, unwanted] = [await outbox.post("Still true"), await outbox.post("Too late")]
    await offline.close()
    await theirs.remove(ann)
    const back = await meet(ann)
    await until(async () => (await back.group(group.id)?.item(unwanted))?.failure)
    await theirs.invite(ann)
    {
      const group = await joined(back, theirs)
      // region: failures
      for (const { id, text, failure } of (await group.timeline()).items) {
        if (failure) show(`${text}: ${failure.reason}`)
        if (failure && id === wanted) await group.retry(id)
        else if (failure) await group.discard(id)
      }
      // endregion
      await arrived(theirs, wanted)
      show(`ann: ${await texts(group)}; bob: ${await texts(theirs)}`)
    }
  },

  async "push-notifications"({ pair, show }) {
    const { client, theirs } = await pair()
    await theirs.post("Wake up")
    await theirs.flush()
    // The public key is the base point of P-256.
    const p256dh = "BGsX0fLhLEJH-Lzm5WOkQPJ3A32BLeszoPShOUXYmMKWT-NC4v4af5uO5-tKfA-eFivOM1drMV7Oy7ZAaDe_UfU"
    const [endpoint, auth] = ["https://push.invalid/ann", "A".repeat(22)]
    // region: push
    await client.registerWakeup({ endpoint, keys: { p256dh, auth } })
    // When a push message arrives:
    await client.sync()
    for (const { item } of await client.takeNotifications()) show(`${item.person}: ${item.text}`)
    // endregion
    show(`taken again: ${(await client.takeNotifications()).length}`)
    await client.forgetWakeup()
    show(`another push service: ${await reasonOf(client.registerWakeup({ endpoint: "https://other.invalid/", keys: { p256dh, auth } }))}`)
  },

  async bots({ pair, show }) {
    const { client, theirs } = await pair()
    // region: bot
    client.on("message", async ({ group, text, isOwn, messageId }) => {
      if (!isOwn && text === "ping") await group.post("pong", { replyTo: messageId })
    })
    // endregion
    const ping = await theirs.post("ping")
    show(describe(await until(async () => (await theirs.timeline()).items.find(({ replyTo }) => replyTo === ping))))
  },
}

/** Runs the scenarios, and prints what `expected.txt` has. */
export async function run(environment: Environment): Promise<void> {
  for (const [index, [name, scenario]] of Object.entries(scenarios).entries()) {
    if (environment.only?.length && !environment.only.includes(name)) continue
    environment.print(`# ${name}`)
    const world = setUp(environment, `-${environment.run}${index}`)
    await scenario(world).finally(world.close)
  }
}
