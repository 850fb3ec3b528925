// The two requests of an attachment store, by `fetch` and XMLHttpRequest.
import { toBytes } from "./bytes.js"

export const CHUNK_BYTES = 64 * 1024

export interface Transfer {
  readonly headers: Record<string, string>
  readonly signal: AbortSignal
  readonly onProgress: (done: number, total: number) => void
}

export interface Answer {
  readonly status: number
  readonly body: AsyncIterable<Uint8Array> | Iterable<Uint8Array>
  header(name: string): string | null | undefined
}

/** A `PUT` of `body`, or a `GET` without one. It reports the progress of the request's body only. */
export type Send = (url: string, body: Uint8Array<ArrayBuffer> | undefined, transfer: Transfer) => Promise<Answer>

export const send: Send = async (url, body, transfer) => {
  if (body) return (typeof XMLHttpRequest === "undefined" ? putByFetch : putByXhr)(url, body, transfer)
  return answerOf(await fetch(url, { headers: transfer.headers, signal: transfer.signal, redirect: "error" }))
}

function answerOf(response: Response): Answer {
  async function* chunks() {
    const reader = response.body?.getReader()
    for (let read = await reader?.read(); read && !read.done; read = await reader?.read()) yield read.value
  }
  return { status: response.status, header: (name) => response.headers.get(name), body: chunks() }
}

/** `fetch` reports no progress of an upload in a browser. */
function putByXhr(url: string, body: Uint8Array<ArrayBuffer>, { headers, signal, onProgress }: Transfer): Promise<Answer> {
  return new Promise((resolve, reject) => {
    const request = new XMLHttpRequest()
    request.open("PUT", url)
    for (const [name, value] of Object.entries(headers)) request.setRequestHeader(name, value)
    request.setRequestHeader("content-type", "application/octet-stream")
    request.upload.onprogress = ({ loaded }) => onProgress(loaded, body.length)
    // XMLHttpRequest follows redirects, after a 303 with a GET, so the status may be that of a sign-in page.
    const isRedirected = () => request.responseURL && request.responseURL !== new URL(url).href
    const answer = () => ({
      status: request.status,
      header: (name: string) => request.getResponseHeader(name),
      body: [toBytes(request.responseText ?? "")],
    })
    request.onload = () => (isRedirected() ? reject(new Error(`redirected to ${request.responseURL}`)) : resolve(answer()))
    request.onerror = request.onabort = reject
    signal.addEventListener("abort", () => request.abort())
    request.send(body)
  })
}

async function putByFetch(url: string, body: Uint8Array<ArrayBuffer>, { headers, signal, onProgress }: Transfer): Promise<Answer> {
  let done = 0
  const pull = (stream: ReadableStreamDefaultController) => {
    onProgress(done, body.length)
    if (done === body.length) return stream.close()
    stream.enqueue(body.subarray(done, done + CHUNK_BYTES))
    done = Math.min(done + CHUNK_BYTES, body.length)
  }
  // A service worker cannot stream a body over HTTP/1.1.
  const content = typeof location === "undefined" ? { body: new ReadableStream({ pull }), duplex: "half" } : { body }
  const all = { ...headers, "content-type": "application/octet-stream", "content-length": String(body.length) }
  return answerOf(await fetch(url, { method: "PUT", headers: all, signal, redirect: "error", ...content }))
}
