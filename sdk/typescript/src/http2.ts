// The two requests of an attachment store on Node.js, over a connection that has the client's CAs and certificate.
import { constants, type IncomingHttpHeaders } from "node:http2"
import type { Http2SessionManager } from "@connectrpc/connect-node"
import { CHUNK_BYTES, type Send } from "./http.js"

export function sendOver(session: Http2SessionManager): Send {
  return async (url, body, { headers, signal, onProgress }) => {
    const content = body && { "content-type": "application/octet-stream", "content-length": body.length }
    const { pathname, search } = new URL(url)
    const stream = await session.request(body ? "PUT" : "GET", pathname + search, { ...headers, ...content }, {})
    const head = new Promise<IncomingHttpHeaders>((resolve, reject) => stream.once("response", resolve).on("error", reject).once("close", reject))
    const cancel = () => {
      if (!stream.closed) stream.close(constants.NGHTTP2_CANCEL)
      stream.destroy()
    }
    if (signal.aborted) cancel()
    signal.addEventListener("abort", cancel)
    const write = (done: number): void => {
      if (!body || !stream.writable) return
      onProgress(done, body.length)
      const end = done + CHUNK_BYTES
      if (end >= body.length) stream.end(body.subarray(done))
      else stream.write(body.subarray(done, end), (error) => error || write(end))
    }
    write(0)
    const received = await head
    async function* chunks() {
      for await (const chunk of stream) {
        session.notifyResponseByteRead(stream)
        yield chunk as Uint8Array
      }
    }
    return { status: Number(received[":status"]), header: (name) => received[name]?.toString(), body: chunks() }
  }
}
