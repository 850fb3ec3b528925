// A proxy in front of the gateway that counts one device's traffic, without the overhead of TLS.
import { once } from "node:events"
import { readFileSync } from "node:fs"
import type { AddressInfo } from "node:net"
import { join } from "node:path"
import { connect, createServer } from "node:tls"
import type { Secured } from "../test/programs.js"

const PREFACE_BYTES = 24
const FRAME_HEADER_BYTES = 9
const DATA = 0

export interface Meter {
  address: string
  /** Requests with a body, so not a browser's preflights. */
  calls: number
  downloaded: number
  /** When traffic began after a second without any. */
  readonly bursts: number[]
  lastTraffic: number
}

export async function startMeter({ address, certs, ca }: Secured): Promise<Meter> {
  const meter: Meter = { address: "", calls: 0, downloaded: 0, bursts: [], lastTraffic: 0 }
  const [cert, key] = ["pem", "key"].map((ending) => readFileSync(join(certs, `gateway-1.${ending}`)))
  const server = createServer({ cert, key, ALPNProtocols: ["h2"] }, (near) => {
    const far = connect({ host: "127.0.0.1", port: Number(new URL(address).port), ca, ALPNProtocols: ["h2"] })
    const streams = new Set<number>()
    let [rest, next] = [Buffer.alloc(0), PREFACE_BYTES]
    near.on("data", (data: Buffer) => {
      meter.calls -= streams.size
      for (rest = Buffer.concat([rest, data]); rest.length >= next + FRAME_HEADER_BYTES; next = FRAME_HEADER_BYTES + rest.readUIntBE(0, 3)) {
        rest = rest.subarray(next)
        if (rest[3] === DATA) streams.add(rest.readUInt32BE(5))
      }
      meter.calls += streams.size
    })
    far.on("data", (data: Buffer) => {
      meter.downloaded += data.length
    })
    for (const from of [near, far]) {
      const to = from === near ? far : near
      from.setNoDelay().on("error", () => {}).on("close", () => to.destroy()).pipe(to)
      from.on("data", () => {
        if (Date.now() - meter.lastTraffic > 1000) meter.bursts.push(Date.now())
        meter.lastTraffic = Date.now()
      })
    }
  })
  await once(server.listen(0, "127.0.0.1").unref(), "listening")
  meter.address = `https://127.0.0.1:${(server.address() as AddressInfo).port}`
  return meter
}
