// What the core and its host say to one another. sdk/web/src/protocol.rs has the same types.
import { ConcordatError } from "../error.js"
import type { ChatMessage, EventName } from "../events.js"
import type { Group, GroupKind, GroupStatus } from "../group.js"

export type Action =
  | { type: "join"; trustGateway: boolean }
  | { type: "invite" | "remove"; clients: readonly string[] }
  | { type: "send" | "sendQuietly" | "sendTransient"; data: Uint8Array }
  | { type: "messages"; after: number }
  | { type: "queue"; data: Uint8Array; isQuiet: boolean }
  | { type: "cancel"; id: number }
  | { type: "page"; before: number | undefined; limit: number }
  | { type: "rename"; name: string }
  | { type: "setRights"; rights: readonly string[] }
  | { type: "setRole"; person: string; role: string }
  | { type: "accept" | "decline" | "waiting" | "update" | "keys" | "sync" | "leave" | "delete" | "forget" }

export type Request =
  | { type: "start" | "trim" | "groups" | "joinDimls" | "syncAll" | "wakeupKey" | "devices" | "joinOwnGroups" | "deleteAccount" | "blocked" }
  | { type: "waitingChanges" | "signOut" | "lostGroups" }
  | { type: "dismissLostGroup"; group: string }
  | { type: "cancelChange"; group: string | undefined; id: number }
  | { type: "revokeDevice"; client: string }
  | { type: "setBlocked"; person: string; isBlocked: boolean }
  | {
      type: "create"
      kind: GroupKind
      id: string | undefined
      members: readonly string[]
      name: string | undefined
      rights: readonly string[] | undefined
    }
  | { type: "createSuccessor"; after: string; members: readonly string[] }
  | { type: "registerWakeup"; endpoint: string; publicKey: Uint8Array; authSecret: Uint8Array }
  | { type: "forgetWakeup"; endpoint: string }
  | { type: "setVerified"; member: string; signatureKey: Uint8Array; isVerified: boolean }
  | { type: "inGroup"; group: string; action: Action }

export interface Settings {
  id: Uint8Array
  patienceMs: number
  keyPackages: number
  keyLifetimeMs: number | undefined
  keptMessages: number
  asks: boolean
  accountKey: Uint8Array | undefined
}

export type Input =
  | { type: "open"; number: number; file: Uint8Array; settings: Settings }
  | { type: "request"; number: number; request: Request }
  | { type: "answer"; call: number; message: Uint8Array }
  | { type: "end"; call: number; failure?: Failure & { code: number; isFromGateway: boolean } }

export type Failure = Pick<ConcordatError, "reason" | "message" | "facts" | "isTemporary" | "retryAfterMs">

export type View = Pick<
  Group,
  | "id"
  | "kind"
  | "epoch"
  | "seq"
  | "next"
  | "members"
  | "authenticator"
  | "keyChanges"
  | "isProvisional"
  | "name"
  | "roles"
  | "inviter"
  | "isInvitation"
> & {
  /** The program asks for consent, and has not given it. */
  isUnaccepted: boolean
  /** `refused`: the attempt to create or join it. */
  status: GroupStatus | "refused"
}

export type Message = Omit<ChatMessage, "text" | "person" | "device">

export type Event =
  | { name: "message"; message: Message; entry?: number }
  | { name: "transient"; sender: string; isOwn: boolean; data: Uint8Array }
  | { name: "invited"; inviter: string }
  | { name: "newDevice"; member: string }
  | { name: "renamed"; by: string; to: string }
  | { name: Exclude<EventName, "message" | "transient" | "invited" | "newDevice" | "renamed">; failure?: Failure }

/** What every tab learns. */
export type News =
  | { type: "view"; view: View }
  | { type: "forgotten"; group: string }
  | { type: "event"; group?: string; event: Event }
  /** Another tab runs the core now. */
  | { type: "restarted" }

export type Call = { type: "call"; call: number; path: string; message: Uint8Array; timeoutMs?: number; device?: string }

export type Output =
  | News
  | Call
  | { type: "cancel"; call: number }
  | { type: "consumed"; call: number; messages: number }
  | { type: "reply"; number: number; value: unknown }
  | { type: "failed"; number: number; failure: Failure }

export type Step = { blocks: [number, Uint8Array][]; erases: boolean; outputs: Output[] } | { crash: string }

export type Tell = (news: News) => void

/** The core, in this tab or in another one. */
export interface Core {
  request(request: Request): Promise<unknown>
  close(): Promise<void>
}

export const toFailure = ({ reason, message, facts, isTemporary, retryAfterMs }: Failure): Failure => ({
  reason,
  message,
  facts,
  isTemporary,
  retryAfterMs,
})

export const toError = ({ reason, message, facts, isTemporary, retryAfterMs }: Failure): ConcordatError =>
  new ConcordatError(reason, message, facts, isTemporary, retryAfterMs)

export const problem = (error: Failure): News => ({ type: "event", event: { name: "problem", failure: toFailure(error) } })

export const closedError = () => new ConcordatError("CANCELED", "this client was closed; what was stored goes on when it is opened again", {}, true)
