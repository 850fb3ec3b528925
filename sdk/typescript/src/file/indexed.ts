// Format 3 of a state file: values that are read one by one, and an index of them. Format 2 is the same, from versions with another lock.
//
// The header is a line that names the format, and then the offset and the length of the index, 6 bytes each. The index has one line for each
// write: a checksum in hex and a record in JSON. Zeros follow the last line. A value lies behind a checksum that covers its write's number.
//
// A write puts its values into free space, adds its line, and syncs once. It counts only if the line and all its values are whole. Afterwards
// the values that it has replaced are overwritten with zeros. So a write costs its own size, and nothing old stays readable.
import { createHash } from "node:crypto"
import { ftruncateSync, readSync, writeSync } from "node:fs"
import type { FileHandle } from "node:fs/promises"
import { ConcordatError } from "../error.js"
import { type Extent, padded, Space, UNIT_BYTES } from "./space.js"

export const FORMAT = 3
const headerOf = (format: number) => Buffer.from(`concordat client ${format}\n`)
const HEADER = headerOf(FORMAT)
/** So much is compared on each side of the end of the index. */
const END_BYTES = 64
const CHECKSUM_BYTES = 8
const INDEX_SLACK_BYTES = 32 << 10
const ZEROS = Buffer.alloc(64 << 10)

export type Changes = ReadonlyMap<string, Uint8Array | undefined>
type Stored = [key: string, at: number, length: number, write: number]

interface Line {
  /** A key alone is deleted. */
  readonly entries: (Stored | [key: string])[]
  /** All free space has zeros. */
  readonly isClosed?: boolean
}

export const damaged = (path: string, at: number): ConcordatError =>
  new ConcordatError("STATE_DAMAGED", `${path} is damaged at byte ${at}: restore it from a copy, or begin with a new one`)

export const checksum = (data: Uint8Array | string, salt = ""): Buffer =>
  createHash("sha256").update(salt).update(data).digest().subarray(0, CHECKSUM_BYTES)
const extentOf = (stored: Stored): Extent => ({ at: stored[1], length: CHECKSUM_BYTES + stored[2] })

function encode(line: Line): Buffer {
  const json = JSON.stringify(line)
  return Buffer.from(`${checksum(json).toString("hex")}${json}\n`)
}

function decode(text: string): Line | undefined {
  const json = text.slice(2 * CHECKSUM_BYTES)
  return text.startsWith(checksum(json).toString("hex")) ? JSON.parse(json) : undefined
}

/** `undefined` for a file that has no index. */
export function formatOf({ fd }: FileHandle): number | undefined {
  const found = Buffer.alloc(HEADER.length)
  readSync(fd, found, 0, found.length, 0)
  return [2, FORMAT].find((format) => found.equals(headerOf(format)))
}

export class IndexedFile {
  readonly #values = new Map<string, Stored>()
  readonly #space = new Space()
  #index: Extent = { at: UNIT_BYTES, length: 0 }
  #indexBytes = 0
  #lastWrite = 0
  /** The last line says so. */
  #isClosed = true
  /** After a crash or a failed write, free space may have data. */
  #needsScrub = false
  /** The header and the end of the index, which every write changes. `undefined` during a write. */
  #fingerprint: Buffer | undefined

  /** For an empty file. */
  constructor(
    private readonly path: string,
    readonly file: FileHandle,
  ) {
    this.#space.use({ at: 0, length: UNIT_BYTES })
  }

  static async load(path: string, file: FileHandle): Promise<IndexedFile> {
    const loaded = new IndexedFile(path, file)
    loaded.#load((await file.stat()).size)
    return loaded
  }

  /** Whether the last writer has closed the file. */
  get isClosed(): boolean {
    return this.#isClosed
  }

  /** Whether another process has written to the file since it was loaded. */
  get isChangedByOthers(): boolean {
    return this.#fingerprint?.equals(this.#readFingerprint()) === false
  }

