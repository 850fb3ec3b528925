// The list of conversations.
import type { Group, TimelineItem } from "@concordat/client"
import { type Child, classes, h, isolated, type View } from "./dom.js"
import type { Conversation, Messenger } from "./messenger.js"
import { showsChat } from "./panes.js"
import { showSearch } from "./search.js"
import { newDirect, newGroup } from "./start.js"
import { avatar, button, clock, count, icon, loading } from "./widgets.js"

export const ENDED = { left: "You have left", removed: "You were removed", closed: "This group is closed", refused: "This group was refused" }

export const summary = ({ isDeleted, text, attachments }: TimelineItem): string =>
  isDeleted ? "Message deleted" : text.slice(0, 200) || attachments[0]?.filename || "Attachment"

function mark({ delivery, failure }: TimelineItem): Child {
  if (failure) return h("span", { class: "pending danger", role: "img", "aria-label": "failed" }, icon("warning"))
  return delivery !== "sent" && h("span", { class: "pending", role: "img", "aria-label": delivery }, icon(delivery === "sending" ? "clock" : "split"))
}

function preview({ isInvitation, status, lastMessage: last, peer }: Conversation, group: Group, isOpen: boolean): Child {
  if (isInvitation) return ["Invitation from ", isolated(group.inviter ?? "somebody")]
  if (status !== "member") return status === "joining" ? "Joining …" : ENDED[status]
  // The open conversation already shows its last message.
  if (isOpen && showsChat()) return peer ? "Direct conversation" : count(group.people.length, "person", "people")
  if (!last) return "No messages yet"
  return [mark(last), last.isOwn ? "You: " : !peer && [isolated(last.person), ": "], isolated(summary(last))]
}

function entry(messenger: Messenger, conversation: Conversation): Child {
  const { groupId, unread, isInvitation, peer, time } = conversation
  const group = messenger.client.group(groupId)
  if (!group) return undefined
  const [title, isOpen] = [messenger.titleOf(group), conversation === messenger.current]
  const badge = isInvitation ? "New" : unread > 0 && [unread > 99 ? "99+" : String(unread), h("span", { class: "unseen" }, " unread")]
  const content = [
    avatar(title, !peer),
    h("b", { class: "clipped" }, isolated(title)),
    clock(time),
    h("span", { class: "preview clipped" }, preview(conversation, group, isOpen)),
    badge && h("span", { class: "badge" }, badge),
  ]
  const props = { id: isOpen && "open-entry", class: classes("entry", badge && "unread"), "aria-current": isOpen && "true" }
  return h(
    "li",
    { key: groupId },
    button(content, () => messenger.open(groupId), props),
  )
}

const windowLink = (href: string, text: string) => h("a", { href, target: "_blank", rel: "noopener" }, text)

export const listPane = (messenger: Messenger | undefined): View =>
  h(
    "nav",
    { id: "list", tabindex: -1, "aria-label": "Conversations" },
    h(
      "header",
      {},
      messenger && [button([icon("chat"), "New chat"], () => newDirect(messenger)), button([icon("people"), "New group"], () => newGroup(messenger))],
    ),
    messenger && button([icon("search"), "Search all conversations"], () => showSearch(messenger), { class: "button search" }),
    (!messenger || messenger.isLoading) && loading("Loading conversations …"),
    h(
      "ul",
      {},
      messenger?.conversations.map((conversation) => entry(messenger, conversation)),
    ),
    h(
      "footer",
      {},
      "Each window is another person. ",
      windowLink("./", "Open a window"),
      ", or ",
      windowLink("./?site=south", "one in the south"),
      ".",
    ),
  )
