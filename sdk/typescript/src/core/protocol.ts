// What the host adds to the messages of the core, whose types are generated.
import { ConcordatError } from "../error.js"
import type { ErrorInfo, Output, Request } from "./types.js"

/** What every tab learns. `restarted`: the core runs anew, in this tab or in another one. */
export type News = Extract<Output, { type: "view" | "event" | "progress" }> | { type: "problem"; error: ErrorInfo } | { type: "restarted" }

export type Call = Extract<Output, { type: "call" }>

export type Tell = (news: News) => void

/** The core, in this tab or in another one. */
export interface Core {
  request(request: Request): Promise<unknown>
  close(): Promise<void>
}

export const toInfo = ({ reason, message, facts, isTemporary, retryAfterMs }: ErrorInfo): ErrorInfo => ({
  reason,
  message,
  facts,
  isTemporary,
  retryAfterMs,
})

export const toError = ({ reason, message, facts, isTemporary, retryAfterMs }: ErrorInfo): ConcordatError =>
  new ConcordatError(reason, message, facts, isTemporary, retryAfterMs)

export const problem = (error: ErrorInfo): News => ({ type: "problem", error: toInfo(error) })

export const OFFLINE: News = { type: "event", group: undefined, event: { type: "connection", state: "offline" } }

const READING_REQUESTS = "groups connection conversations search exportHistory waitingChanges".split(" ")
const ATTACHMENT_REQUESTS = "encryptAttachment decryptAttachment queuedFile deviceHeader storeAddress".split(" ")
const READING_ACTIONS = "messages page waiting keys timeline diff item mutedUntil".split(" ")

/** Whether a reply promises no change of the state, so that it may be given while the store is full. */
export const onlyReads = (request: Request): boolean =>
  request.type === "inGroup" ? READING_ACTIONS.includes(request.action.type) : [...READING_REQUESTS, ...ATTACHMENT_REQUESTS].includes(request.type)

export const closedError = () => new ConcordatError("CANCELED", "this client was closed; its outbox is sent after the next connect()", {}, true)