  #readFingerprint(): Buffer {
    const [from, to] = this.#endOfIndex()
    return Buffer.concat([this.#read({ at: 0, length: UNIT_BYTES }), this.#read({ at: this.#index.at + from, length: to - from })])
  }

  #endOfIndex(): [from: number, to: number] {
    return [Math.max(0, this.#indexBytes - END_BYTES), Math.min(this.#index.length, this.#indexBytes + END_BYTES)]
  }

  async #change(work: () => Promise<void>): Promise<void> {
    this.#fingerprint = undefined
    try {
      // A killed process may have written its last line without syncing it. The scrub syncs it before it erases what the line has replaced.
      if (this.#needsScrub) await this.#scrub()
      await work()
    } finally {
      this.#fingerprint = this.#readFingerprint()
    }
  }

  /** Erases what a crash has left in free space. */
  recover(): Promise<void> {
    return this.#change(async () => {})
  }

  #load(size: number): void {
    const header = this.#read({ at: 0, length: UNIT_BYTES })
    this.#index = { at: header.readUIntBE(HEADER.length, 6), length: header.readUIntBE(HEADER.length + 6, 6) }
    if (this.#index.at + this.#index.length > size) throw damaged(this.path, size)
    const index = this.#read(this.#index)
    const texts = index.toString().split("\n").slice(0, -1)
    const lines = texts.map(decode)
    if (!lines.at(-1)?.entries.every((entry) => entry.length === 1 || this.#readValue(entry))) lines.pop()
    if (lines.length === 0) throw damaged(this.path, this.#index.at)
    for (const [number, line] of lines.entries()) {
      if (!line) throw damaged(this.path, this.#index.at + this.#indexBytes)
      this.#apply(line)
      this.#indexBytes += Buffer.byteLength(texts[number] ?? "") + 1
    }
    this.#space.use(this.#index)
    for (const stored of this.#values.values()) {
      const extent = extentOf(stored)
      if (extent.at + extent.length > size) throw damaged(this.path, size)
      this.#space.use(extent)
    }
    this.#needsScrub = !this.#isClosed || lines.length < texts.length
    this.#fingerprint = Buffer.concat([header, index.subarray(...this.#endOfIndex())])
  }

  /** Whether a fifth of the file is free space. */
  get isSparse(): boolean {
    return this.#space.end > 1.25 * this.#space.usedBytes + (2 << 20)
  }

  keys(): Iterable<string> {
    return this.#values.keys()
  }

  get(key: string): Uint8Array | undefined {
    const stored = this.#values.get(key)
    const value = stored && this.#readValue(stored)
    if (stored && !value) throw damaged(this.path, stored[1])
    return value
  }

  write(changes: Changes): Promise<void> {
    return this.#change(() => this.#store(changes))
  }

  async #store(changes: Changes): Promise<void> {
    this.#needsScrub = true
    if (this.#isClosed && formatOf(this.file) === 2) await this.#pointTo(this.#index)
    if (this.#isClosed) await this.#append({ entries: [] })
    const [write, entries] = [++this.#lastWrite, [] as Line["entries"]]
    const replaced = [...changes.keys()].map((key) => this.#values.get(key)).flatMap((stored) => (stored ? [extentOf(stored)] : []))
    try {
      for (const [key, value] of changes) {
        if (value) {
          const { at, length } = this.#space.allocate(CHECKSUM_BYTES + value.length)
          entries.push([key, at, value.length, write])
          this.#write(Buffer.concat([checksum(value, `${write} `), value], padded(length)), at)
        } else if (this.#values.has(key)) entries.push([key])
      }
      await this.#append({ entries })
    } catch (error) {
      for (const entry of entries) if (entry.length !== 1) this.#space.free(extentOf(entry))
      throw error
    }
    for (const extent of replaced) this.#space.free(extent)
    try {
      for (const extent of replaced) this.#erase(extent)
      if ([...changes.values()].includes(undefined)) await this.file.datasync()
      this.#needsScrub = false
    } catch {
      // The write has succeeded. The next one erases the old values.
    }
  }

  /** Spares the next `load` the search for old values. */
  markClosed(): Promise<void> {
    return this.#change(async () => {
      if (this.#isClosed) return
      ftruncateSync(this.file.fd, this.#space.end)
      await this.file.datasync()
      await this.#append({ entries: [], isClosed: true })
    })
  }

  async #append(line: Line): Promise<void> {
    const bytes = encode(line)
    if (this.#indexBytes + bytes.length > this.#index.length) await this.#moveIndex(bytes.length)
    this.#write(bytes, this.#index.at + this.#indexBytes)
    await this.file.datasync()
    this.#indexBytes += bytes.length
    this.#apply(line)
  }

  #apply({ entries, isClosed = false }: Line): void {
    for (const entry of entries) {
      if (entry.length === 1) this.#values.delete(entry[0])
      else this.#values.set(entry[0], entry)
      this.#lastWrite = Math.max(this.#lastWrite, entry[3] ?? 0)
    }
    this.#isClosed = isClosed
  }

  async #moveIndex(room: number): Promise<void> {
    // The empty line keeps `load` from verifying all values.
    const bytes = Buffer.concat([encode({ entries: [...this.#values.values()] }), encode({ entries: [] })])
    const [old, index] = [this.#index, this.#space.allocate(padded(1.25 * bytes.length + room + INDEX_SLACK_BYTES))]
    try {
      this.#write(Buffer.concat([bytes], index.length), index.at)
      await this.file.datasync()
      await this.#pointTo(index)
    } catch (error) {
      this.#space.free(index)
      throw error
    }
    this.#index = index
    this.#indexBytes = bytes.length
    this.#space.free(old)
    this.#erase(old)
  }

  async #pointTo({ at, length }: Extent): Promise<void> {
    const header = Buffer.concat([HEADER], UNIT_BYTES)
    header.writeUIntBE(length, header.writeUIntBE(at, HEADER.length, 6), 6)
    this.#write(header, 0)
    await this.file.datasync()
  }

  /** Erases whatever is in free space. */
  async #scrub(): Promise<void> {
    await this.#pointTo(this.#index)
    const unused = { at: this.#index.at + this.#indexBytes, length: this.#index.length - this.#indexBytes }
    for (const gap of [unused, ...this.#space.gaps()]) this.#erase(gap, (part, zeros) => !this.#read(part).equals(zeros))
    ftruncateSync(this.file.fd, this.#space.end)
    await this.file.datasync()
    this.#needsScrub = false
  }

  #erase({ at, length }: Extent, hasData: (part: Extent, zeros: Buffer) => boolean = () => true): void {
    for (let done = 0; done < length; done += ZEROS.length) {
      const zeros = ZEROS.subarray(0, length - done)
      if (hasData({ at: at + done, length: zeros.length }, zeros)) this.#write(zeros, at + done)
    }
  }

  #readValue(stored: Stored): Uint8Array | undefined {
    const bytes = this.#read(extentOf(stored))
    const value = new Uint8Array(bytes.buffer, CHECKSUM_BYTES)
    return checksum(value, `${stored[3]} `).equals(bytes.subarray(0, CHECKSUM_BYTES)) ? value : undefined
  }

  // Reads and writes are synchronous, so that no value is erased while it is read. They cost less than a trip to the thread pool.

  #read({ at, length }: Extent): Buffer {
    const bytes = Buffer.alloc(length)
    for (let done = 0, read = 1; done < length && read > 0; done += read) read = readSync(this.file.fd, bytes, done, length - done, at + done)
    return bytes
  }

  /** A write may end early without an error, as on a disk that is nearly full. */
  #write(bytes: Buffer, at: number): void {
    for (let done = 0; done < bytes.length;) done += writeSync(this.file.fd, bytes, done, bytes.length - done, at + done)
  }
}
