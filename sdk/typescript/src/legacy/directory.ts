// KeyPackages (RFC 9420 section 10): what lets others add this client while it is away, and this client add others.
import { create, fromBinary, toBinary } from "@bufbuild/protobuf"
import { type OwnKeyPackage, OwnKeyPackageSchema } from "../../gen/concordat/client/v1/state_pb.js"
import { hex, isEqual, nameOf, randomBytes } from "../bytes.js"
import { ConcordatError, toConcordatError } from "../error.js"
import type { Client } from "./client.js"

/** KeyPackages of one client that are tried until one is not too old. */
const CLAIMS = 20
/** Private keys are kept for a while after their KeyPackage has ended: somebody may have used it on its last day. */
const GRACE_MS = 30 * 24 * 3600_000

interface Invitee {
  readonly clientId: Uint8Array
  readonly keyPackage: Uint8Array
}

export class Directory {
  readonly #client: Client
  readonly #wanted: number
  readonly #lifetimeMs: number
  readonly #unused = new Map<string, Invitee>()

  constructor(client: Client, wanted: number, lifetimeMs: number) {
    this.#client = client
    this.#wanted = wanted
    this.#lifetimeMs = lifetimeMs
  }

  /** Until when a new leaf or KeyPackage is good. */
  get newUntilMs(): number {
    return Date.now() + this.#lifetimeMs
  }

  /** What ends before this is renewed now. */
  get renewBeforeMs(): number {
    return Date.now() + this.#lifetimeMs / 3
  }

  /** Gets a KeyPackage of each of these clients. */
  async claim(clientIds: readonly Uint8Array[]): Promise<Invitee[]> {
    const clients = new Map(clientIds.map((clientId) => [hex(clientId), clientId]))
    const claims = [...clients].map(async ([name, clientId]) => {
      const claimed = this.#unused.get(name) ?? (await this.#claimOne(clientId))
      this.#unused.set(name, claimed)
      return claimed
    })
    // If somebody has none, those of the others are kept for the next attempt.
    await Promise.allSettled(claims)
    const all = await Promise.all(claims)
    for (const name of clients.keys()) this.#unused.delete(name)
    return all
  }

  async #claimOne(clientId: Uint8Array): Promise<Invitee> {
    const { gateway, engine } = this.#client
    const fail = (reason: string, why: string, cause?: unknown) =>
      new ConcordatError(reason, `${nameOf(clientId)} cannot be added: ${why}`, {}, false, 0, { cause })
    for (let attempt = 0; attempt < CLAIMS; attempt++) {
      const request = { clientId, claimId: randomBytes(16) }
      const { keyPackage } = await gateway
        .call((api, options) => api.claimKeyPackage(request, options))
        .catch((cause) => {
          const error = toConcordatError(cause)
          throw error.reason === "KEY_PACKAGES_EXHAUSTED" ? fail(error.reason, "it has no KeyPackage; its app has to be started once", error) : error
        })
      const bytes = keyPackage?.keyPackage ?? new Uint8Array()
      const info = await engine.readKeyPackage(bytes)
      if (!isEqual(info.clientId, clientId))
        throw fail("FOREIGN_KEY_PACKAGE", `its KeyPackage is of ${nameOf(info.clientId)}: do not trust this gateway`)
      const now = Date.now()
      if (info.fromMs <= now && now < info.untilMs) return { clientId, keyPackage: bytes }
      if (keyPackage?.lastResort) break
    }
    throw fail("KEY_PACKAGES_EXPIRED", "its KeyPackages are too old; its app has to be started once")
  }

  /** Makes sure that others can add this client. */
  async publish(): Promise<void> {
    const { store, gateway } = this.#client
    const stored = await store.list("keys/")
    const old = stored.filter(([, value]) => Number(fromBinary(OwnKeyPackageSchema, value).untilMs) + GRACE_MS < Date.now())
    if (old.length > 0) await this.#client.write(new Map(old.map(([key]) => [key, undefined])))

    const status = await gateway.call((api, options) => api.getKeyPackageStatus({}, options))
    // Those that end soon make place for new ones. So do those of a lost device, whose keys nobody has any more.
    const replace = this.#client.publishedUntilMs < this.renewBeforeMs
    const left = replace ? 0 : status.oneTimeLeft
    if (2 * left < this.#wanted) await this.#upload(this.#wanted - left, replace || !status.hasLastResort, replace)
    else if (!status.hasLastResort) await this.#upload(0, true, false)
  }

  async #upload(oneTime: number, lastResort: boolean, replace: boolean): Promise<void> {
    const { engine, identity, gateway } = this.#client
    const untilMs = this.newUntilMs
    const changes = new Map<string, Uint8Array>()
    const keyPackages: Uint8Array[] = []
    for (let i = 0; i < oneTime + Number(lastResort); i++) {
      const isLastResort = i === oneTime
      const { ref, keys, keyPackage } = await engine.newKeyPackage(identity, untilMs, isLastResort)
      const own = create(OwnKeyPackageSchema, { ref, keys, untilMs: BigInt(untilMs), lastResort: isLastResort })
      changes.set(`keys/${hex(ref)}`, toBinary(OwnKeyPackageSchema, own))
      keyPackages.push(keyPackage)
    }
    // The private parts are stored before anybody can see the public ones.
    await this.#client.write(changes)
    let mayBeStored = false
    const note = (cause: unknown) => {
      mayBeStored ||= toConcordatError(cause).reason !== "NO_QUORUM"
      throw cause
    }
    try {
      await gateway.call((api, options) => api.uploadKeyPackages({ keyPackages, replace }, options).catch(note))
    } catch (error) {
      // A cut can last for days, and each attempt would add its keys to the state.
      if (!mayBeStored) await this.#client.write(new Map([...changes.keys()].map((key) => [key, undefined])))
      throw error
    }
    if (replace) await this.#client.published(untilMs)
  }

  /** The private part of a KeyPackage that somebody used to add this client. */
  async keysOf(refs: readonly Uint8Array[]): Promise<OwnKeyPackage | undefined> {
    for (const ref of refs) {
      const value = await this.#client.store.get(`keys/${hex(ref)}`)
      if (value) return fromBinary(OwnKeyPackageSchema, value)
    }
    return undefined
  }
}
