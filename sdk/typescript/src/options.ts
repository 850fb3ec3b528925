import type { MlsEngine } from "./engine.js"
import type { Token } from "./gateway.js"

export interface ClientOptions {
  /** The client's id, 1 to 128 bytes: what its token or certificate says. One id is one device. */
  readonly id: string
  /** A JWT, or what returns a valid one whenever it is asked. Not needed by a gateway for development. */
  readonly token?: Token
  /** How long a call is tried again before it fails, in milliseconds. What it wanted is not lost: it is tried again later. Default: 30 000. */
  readonly patienceMs?: number
  /** KeyPackages that are kept with the gateway, each for one invitation. Default: 20. */
  readonly keyPackages?: number
  /** How long keys are good that others use to add this client, in milliseconds; they are renewed when a third is left. 84 days at most. */
  readonly keyLifetimeMs?: number
  /** Decrypted messages that are kept of each group; the oldest ones go. Default: 10 000. */
  readonly keptMessages?: number
  /** An MLS library in place of the built-in core, such as `tsMls()`. Such a client has groups of the kind MLS only. */
  readonly engine?: MlsEngine
}
