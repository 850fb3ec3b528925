import type { MlsEngine } from "./engine.js"
import type { Token } from "./gateway.js"

export interface ClientOptions {
  /** The client's id, 1 to 128 bytes: what its token or certificate says. It names a person. */
  readonly id: string
  /**
   * Which of the person's devices this is: 1 to 32 letters, digits, `-`, `_` and `.`. Each has a state of its own, and the client id
   * `ID;device=NAME`. It joins the person's groups by itself. Default: the person's unnamed device, whose client id is `id`.
   */
  readonly device?: string
  /** With `ask`, an invitation waits in `client.invitations` until it is accepted or declined. Default: `accept`. */
  readonly invitations?: "accept" | "ask"
  /** 32 secret bytes with which the state is encrypted. A plain state is converted. From then on it cannot be opened without them. */
  readonly stateKey?: Uint8Array
  /** 32 secret bytes that all devices of the person have. With them they share verified marks, which the service cannot read. Not stored. */
  readonly accountKey?: Uint8Array
  /** A JWT, or what returns a valid one whenever it is asked. Not needed by a gateway for development. */
  readonly token?: Token
  /** How long a call is tried again before it fails, in milliseconds. What it wanted is not lost: it is tried again later. Default: 30 000. */
  readonly patienceMs?: number
  /** KeyPackages that are kept with the gateway, each for one invitation. Default: 20. */
  readonly keyPackages?: number
  /** How long keys are good that others use to add this client, in milliseconds; they are renewed when a third is left. Default and most: 180 days, of which the last 90 are left for members who read the addition late. On ts-mls 84 days. */
  readonly keyLifetimeMs?: number
  /** Decrypted messages that are kept of each group; the oldest ones go. Default: 10 000. */
  readonly keptMessages?: number
  /** An MLS library in place of the built-in core, such as `tsMls()`. Such a client has groups of the kind MLS only. */
  readonly engine?: MlsEngine
}
