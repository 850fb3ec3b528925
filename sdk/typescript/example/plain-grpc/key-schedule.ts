// The DeMLS key schedule, as a wrapper around the KDF of an MLS library: docs/internals/demls.md#the-key-schedule
import { randomBytes } from "node:crypto"
import type { CiphersuiteImpl } from "ts-mls"
import { decodeVarLenData } from "ts-mls/codec/variableLength.js"
import { deriveSecret, expandWithLabel } from "ts-mls/crypto/kdf.js"
import { hex } from "./hashes.js"
import { suite } from "./mls.js"

const { kdf } = suite

/** A puncturable pseudorandom function: the known nodes of a binary tree, by their path from the root, such as "01". */
export type Pprf = ReadonlyMap<string, Uint8Array>

/** Returns the function's value for `input`, and a function that can compute every value but this one. */
export async function puncture(pprf: Pprf, input: Uint8Array): Promise<{ value: Uint8Array; rest: Pprf }> {
  const bits = Array.from(input, (byte) => byte.toString(2).padStart(8, "0")).join("")
  const known = [...pprf].find(([path]) => bits.startsWith(path))
  if (!known) throw new Error("this commit has been processed already")
  let [path, node] = known
  const rest = new Map(pprf)
  rest.delete(path)
  const child = (bit: string) => expandWithLabel(node, "tree", Buffer.from(bit === "0" ? "left" : "right"), kdf.size, kdf)
  for (const bit of bits.slice(path.length)) {
    const other = bit === "0" ? "1" : "0"
    rest.set(path + other, await child(other))
    node = await child(bit)
    path += bit
  }
  return { value: await deriveSecret(node, "pprf", kdf), rest }
}

export interface EpochKeys {
  /** It takes the place of the init secret. */
  readonly pprf: Pprf
  readonly dmlsEpoch: Uint8Array
}

/** The library gets this in place of every init secret. */
const INIT_PLACEHOLDER = randomBytes(kdf.size)

/** Splits a KDFLabel (RFC 9420 section 8). */
function parseLabel(info: Uint8Array): { label: string; context: Uint8Array } {
  const [label, length] = decodeVarLenData(info, 2) ?? [new Uint8Array(), 0]
  return { label: Buffer.from(label).toString(), context: decodeVarLenData(info, 2 + length)?.[0] ?? new Uint8Array() }
}

/**
 * Runs one operation that begins an epoch: a join, or a commit in the state whose function is `parent`. Returns the keys of the new epoch,
 * and the punctured `parent`. Nothing is changed, so an invalid commit cannot make a valid one unreadable.
 */
export async function withDemls<T>(
  parent: Pprf,
  operation: (cipherSuite: CiphersuiteImpl) => Promise<T>,
): Promise<{ result: T; keys: EpochKeys; parent: Pprf }> {
  const pathSecrets = new Map<string, Uint8Array>()
  let commitSecret: Uint8Array | undefined
  let keys: EpochKeys | undefined

  async function extract(salt: Uint8Array, secret: Uint8Array): Promise<Uint8Array> {
    // The real extraction has to wait for the new GroupContext.
    if (INIT_PLACEHOLDER.equals(salt)) commitSecret = secret.slice()
    return kdf.extract(salt, secret)
  }
  async function expand(secret: Uint8Array, info: Uint8Array, length: number): Promise<Uint8Array> {
    const { label, context } = parseLabel(info)
    if (label === "MLS 1.0 init") {
      keys = { pprf: new Map([["", await deriveSecret(secret, "parent_init", kdf)]]), dmlsEpoch: await deriveSecret(secret, "epoch", kdf) }
      return new Uint8Array(INIT_PLACEHOLDER)
    }
    if (label === "MLS 1.0 joiner" && commitSecret) {
      const pathSecret = pathSecrets.get(hex(commitSecret))
      if (!pathSecret) throw new Error("a DeMLS commit needs an UpdatePath")
      const input = await expandWithLabel(await deriveSecret(pathSecret, "conf", kdf), "child_init", context, kdf.size, kdf)
      const { value, rest } = await puncture(parent, input)
      parent = rest
      return kdf.expand(await kdf.extract(value, commitSecret), info, length)
    }
    const output = await kdf.expand(secret, info, length)
    if (label === "MLS 1.0 path") pathSecrets.set(hex(output), secret.slice())
    return output
  }

  const result = await operation({ ...suite, kdf: { size: kdf.size, extract, expand } })
  if (!keys) throw new Error("the operation began no epoch, as when a commit removes this member")
  return { result, keys, parent }
}
