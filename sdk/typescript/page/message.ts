// One item of a timeline: its bubble, its reactions, and what the user can do with it.
import type { Group, TimelineItem } from "@concordat/client"
import type { Attachments } from "./attachments.js"
import type { Composer } from "./composer.js"
import { confirm } from "./dialog.js"
import { type Child, classes, h, isolated, type View } from "./dom.js"
import { complain } from "./toasts.js"
import { avatar, button, clock, hueOf, icon, iconButton } from "./widgets.js"

export interface Context {
  readonly group: Group
  readonly isAdmin: boolean
  readonly composer: Composer
  readonly attachments: Attachments
  /** The one message that the Tab key stops at. The arrow keys reach the others. */
  readonly currentId: string | undefined
  /** The message that the last jump has led to. */
  readonly targetId: string | undefined
  jumpTo(id: string): void
}

const EMOJI = ["👍", "❤️", "😂", "🎉", "🙏"]

function toggle(group: Group, { id, reactions }: TimelineItem, emoji: string): void {
  const isOwn = reactions.some((reaction) => reaction.emoji === emoji && reaction.isOwn)
  const call = isOwn ? group.unreact(id, emoji) : group.react(id, emoji)
  call.catch(complain)
}

function actions(item: TimelineItem, { group, composer, isAdmin }: Context, tabindex: number): View {
  const remove = () => confirm("Delete this message?", "It is erased for every member.", "Delete", () => group.deleteMessage(item.id).catch(complain))
  return h(
    "div",
    { class: "actions", role: "group", "aria-label": "Actions" },
    EMOJI.map((emoji) => button(emoji, () => toggle(group, item, emoji), { class: "round", tabindex, "aria-label": `React with ${emoji}` })),
    iconButton("reply", "Reply", () => composer.reply(item), { tabindex }),
    item.isOwn && iconButton("edit", "Edit", () => composer.edit(item), { tabindex }),
    (item.isOwn || isAdmin) && iconButton("delete", "Delete", remove, { tabindex }),
  )
}

function quote({ replyTo, quote }: TimelineItem, { jumpTo }: Context, tabindex: number): Child {
  if (!replyTo) return undefined
  if (!quote) return h("div", { class: "quote" }, h("i", {}, "The quoted message is not available"))
  const content = [h("b", {}, isolated(quote.person)), h("span", { class: "clipped" }, isolated(quote.text || "Attachment"))]
  return button(content, () => jumpTo(replyTo), { class: "quote", style: hueOf(quote.person), tabindex })
}

function reactions(item: TimelineItem, { group }: Context, tabindex: number): Child {
  const chips = item.reactions.map(({ emoji, people, isOwn }) =>
    button([h("bdi", { class: "clipped" }, emoji), String(people.length)], () => toggle(group, item, emoji), {
      key: emoji,
      class: "reaction",
      tabindex,
      title: people.join(", "),
      disabled: group.status !== "member",
      "aria-label": `${emoji} by ${people.join(", ")}`,
      "aria-pressed": String(isOwn),
    }),
  )
  return chips.length > 0 && h("div", { class: "reactions" }, chips)
}

/** An item that was sent can still have a failure: that of an edit, a deletion or a reaction. */
function failure({ id, failure, delivery }: TimelineItem, { group }: Context): Child {
  if (!failure) return undefined
  const cause =
    failure.reason !== "NOT_A_MEMBER" ? failure.message : group.peer ? "one of you had left this conversation." : "you were no longer a member."
  return h(
    "div",
    { class: "failure", role: "group", "aria-label": "Failure" },
    h("p", {}, h("b", {}, delivery === "sending" ? "Not sent: " : "Your change was not sent: "), isolated(cause)),
    group.status === "member" && button("Retry", () => group.retry(id).catch(complain)),
    button("Discard", () => group.discard(id).catch(complain)),
  )
}

function delivery({ delivery, isOwn, failure }: TimelineItem): Child {
  if (failure && delivery === "sending") return h("span", { class: "pending danger" }, icon("warning"), "failed")
  if (delivery === "sent") return isOwn && h("span", { role: "img", "aria-label": "sent" }, icon("check"))
  return h("span", { class: "pending" }, icon(delivery === "sending" ? "clock" : "split"), delivery)
}

/** `continues` says that the line above is a recent message of the same person. */
export function message(item: TimelineItem, continues: boolean, context: Context): View {
  const { id, person, isOwn, isDeleted, text } = item
  const tabindex = id === context.currentId ? 0 : -1
  const hasName = !isOwn && !continues && !context.group.peer
  const hasFailed = item.failure && item.delivery === "sending"
  const kinds = classes(
    "message",
    hasFailed ? "failed" : item.delivery,
    isOwn && "own",
    continues && "continues",
    id === context.targetId && "target",
  )
  const content = isDeleted
    ? h("p", { class: "text" }, h("i", {}, "Message deleted"))
    : [
        quote(item, context, tabindex),
        item.attachments.map((attachment, index) => context.attachments.view(`${id}/${index}`, attachment, item.pictures[index], tabindex)),
        item.upload && h("progress", { max: item.upload.total, value: item.upload.done, "aria-label": "Upload" }),
        text && h("p", { class: "text", dir: "auto" }, text),
      ]
  return h(
    "article",
    { key: id, id: `message-${id}`, "data-id": id, tabindex, class: kinds },
    !isOwn && !continues && avatar(person),
    h(
      "div",
      { class: "bubble" },
      h("b", { class: hasName ? "author" : "unseen", style: hueOf(person) }, isolated(isOwn ? "You" : person)),
      content,
      h("small", { class: "meta" }, item.isEdited && !isDeleted && h("span", {}, "edited"), clock(item.time), delivery(item)),
    ),
    !isDeleted && reactions(item, context, tabindex),
    failure(item, context),
    !isDeleted && !hasFailed && context.group.status === "member" && actions(item, context, tabindex),
  )
}
