// Opens, creates and upgrades the database of a state in IndexedDB.
//
// Version 2 adds an empty object store with a random name, which tells a database from a later one with the same name. Unlike a record, it needs
// no quota. Libraries that do not check whether they own the state open version 1, so the browser refuses them from then on.
import { ConcordatError, requireSecureContext, stateDeleted } from "./error.js"
import { sleep } from "./gateway.js"

const VERSION = 2
export const TABLE = "state"
const ID_PREFIX = "id "
/** How long an older library has to release the state, as its service worker does by itself. */
const OLDER_WAIT_MS = 5000
const OLDER_PAUSE_MS = 100
/** A request waits behind a deletion or an upgrade that another tab blocks. */
const OPEN_WAIT_MS = 30_000

/** The Web Lock of whoever writes to a state. */
export const lockOf = (name: string) => `concordat ${name}`

export const idOf = (database: IDBDatabase): string => [...database.objectStoreNames].find((name) => name.startsWith(ID_PREFIX)) ?? ""

const heldByOlder = (name: string) =>
  new ConcordatError("STATE_IN_USE", `a tab with another version has the state ${name} open: close or reload that tab`)

/** Held until it is released or the tab is gone. `undefined` if another tab has it. */
export function tryLock(name: string): Promise<(() => void) | undefined> {
  requireSecureContext("a state in IndexedDB")
  return new Promise((resolve, reject) => {
    const hold = (lock: Lock | null) => (lock ? new Promise<void>((release) => resolve(release)) : resolve(undefined))
    navigator.locks.request(lockOf(name), { ifAvailable: true }, hold).catch(reject)
  })
}

/** Opens the database, or creates it. */
export async function openDatabase(name: string, hasLock: boolean): Promise<IDBDatabase> {
  for (const deadline = performance.now() + OLDER_WAIT_MS; performance.now() < deadline; await sleep(OLDER_PAUSE_MS)) {
    const found = await request(name)
    if (found && found.version >= VERSION) return found
    found?.close()
    // An upgrade that waits for an older library would block every other request.
    const release = found && !hasLock ? await tryLock(name) : () => {}
    const upgraded = release && (await request(name, VERSION).finally(release))
    if (upgraded) return upgraded
  }
  throw heldByOlder(name)
}

/** Opens the database that has this id, and never creates one. */
export async function reopenDatabase(name: string, id: string): Promise<IDBDatabase> {
  const found = await request(name)
  if (found && idOf(found) === id) return found
  found?.close()
  throw stateDeleted(`the state ${name}`)
}

/** Without a version, it changes nothing, and returns `undefined` if there is no such database. */
function request(name: string, version?: number): Promise<IDBDatabase | undefined> {
  return new Promise((resolve, reject) => {
    const opening = indexedDB.open(name, version)
    let [isLate, isMissing] = [false, false]
    const timer = setTimeout(() => {
      isLate = true
      reject(heldByOlder(name))
    }, OPEN_WAIT_MS)
    opening.onupgradeneeded = () => {
      isMissing = version === undefined
      if (isMissing || isLate) return opening.transaction?.abort()
      if (!opening.result.objectStoreNames.contains(TABLE)) opening.result.createObjectStore(TABLE)
      opening.result.createObjectStore(ID_PREFIX + crypto.randomUUID())
    }
    opening.onerror = (event) => {
      clearTimeout(timer)
      // Otherwise Firefox reports it to the page.
      event.preventDefault()
      if (isMissing) resolve(undefined)
      else reject(opening.error)
    }
    opening.onsuccess = () => {
      clearTimeout(timer)
      const found = opening.result.version
      if (!isLate && found <= VERSION) return resolve(opening.result)
      opening.result.close()
      reject(
        new ConcordatError("STATE_UNKNOWN", `the database ${name} has version ${found}, and this library reads up to ${VERSION}: use a newer one`),
      )
    }
  })
}
