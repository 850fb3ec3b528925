import type { TaskProgress } from "./core/types.js"
import type { MlsEngine } from "./engine.js"
import type { Token } from "./gateway.js"

/** The options of `connect` on every platform. */
export interface ClientOptions {
  /** The person, as the token or certificate names them: 1 to 128 bytes. */
  readonly id: string
  /**
   * The name of this device: 1 to 32 letters, digits, `-`, `_` and `.`. Each has a state of its own, and the client id
   * `ID;device=NAME`. It joins the person's groups by itself. Default: the person's unnamed device, whose client id is `id`.
   */
  readonly device?: string
  /** With `ask`, an invitation waits in `client.invitations` until it is accepted or declined. Default: `accept`. */
  readonly invitations?: "accept" | "ask"
  /** 32 secret bytes with which the state is encrypted. A plain state is converted. From then on it cannot be opened without them. */
  readonly stateKey?: Uint8Array
  /** Refuses a plain state with `STATE_UNKNOWN` instead of converting it, because nothing authenticates such a state. Needs `stateKey`. Default: false. */
  readonly requireEncryptedState?: boolean
  /** 32 secret bytes that all devices of the person have. They then share verified keys, and encrypt their read positions. Not stored. */
  readonly accountKey?: Uint8Array
  /**
   * The cipher suite of this device and all its groups. A state with another one is refused. Default for a new device: `x25519` if the
   * gateway allows it, and else the first in its list. With `engine`, pass the suite to `tsMls` instead.
   */
  readonly cipherSuite?: "x25519" | "p256" | "x25519-chacha" | "p384"
  /** A JWT, or a function that returns a valid one for every call. A development gateway needs none. */
  readonly token?: Token
  /** The timeout of a call with its retries, in milliseconds. A message or change that times out stays queued. Default: 30 000. */
  readonly patienceMs?: number
  /** How many KeyPackages the service keeps. Each invitation uses one. Default: 20. */
  readonly keyPackages?: number
  /** The lifetime of KeyPackages, in milliseconds. They are renewed when a third is left, or earlier. Default and maximum: 545 days, which outlast the longest outage of a site. On ts-mls: 84 days. */
  readonly keyLifetimeMs?: number
  /** How many posts and plain messages are kept of each group. The oldest are deleted. Default and maximum: 100 000. On ts-mls, the default is 10 000. */
  readonly keptMessages?: number
  /** Receives the progress of work on the whole history: a migration during `connect`, and later forgetting, importing, trimming and expiry. */
  readonly onProgress?: (progress: TaskProgress) => void
  /** An MLS library in place of the built-in core, such as `tsMls()`. Such a client has only MLS groups, and no timeline. */
  readonly engine?: MlsEngine
}
