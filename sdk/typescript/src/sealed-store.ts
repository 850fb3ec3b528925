// Any store, encrypted with a key from the app.
//
// "seal" has a random salt of 32 bytes, and an empty record by which a wrong key is told from damage. "sealed/" and a name has that name's record:
// a random nonce of 12 bytes, and the value under AES-256-GCM with the name as associated data. The key comes from the app's by HKDF-SHA-256
// with the salt, so no record fits into another state. "identity" has only a format, which versions that know nothing of this refuse.
//
// While a large plain state is converted, "sealing" takes the place of "seal", and each record is either plain or sealed. Versions that do not
// know this refuse the state as damaged.
import { create, fromBinary, toBinary } from "@bufbuild/protobuf"
import { IdentitySchema } from "../gen/concordat/client/v1/state_pb.js"
import { concat, randomBytes, toBytes, utf8 } from "./bytes.js"
import { largeParts, SMALL_PARTS } from "./core/layout.js"
import type { TaskProgress } from "./core/types.js"
import { ConcordatError, STATE_UNWRITABLE } from "./error.js"
import { isOfCore } from "./formats.js"
import { Lock } from "./lock.js"
import type { Store } from "./store.js"

const FORMAT = 3
const SEAL = "seal"
const SEALING = "sealing"
const PREFIX = "sealed/"
const KEY_BYTES = 32
const SALT_BYTES = 32
const NONCE_BYTES = 12
const BATCH_RECORDS = 1024

type Records = [name: string, value: Uint8Array][]

/** The state in `store` as it is, for reading: encrypted or not. Fails unless the key fits. */
export async function unseal(store: Store, appKey: Uint8Array | undefined): Promise<Store> {
  if (appKey !== undefined && !(ArrayBuffer.isView(appKey) && appKey.length === KEY_BYTES && appKey.byteLength === KEY_BYTES)) {
    throw new ConcordatError("MALFORMED", `\`stateKey\` is a Uint8Array of ${KEY_BYTES} bytes`)
  }
  // In this order, because another tab may finish a conversion in between.
  const sealing = await store.get(SEALING)
  const seal = sealing ?? (await store.get(SEAL))
  if (!seal) {
    // It would be taken for a plain state, or for none.
    if (!(await store.get(`${PREFIX}identity`))) return store
    if ((await store.get(SEALING)) ?? (await store.get(SEAL))) return unseal(store, appKey)
    throw damaged(SEAL)
  }
  if (!appKey) throw new ConcordatError("STATE_KEY_MISSING", "this state is encrypted: pass its `stateKey`")
  const key = await derive(appKey, seal.subarray(0, SALT_BYTES))
  await decrypt(key, sealing ? SEALING : SEAL, seal.subarray(SALT_BYTES)).catch(() => {
    throw new ConcordatError("STATE_KEY_WRONG", "this state is encrypted with another `stateKey`; nothing was changed")
  })
  return new SealedStore(store, key)
}

export function checkKeyIsGiven(appKey: Uint8Array | undefined, refusesPlain = false): void {
  if (refusesPlain && !appKey) throw new ConcordatError("MALFORMED", "`requireEncryptedState` needs a `stateKey`")
}

/** The state in `store`, for its owner. With a key, a plain state is converted, in steps that continue after a crash. */
export async function seal(
  store: Store,
  appKey: Uint8Array | undefined,
  refusesPlain = false,
  onProgress?: (progress: TaskProgress) => void,
): Promise<Store> {
  checkKeyIsGiven(appKey, refusesPlain)
  const [found, sealing] = [await unseal(store, appKey), await store.get(SEALING)]
  if (!appKey || (found !== store && !sealing)) return found
  const identity = await found.get("identity")
  const batches = await plainBatches(store, identity, sealing !== undefined)
  if (refusesPlain && (identity || sealing || batches.length > 0)) {
    throw new ConcordatError("STATE_UNKNOWN", "this state is not encrypted: if you trust it, open it once without `requireEncryptedState`")
  }
  const salt = sealing?.subarray(0, SALT_BYTES) ?? randomBytes(SALT_BYTES)
  const key = await derive(appKey, salt)
  const move = async (records: Records, mark?: typeof SEAL | typeof SEALING) => {
    if (mark && identity) records.push(["identity", identity])
    const changes = await encryptAll(key, records)
    // Deleting also makes a store drop the old values that it may still have.
    for (const [name] of records) changes.set(name, undefined)
    if (mark) {
      changes.set("identity", toBinary(IdentitySchema, create(IdentitySchema, { format: FORMAT })))
      changes.set(SEALING, undefined).set(mark, concat([salt, await encrypt(key, mark, new Uint8Array())]))
    }
    await store.write(changes).catch((cause) => {
      throw new ConcordatError(STATE_UNWRITABLE, "the state cannot be written encrypted: check the disk and its free space", {}, true, 0, { cause })
    })
  }
  const [total, last] = [batches.length, batches.pop()]
  if (total > 1 && !sealing) await move([], SEALING)
  for (const [done, read] of batches.entries()) {
    const records = await read()
    if (records.length === 0) continue
    await move(records)
    onProgress?.({ task: "migration", done: done + 1, total })
  }
  await move((await last?.()) ?? [], SEAL)
  if (total > 1 || sealing) onProgress?.({ task: "migration", done: total, total })
  return new SealedStore(store, key)
}

