// On Node.js: gRPC, and the state in a file.
import { setMaxListeners } from "node:events"
import { resolve } from "node:path"
import { createGrpcTransport, Http2SessionManager } from "@connectrpc/connect-node"
import { atGateway } from "./attachments.js"
import { Client } from "./client.js"
import { FileStore } from "./file-store.js"
import { checkingRoute, credentials, identify } from "./gateway.js"
import { sendOver } from "./http2.js"
import type { ClientOptions } from "./options.js"
import type { Store } from "./store.js"
import { gatewayStores } from "./transfers.js"

export * from "./index.js"
export { FileStore }

/** Longer than the interval of the gateway's heartbeats, so that an idle connection has no other traffic. */
const PING_MS = 49_000

/** The options of `connect`. */
export interface ConnectOptions extends ClientOptions {
  /** Where the client keeps its state: the name of a file, or any {@link Store}. It holds the client's private keys. */
  readonly state: string | Store
  /** The gateway's address. Default: CONCORDAT_GATEWAY, or else that of `mls-gateway dev`: http://127.0.0.1:7400. */
  readonly gateway?: string
  /** The CA certificates (PEM) to trust, in place of those of the system. */
  readonly ca?: string | Uint8Array
  /** The client certificate (PEM), for mutual TLS in place of a token. */
  readonly cert?: string | Uint8Array
  /** Its private key (PEM). */
  readonly key?: string | Uint8Array
}

/** Opens the state, or creates it, and starts to send and receive. A new client can be invited when this returns. */
export async function connect(options: ConnectOptions): Promise<Client> {
  const { gateway = process.env.CONCORDAT_GATEWAY ?? "http://127.0.0.1:7400", id, token, state } = options
  const pem = ({ ca, cert, key }: ConnectOptions) =>
    Object.fromEntries(Object.entries({ ca, cert, key }).map(([name, value]) => [name, value && Buffer.from(value)]))
  const sessionManager = new Http2SessionManager(gateway, { pingIntervalMs: PING_MS }, gateway.startsWith("https:") ? pem(options) : {})
  // Files have their own connection, or calls would wait behind them on a slow line.
  const transfers = new Http2SessionManager(gateway, { idleConnectionTimeoutMs: 1000 }, gateway.startsWith("https:") ? pem(options) : {})
  const transport = checkingRoute(createGrpcTransport({ baseUrl: gateway, interceptors: [identify(id, token)], sessionManager }))
  gatewayStores.set(
    transport,
    atGateway(gateway, () => credentials(id, token), sendOver(transfers)),
  )
  // Every stream and pause of every group listens to it, which Node.js would take for a leak.
  const closed = new AbortController()
  setMaxListeners(Number.POSITIVE_INFINITY, closed.signal)
  const disconnect = () => {
    for (const manager of [sessionManager, transfers]) manager.abort()
  }
  if (typeof state !== "string") return Client.openOn({ disconnect }, state, transport, options, closed)
  // The working directory may change.
  const path = resolve(state)
  return Client.openOn({ disconnect, reopen: () => FileStore.openExisting(path) }, await FileStore.open(state), transport, options, closed)
}
