// What the host adds to the messages of the core, whose types are generated.
import { ConcordatError } from "../error.js"
import type { ErrorInfo, Output, Request } from "./types.js"

/** What every tab learns. `restarted`: the core runs anew, in this tab or in another one. */
export type News = Extract<Output, { type: "view" | "event" }> | { type: "problem"; error: ErrorInfo } | { type: "restarted" }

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

export const closedError = () => new ConcordatError("CANCELED", "this client was closed; its outbox is sent after the next connect()", {}, true)