/** The plain records other than "identity". A `Store` lists no names without their values, so only a known layout is read in parts. */
async function plainBatches(store: Store, identity: Uint8Array | undefined, hasBegun: boolean): Promise<(() => Promise<Records>)[]> {
  if (identity && isOfCore(formatOf(identity))) {
    const parts = await largeParts(store)
    const rest = async () => (await Promise.all(SMALL_PARTS.map((prefix) => store.list(prefix)))).flat()
    if (hasBegun || parts.length > 2) return [...parts.map((prefix) => () => store.list(prefix)), rest]
  }
  const all = (await store.list("")).filter(([name]) => name !== "identity" && name !== SEALING && !name.startsWith(PREFIX))
  return Array.from({ length: Math.ceil(all.length / BATCH_RECORDS) }, (_, at) => async () => all.slice(at * BATCH_RECORDS, (at + 1) * BATCH_RECORDS))
}

/** An identity that cannot be decoded is reported later, when the state is opened. */
function formatOf(identity: Uint8Array): number {
  try {
    return fromBinary(IdentitySchema, identity).format
  } catch {
    return 0
  }
}

class SealedStore implements Store {
  readonly #store: Store
  readonly #key: CryptoKey
  /** A short write must not overtake a long one while that is encrypted. */
  readonly #turn = new Lock()

  constructor(store: Store, key: CryptoKey) {
    this.#store = store
    this.#key = key
  }

  async get(name: string): Promise<Uint8Array | undefined> {
    const record = await this.#store.get(PREFIX + name)
    return record && decrypt(this.#key, name, record)
  }

  async list(prefix: string): Promise<[string, Uint8Array][]> {
    const records = await this.#store.list(PREFIX + prefix)
    return inBatches(records, async ([stored, record]) => {
      const name = stored.slice(PREFIX.length)
      return [name, await decrypt(this.#key, name, record)]
    })
  }

  write(changes: ReadonlyMap<string, Uint8Array | undefined>): Promise<void> {
    return this.#turn.run(async () => this.#store.write(await encryptAll(this.#key, [...changes])))
  }

  close(): Promise<void> {
    return this.#turn.run(() => this.#store.close())
  }
}

const damaged = (name: string) =>
  new ConcordatError(
    "STATE_DAMAGED",
    `the record "${name}" of this state was changed or lost: restore the state from a copy, or begin with a new one`,
  )

async function derive(appKey: Uint8Array, salt: Uint8Array): Promise<CryptoKey> {
  const secret = await crypto.subtle.importKey("raw", toBytes(appKey), "HKDF", false, ["deriveKey"])
  const how = { name: "HKDF", hash: "SHA-256", salt: toBytes(salt), info: utf8("concordat state 1") }
  return crypto.subtle.deriveKey(how, secret, { name: "AES-GCM", length: 256 }, false, ["encrypt", "decrypt"])
}

async function encrypt(key: CryptoKey, name: string, value: Uint8Array): Promise<Uint8Array> {
  const iv = randomBytes(NONCE_BYTES)
  return concat([iv, new Uint8Array(await crypto.subtle.encrypt({ name: "AES-GCM", iv, additionalData: utf8(name) }, key, toBytes(value)))])
}

async function decrypt(key: CryptoKey, name: string, record: Uint8Array): Promise<Uint8Array> {
  const [iv, data] = [toBytes(record.subarray(0, NONCE_BYTES)), toBytes(record.subarray(NONCE_BYTES))]
  try {
    return new Uint8Array(await crypto.subtle.decrypt({ name: "AES-GCM", iv, additionalData: utf8(name) }, key, data))
  } catch {
    throw damaged(name)
  }
}

async function encryptAll(key: CryptoKey, values: (readonly [string, Uint8Array | undefined])[]): Promise<Map<string, Uint8Array | undefined>> {
  return new Map(await inBatches(values, async ([name, value]) => [PREFIX + name, value && (await encrypt(key, name, value))] as const))
}

/** A large state has too many records for all of them to be under way at once. */
async function inBatches<T, U>(all: T[], work: (one: T) => Promise<U>): Promise<U[]> {
  const done: U[] = []
  while (done.length < all.length) done.push(...(await Promise.all(all.slice(done.length, done.length + 256).map(work))))
  return done
}
