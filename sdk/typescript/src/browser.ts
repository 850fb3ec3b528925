// In browsers: gRPC-Web, and the state in IndexedDB.
import { createGrpcWebTransport } from "@connectrpc/connect-web"
import { atGateway } from "./attachments.js"
import { Client, isOfFormat1 } from "./client.js"
import { Host } from "./core/host.js"
import { loadPacked } from "./core/packed.js"
import { type Shared, share } from "./core/tabs.js"
import { requireSecureContext } from "./error.js"
import { checkingRoute, credentials, fetchGrpc, identify } from "./gateway.js"
import { IndexedDbStore } from "./indexeddb-store.js"
import type { ClientOptions } from "./options.js"
import { Ownership } from "./ownership.js"
import { checkKeyIsGiven, unseal } from "./sealed-store.js"
import type { Store } from "./store.js"
import { gatewayStores } from "./transfers.js"

export * from "./index.js"
export { IndexedDbStore }

/** The options of `connect`. */
export interface ConnectOptions extends ClientOptions {
  /** Where the client keeps its state: the name of a database, or any {@link Store}. It holds the client's private keys. Tabs that name the same database share one client. */
  readonly state: string | Store
  /** The gateway's address. Default: the page's origin. */
  readonly gateway?: string
}

/** Opens the state, or creates it, and starts to send and receive. A new client can be invited when this returns. */
export async function connect(options: ConnectOptions): Promise<Client> {
  const { gateway = location.origin, id, token, state } = options
  if (typeof state === "string") requireSecureContext("a state in IndexedDB")
  if (options.stateKey !== undefined) requireSecureContext("an encrypted state")
  if (options.engine) requireSecureContext("a client on ts-mls")
  const transport = checkingRoute(createGrpcWebTransport({ baseUrl: gateway, interceptors: [identify(id, token)], fetch: fetchGrpc }))
  gatewayStores.set(
    transport,
    atGateway(gateway, () => credentials(id, token)),
  )
  if (typeof state !== "string") return Client.open(state, transport, options)
  // A tab that joins another tab's client opens no store.
  checkKeyIsGiven(options.stateKey, options.requireEncryptedState)
  const unlocked = await IndexedDbStore.openUnlocked(state)
  const isAlone = await unseal(unlocked, options.stateKey)
    .then((store) => isOfFormat1(store, options))
    .finally(() => unlocked.close())
  if (isAlone) return Client.open(await IndexedDbStore.open(state), transport, options)
  // This tab may have to take over while it is offline.
  await loadPacked()
  const ownership = new Ownership(options)
  const shared: Shared = {
    name: state,
    id: unlocked.id,
    verify: async () => (await IndexedDbStore.openUnlocked(state, unlocked.id)).close(),
    async lead(tell, abandoned, onLost) {
      const store = await IndexedDbStore.openUnlocked(state, unlocked.id)
      // Another tab may have the lock from then on.
      abandoned.addEventListener("abort", () => store.close())
      if (abandoned.aborted) await store.close()
      const owned = await ownership.acquire(store, (progress) => tell({ type: "progress", progress }))
      owned.lost.addEventListener("abort", () => onLost(owned.lost.reason))
      return Host.open(owned, transport, options, tell, abandoned)
    },
  }
  const client = await Client.onCore(options, (tell) => share(shared, options, tell), transport)
  ownership.noteCreated()
  return client
}
