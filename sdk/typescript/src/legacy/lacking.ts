// What only groups of the core have.
import { needsCore } from "../error.js"

const refusing = (what: string) => (): Promise<never> => Promise.reject(needsCore(what))

export class Lacking {
  readonly name = undefined
  readonly peer = undefined
  readonly roles = undefined
  readonly inviter = undefined
  readonly isInvitation = false
  readonly accept = refusing("accept()")
  readonly decline = refusing("decline()")
  readonly rename = refusing("rename()")
  readonly setRights = refusing("setRights()")
  readonly setRole = refusing("setRole()")
  readonly queue = refusing("queue()")
  readonly waiting = refusing("waiting()")
  readonly cancel = refusing("cancel()")
  readonly sendTransient = refusing("sendTransient()")
  readonly page = refusing("page()")
  readonly post = refusing("post()")
  readonly react = refusing("react()")
  readonly unreact = refusing("unreact()")
  readonly edit = refusing("edit()")
  readonly deleteMessage = refusing("deleteMessage()")
  readonly timeline = refusing("timeline()")
  readonly search = refusing("search()")
  readonly retry = refusing("retry()")
  readonly discard = refusing("discard()")
  readonly item = refusing("item()")
  readonly markRead = refusing("markRead()")
  readonly mute = refusing("mute()")
  readonly unmute = refusing("unmute()")
  readonly mutedUntil = refusing("mutedUntil()")
  readonly flush = refusing("flush()")

  watchTimeline(): never {
    throw needsCore("watchTimeline()")
  }
}
