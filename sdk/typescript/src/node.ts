// On Node.js: gRPC, and the state in a file.
import { setMaxListeners } from "node:events"
import { createGrpcTransport } from "@connectrpc/connect-node"
import { Client } from "./client.js"
import { FileStore } from "./file-store.js"
import { identify } from "./gateway.js"
import type { ClientOptions } from "./options.js"
import type { Store } from "./store.js"

export * from "./index.js"
export { FileStore }

const PING_MS = 30_000

export interface ConnectOptions extends ClientOptions {
  /** Where the client keeps its state: the name of a file, or any {@link Store}. It holds the client's private keys. */
  readonly state: string | Store
  /** The gateway's address. Default: what CONCORDAT_GATEWAY says, or that of `mls-gateway dev`: http://127.0.0.1:7400. */
  readonly gateway?: string
  /** The certificate (PEM) of the authority that the gateway's certificate is from, if it is none that every machine knows. */
  readonly ca?: string | Uint8Array
  /** The client's own certificate and key (PEM), for a client that shows one instead of a token. */
  readonly cert?: string | Uint8Array
  readonly key?: string | Uint8Array
}

/** Takes up the client whose state this is, or makes a new one, and begins to work. */
export async function connect(options: ConnectOptions): Promise<Client> {
  const { gateway = process.env.CONCORDAT_GATEWAY ?? "http://127.0.0.1:7400", id, token, state } = options
  const pem = ({ ca, cert, key }: ConnectOptions) =>
    Object.fromEntries(Object.entries({ ca, cert, key }).map(([name, value]) => [name, value && Buffer.from(value)]))
  const transport = createGrpcTransport({
    baseUrl: gateway,
    interceptors: [identify(id, token)],
    nodeOptions: gateway.startsWith("https:") ? pem(options) : {},
    pingIntervalMs: PING_MS,
  })
  // Every stream and pause of every group listens to it, which Node.js would take for a leak.
  const closed = new AbortController()
  setMaxListeners(Number.POSITIVE_INFINITY, closed.signal)
  return Client.open(typeof state === "string" ? await FileStore.open(state) : state, transport, options, closed)
}
