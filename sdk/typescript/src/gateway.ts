// The way to a gateway: who calls, and how long is waited.
import type { DescMessage } from "@bufbuild/protobuf"
import { Code, ConnectError, type Interceptor, type Transport } from "@connectrpc/connect"
import { DimlsGroups } from "../gen/concordat/gateway/v1/dimls_pb.js"
import { Gateway } from "../gen/concordat/gateway/v1/gateway_pb.js"
import { toBytes } from "./bytes.js"

/** A JWT, or a function that returns a valid one for every call. */
export type Token = string | (() => string | Promise<string>)

const FIRST_PAUSE_MS = 50
const LONGEST_PAUSE_MS = 5_000
/** A stream that has been silent for so long is opened again, because not every network says when it is gone. */
export const SILENCE_MS = 5 * 60_000

/** The header that names the client. Without a token the gateway has to be one for development, which believes the name. */
export async function credentials(id: string | Uint8Array, token: Token | undefined): Promise<Record<string, string>> {
  if (token === undefined) return { "concordat-client-bin": btoa(String.fromCharCode(...toBytes(id))).replace(/=+$/, "") }
  return { authorization: `Bearer ${(typeof token === "string" ? token : await token()).trim()}` }
}

/** The code of a response that is not the gateway's must decide nothing about the request. Connect's message for one is `HTTP 404`. */
function explainProxy(error: unknown): never {
  if (!(error instanceof ConnectError)) throw error
  // Envoy with a route for only some calls answers exactly like an older gateway.
  if (error.code === Code.Unimplemented && !error.rawMessage) {
    throw new ConnectError(
      "the gateway does not support this call, or a proxy has no route to it: upgrade the gateway, or check the route",
      error.code,
      error.metadata,
    )
  }
  // A gateway adds details to its errors. Its gRPC library does not, and the oldest gateways leave the size limit to that.
  const isFromTonic = error.code === Code.Unimplemented || error.rawMessage.includes("message length too large")
  const isForeign = error.metadata.has("grpc-status") && error.details.length === 0 && !isFromTonic
  if (!isForeign && !/^(HTTP \w+$|unsupported content type)/.test(error.rawMessage)) throw error
  const code = error.code === Code.Unauthenticated || error.code === Code.PermissionDenied ? error.code : Code.Unavailable
  throw fromProxy(isForeign ? error.message : error.rawMessage, code)
}

const fromProxy = (answer: string, code: Code) =>
  new ConnectError(`a proxy has answered with ${answer}, so check its access rules and its route to the gateway`, code)

/** Both a gateway that lacks a call and Envoy without a route answer UNIMPLEMENTED. It counts only if a gateway answers another call. */
export function checkingRoute(transport: Transport): Transport {
  const check = (signal: AbortSignal | undefined, timeoutMs: number | undefined) => async (error: ConnectError) => {
    if (error.code !== Code.Unimplemented || error.details.length > 0) throw error
    // Every gateway of every version serves at least one of these.
    for (const probe of [DimlsGroups.method.listDgroups, Gateway.method.getKeyPackageStatus]) {
      const failure: ConnectError | undefined = await transport
        .unary<DescMessage, DescMessage>(probe, signal, timeoutMs, undefined, {})
        .then(() => undefined, ConnectError.from)
      if (!failure || failure.details.length > 0) throw error
    }
    throw fromProxy("UNIMPLEMENTED", Code.Unavailable)
  }
  return {
    unary: (...call) => transport.unary(...call).catch(check(call[1], call[2])),
    stream: (...call) => transport.stream(...call).catch(check(call[1], call[2])),
  }
}

/** `fetch` for gRPC-Web. Connect would decode a web page that comes with the status 200, and not name a redirect. */
export const fetchGrpc: typeof fetch = async (url, options) => {
  const response = await fetch(url, { ...options, redirect: "manual" })
  if (response.type === "opaqueredirect") throw new ConnectError("HTTP 3xx")
  if (response.ok && !response.headers.get("content-type")?.startsWith("application/grpc")) throw new ConnectError(`HTTP ${response.status}`)
  return response
}

/** Names the client in every call. */
export function identify(id: string | Uint8Array, token: Token | undefined): Interceptor {
  const bytes = toBytes(id)
  return (next) => async (request) => {
    for (const [name, value] of Object.entries(await credentials(bytes, token))) request.header.set(name, value)
    return next(request).catch(explainProxy)
  }
}

/** Pauses that grow, each drawn at random, so that clients that failed together do not come back together. */
export class Backoff {
  #next = FIRST_PAUSE_MS

  reset(): void {
    this.#next = FIRST_PAUSE_MS
  }

  async pause(atLeastMs = 0, signal?: AbortSignal): Promise<void> {
    const span = this.#next
    this.#next = Math.min(2 * span, LONGEST_PAUSE_MS)
    await sleep(Math.min(atLeastMs, LONGEST_PAUSE_MS) + span * (0.5 + Math.random()), signal)
  }
}

/** Ends early, and without an error, when `signal` is aborted. */
export function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    if (signal?.aborted) return resolve()
    const end = () => {
      clearTimeout(timer)
      signal?.removeEventListener("abort", end)
      resolve()
    }
    const timer = setTimeout(end, ms)
    signal?.addEventListener("abort", end)
  })
}
