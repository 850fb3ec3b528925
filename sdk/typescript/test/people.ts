// Clients of this package, as the tests use them.
import { createClient, type Interceptor } from "@connectrpc/connect"
import { createGrpcTransport } from "@connectrpc/connect-node"
import { Gateway } from "../gen/concordat/gateway/v1/gateway_pb.js"
import { decodeHead, HEAD } from "../src/core/layout.js"
import { identify } from "../src/gateway.js"
import { Client, type ClientOptions, type EventName, type Events, type Group, MemoryStore, type Store, tsMls } from "../src/node.js"

/** The tests that name this run twice: on the core, and on the client that states of format 1 need. */
export const LEGACY = process.env.ENGINE === "ts-mls"
export const ENGINE = LEGACY ? { engine: tsMls() } : {}

/** Calls as a client of a gateway for development, without the library. */
export const plainApi = (address: string, id: string) =>
  createClient(Gateway, createGrpcTransport({ baseUrl: address, interceptors: [identify(id, undefined)] }))

export interface Person {
  readonly client: Client
  /** The next event of this kind that fits; one that was told before counts, and each counts once. */
  next<N extends EventName>(name: N, fits?: (event: Events[N]) => boolean): Promise<Events[N]>
}

const NAMES: EventName[] = [
  "message",
  "joined",
  "commit",
  "keyChanged",
  "keysKeptLonger",
  "superseded",
  "left",
  "missed",
  "unreadable",
  "problem",
  "settled",
  "quorum",
]
const TIMEOUT_MS = 30_000

/** Remembers what a client tells. */
export function person(client: Client): Person {
  const told: [EventName, unknown][] = []
  const waiting = new Set<() => void>()
  for (const name of NAMES) {
    client.on(name, (event) => {
      told.push([name, event])
      for (const look of waiting) look()
    })
  }
  return {
    client,
    next: (name, fits = () => true) =>
      new Promise((resolve, reject) => {
        const look = () => {
          const at = told.findIndex(([kind, event]) => kind === name && fits(event as never))
          if (at < 0) return
          waiting.delete(look)
          clearTimeout(timer)
          resolve(told.splice(at, 1)[0]?.[1] as never)
        }
        const timer = setTimeout(() => {
          const seen = told.map(
            ([kind, event]) => `${kind} ${(event as { text?: string }).text ?? (event as { error?: Error }).error?.message ?? ""}`,
          )
          reject(new Error(`${client.id} timed out waiting for "${name}"; it was told: ${seen.join("; ")}`))
        }, TIMEOUT_MS)
        waiting.add(look)
        look()
      }),
  }
}

export interface Circumstances extends Partial<ClientOptions> {
  readonly store?: Store
  /** What happens to its calls on the way. */
  readonly weather?: Interceptor
}

export async function open(address: string, id: string, { store = new MemoryStore(), weather, ...options }: Circumstances = {}): Promise<Person> {
  const interceptors = [identify(id, options.token), ...(weather ? [weather] : [])]
  return person(await Client.open(store, createGrpcTransport({ baseUrl: address, interceptors }), { id, ...ENGINE, ...options }))
}

/** Waits for what no event tells. */
export async function until(holds: () => boolean, otherwise: () => string): Promise<void> {
  const deadline = Date.now() + TIMEOUT_MS
  while (!holds()) {
    if (Date.now() > deadline) throw new Error(otherwise())
    await new Promise((resolve) => setTimeout(resolve, 20))
  }
}

/** Waits until all of them are in the same state of a group. */
export async function agree(...groups: (Group | undefined)[]): Promise<void> {
  const states = () => groups.map((group) => `${group?.epoch} ${group?.members} ${Buffer.from(group?.authenticator ?? []).toString("hex")}`)
  await until(
    () => new Set(states()).size <= 1,
    () => `they do not agree: ${states().join("; ")}`,
  )
}

/** A store that counts what is written to it. */
export class Counting extends MemoryStore {
  bytes = 0
  /** Log records since the last checkpoint. */
  logLength = 0

  override write(changes: Parameters<MemoryStore["write"]>[0]): Promise<void> {
    for (const value of changes.values()) this.bytes += value?.length ?? 0
    this.logLength = decodeHead(changes.get(HEAD))?.records ?? this.logLength
    return super.write(changes)
  }
}
