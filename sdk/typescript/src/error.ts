// The errors of this package.
import { Code, ConnectError } from "@connectrpc/connect"
import { ErrorInfoSchema, RetryInfoSchema } from "../gen/google/rpc/error_details_pb.js"
import type { ErrorReason } from "./core/types.js"

/** The error of every call that fails. Branch on `reason`, and show `message` to a person. */
export class ConcordatError extends Error {
  override readonly name = "ConcordatError"

  constructor(
    /** Why the call has failed. A call that has not reached a gateway may have the name of a gRPC status code instead. */
    readonly reason: ErrorReason | (string & {}),
    message: string,
    /** The gateway's metadata of the error. */
    readonly facts: Readonly<Record<string, string>> = {},
    /** Whether the same call may succeed later. */
    readonly isTemporary = false,
    /** How long to wait before a retry. */
    readonly retryAfterMs = 0,
    options?: ErrorOptions,
  ) {
    super(message, options)
  }
}

export const STATE_UNWRITABLE = "STATE_UNWRITABLE"
/** This device is shut out for good, or its account was deleted. No other token helps. */
export const DEVICE_REVOKED = "DEVICE_REVOKED"

export const stateDeleted = (state: string) =>
  new ConcordatError("STATE_DAMAGED", `${state} was deleted or replaced while this client had it: close this client, and connect again`)

export const stateTaken = (state: string) =>
  new ConcordatError("STATE_IN_USE", `another client has taken over ${state}: close this client, and give each a state of its own`)

/** For what a client on ts-mls cannot do. */
export const needsCore = (what: string) =>
  new ConcordatError("UNSUPPORTED", `${what} needs the built-in core, and this client runs on ts-mls: begin a new state, without \`engine\``)

/** Browsers give Web Locks and Web Crypto only to a secure context. */
export function requireSecureContext(what: string): void {
  if (globalThis.isSecureContext !== false) return
  throw new ConcordatError("UNSUPPORTED", `${what} needs a secure context: serve the page over https, or from localhost`)
}

/** Whether the gateway says that the group was deleted. */
export function isDeleted(error: ConcordatError): boolean {
  return error.reason === "GROUP_CLOSED" && "deleted" in error.facts
}

/** An error that no gateway explained is one of the way there, and those pass; but not if somebody on the way knows better. */
const FINAL = [Code.Unauthenticated, Code.PermissionDenied, Code.Unimplemented]

export function toConcordatError(error: unknown): ConcordatError {
  if (error instanceof ConcordatError) return error
  if (!(error instanceof ConnectError)) {
    return new ConcordatError("INTERNAL", error instanceof Error ? error.message : String(error), {}, false, 0, { cause: error })
  }
  const info = error.findDetails(ErrorInfoSchema)[0]
  const delay = error.findDetails(RetryInfoSchema)[0]?.retryDelay
  if (info?.reason === "UNAUTHENTICATED" && "revoked" in info.metadata)
    return new ConcordatError(DEVICE_REVOKED, error.rawMessage, info.metadata, false, 0, { cause: error })
  const reason = info?.reason || Code[error.code].replace(/(?<=[a-z])(?=[A-Z])/g, "_").toUpperCase()
  const retryAfterMs = delay ? Number(delay.seconds) * 1000 + delay.nanos / 1e6 : 0
  const isTemporary = info ? error.code === Code.Unavailable || (delay !== undefined && reason !== "NOT_YOUR_TURN") : !FINAL.includes(error.code)
  return new ConcordatError(reason, error.rawMessage, info?.metadata, isTemporary, retryAfterMs, { cause: error })
}
