// The generated stub of a gateway, for one client.
import { type Client, createClient, type Interceptor } from "@connectrpc/connect"
import { createGrpcTransport } from "@connectrpc/connect-node"
import { Gateway } from "../../gen/concordat/gateway/v1/gateway_pb.js"
import type { PendingWelcome } from "../../gen/concordat/log/v1/log_pb.js"

export type Stub = Client<typeof Gateway>

export function connect(baseUrl: string, name: string): Stub {
  const identify: Interceptor = (next) => (request) => {
    // `mls-gateway dev` believes this header. A real gateway wants "authorization: Bearer TOKEN".
    request.header.set("concordat-client-bin", Buffer.from(name).toString("base64"))
    return next(request)
  }
  return createClient(Gateway, createGrpcTransport({ baseUrl, interceptors: [identify] }))
}

/** Waits until somebody invites the client. */
export async function nextWelcome(gateway: Stub): Promise<PendingWelcome> {
  const done = new AbortController()
  try {
    for await (const { welcome } of gateway.watchWelcomes({}, { signal: done.signal })) {
      // A response without one is a heartbeat.
      if (welcome) return welcome
    }
    throw new Error("the gateway has closed the stream of Welcomes")
  } finally {
    done.abort()
  }
}
