// One client owns a state at a time, in every kind of store.
//
// Invariant: a write takes effect only if the state is exactly as its writer has left it. The record "owner" has 16 random bytes that identify
// the state, and 16 that every write replaces, on the condition that the record is unchanged. A client makes such a write before it loads the
// state. A client whose condition fails has lost the state for good, whatever lock it still holds.
import { fromBinary } from "@bufbuild/protobuf"
import { IdentitySchema } from "../gen/concordat/client/v1/state_pb.js"
import { concat, isEqual, isSameValue, randomBytes, toBytes } from "./bytes.js"
import { ConcordatError, stateDeleted, stateTaken } from "./error.js"
import { FORMATS } from "./formats.js"
import { Lock } from "./lock.js"
import type { ClientOptions } from "./options.js"
import { clientIdOf } from "./people.js"
import { seal, unseal } from "./sealed-store.js"
import { notify } from "./snapshot.js"
import type { Store } from "./store.js"

const OWNER = "owner"
const ID_BYTES = 16

type Changes = Parameters<Store["write"]>[0]

const isLoss = (error: unknown): boolean => error instanceof ConcordatError && ["STATE_IN_USE", "STATE_DAMAGED"].includes(error.reason)

/** A state that a client owns, decrypted. */
export interface OwnedState extends Store {
  /** Aborted with the error when the client has lost the state. All calls but `close` fail from then on. */
  readonly lost: AbortSignal
  /** Makes the check of a write, without one. */
  verify(): Promise<void>
}

/** A client's right to its state, over all pauses and changes of the leading tab. */
export class Ownership {
  #previous: ConditionalStore | undefined
  #isCreated = false

  constructor(private readonly options: ClientOptions) {}

  /** From now on, an empty store is a deleted state, and does not become a new device. */
  noteCreated(): void {
    this.#isCreated = true
  }

  /** Takes the store over, and closes it if this fails. `onProgress` gets the progress of encrypting a plain state. */
  async acquire(store: Store, onProgress = this.options.onProgress): Promise<OwnedState> {
    const { stateKey, requireEncryptedState } = this.options
    let conditional: ConditionalStore | undefined
    try {
      const owned = new ConditionalStore(store, await store.get(OWNER))
      conditional = owned
      const known = this.#previous?.stateId
      if (known && !isSameValue(known, owned.stateId)) throw stateDeleted("the state")
      const identity = await (await unseal(owned, stateKey)).get("identity")
      if (!identity && this.#isCreated) throw stateDeleted("the state")
      const refusesPlain = this.#isCreated ? stateKey !== undefined : requireEncryptedState
      const sealed = await seal(owned, stateKey, refusesPlain, (progress) => notify(() => onProgress?.(progress)))
      // The caller refuses any other state, which must stay with its owner. A full store can be read, and a later write takes it over.
      if (!identity || this.#canOpen(identity)) await owned.write(new Map()).catch(() => owned.lost.throwIfAborted())
      this.#previous = owned
      return {
        lost: owned.lost,
        verify: () => owned.verify(),
        get: (key) => sealed.get(key),
        list: (prefix) => sealed.list(prefix),
        write: (changes) => sealed.write(changes),
        close: () => sealed.close(),
      }
    } catch (error) {
      await store.close()
      throw conditional?.lost.reason ?? error
    }
  }

  #canOpen(identity: Uint8Array): boolean {
    const { format, clientId } = fromBinary(IdentitySchema, identity)
    return Object.values(FORMATS).includes(format) && isEqual(clientId, toBytes(clientIdOf(this.options)))
  }
}

/** Makes every write depend on the record "owner", and hides that record. */
class ConditionalStore implements Store {
  readonly #store: Store
  readonly #lost = new AbortController()
  readonly #turn = new Lock()
  readonly #onLost = () => this.#lost.abort(this.#store.lost?.reason)
  #record: Uint8Array | undefined
  /** It stays the same until it is known to be stored, because a write that reports a failure may have taken effect. */
  #next: Uint8Array

  constructor(store: Store, record: Uint8Array | undefined) {
    this.#store = store
    this.#record = record?.slice()
    this.#next = concat([this.stateId ?? randomBytes(ID_BYTES), randomBytes(ID_BYTES)])
    store.lost?.throwIfAborted()
    store.lost?.addEventListener("abort", this.#onLost)
  }

  get lost(): AbortSignal {
    return this.#lost.signal
  }

  /** `undefined` until this version has written to the state. */
  get stateId(): Uint8Array | undefined {
    return this.#record?.subarray(0, ID_BYTES)
  }

  async get(key: string): Promise<Uint8Array | undefined> {
    this.lost.throwIfAborted()
    return this.#store.get(key)
  }

  async list(prefix: string): Promise<[string, Uint8Array][]> {
    this.lost.throwIfAborted()
    return (await this.#store.list(prefix)).filter(([key]) => key !== OWNER)
  }

  verify(): Promise<void> {
    return this.#asOwner(() => this.#compare())
  }

  write(changes: Changes): Promise<void> {
    return this.#asOwner(() =>
      this.#writeOnce(changes).catch(async (error) => {
        // A failed write has checked nothing. The client may have read another owner's data, and a rollback before its next attempt would hide that.
        throw await this.#compare().then(
          () => error,
          (found) => (isLoss(found) ? found : error),
        )
      }),
    )
  }

  close(): Promise<void> {
    this.#store.lost?.removeEventListener("abort", this.#onLost)
    return this.#turn.run(() => this.#store.close())
  }

  #asOwner(work: () => Promise<void>): Promise<void> {
    return this.#turn.run(async () => {
      this.lost.throwIfAborted()
      await work().catch((error) => {
        if (isLoss(error)) this.#lost.abort(error)
        throw error
      })
    })
  }

  async #writeOnce(changes: Changes): Promise<void> {
    const stamped = () => new Map(changes).set(OWNER, this.#next)
    if (!this.#store.writeIf) {
      await this.#compare()
      await this.#store.write(stamped())
    } else if (!(await this.#store.writeIf(OWNER, this.#record, stamped()))) {
      await this.#compare()
      if (!(await this.#store.writeIf(OWNER, this.#record, stamped()))) throw stateTaken("the state")
    }
    this.#advance()
  }

  async #compare(): Promise<void> {
    const found = await this.#store.get(OWNER)
    if (isSameValue(found, this.#next)) this.#advance()
    if (isSameValue(found, this.#record)) return
    const isSameState = !this.stateId || isSameValue(found?.subarray(0, ID_BYTES), this.stateId)
    throw isSameState ? stateTaken("the state") : stateDeleted("the state")
  }

  #advance(): void {
    this.#record = this.#next
    this.#next = concat([this.#record.subarray(0, ID_BYTES), randomBytes(ID_BYTES)])
  }
}
