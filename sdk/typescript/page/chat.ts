// The pane of the open conversation.
import type { Group } from "@concordat/client"
import { Backlog, banner } from "./backlog.js"
import { Composer } from "./composer.js"
import { confirm } from "./dialog.js"
import { type Child, h, isolated, type View } from "./dom.js"
import { ENDED } from "./list.js"
import { showMembers } from "./members.js"
import type { Conversation, Messenger } from "./messenger.js"
import { showPane } from "./panes.js"
import { afterDraw, focus } from "./screen.js"
import { showSearch } from "./search.js"
import { Timeline } from "./timeline.js"
import { complain, explainQueued, toast } from "./toasts.js"
import { avatar, button, emptyState, iconButton, loading, quoted } from "./widgets.js"

export class Chat {
  readonly #messenger: Messenger
  readonly #composers = new Map<string, Composer>()
  #open: { timeline: Timeline; backlog: Backlog } | undefined

  constructor(messenger: Messenger) {
    this.#messenger = messenger
  }

  view(): Child {
    const { client, current } = this.#messenger
    const group = current && client.group(current.groupId)
    if (this.#open && (this.#open.timeline.group.id !== group?.id || group.isInvitation)) {
      this.#open.timeline.close()
      this.#open = undefined
    }
    if (!group) return [h("header", { class: "bare" }, this.#back()), this.#placeholder()]
    const body = group.isInvitation ? this.#invitation(group) : this.#conversation(current, group)
    return [this.#header(group), h("div", { key: group.id, class: "conversation" }, body)]
  }

  #back(): View {
    const hasNews = this.#messenger.conversations.some((other) => other !== this.#messenger.current && (other.unread > 0 || other.isInvitation))
    return iconButton("back", "Conversations", () => showPane("list", "open-entry"), { class: hasNews ? "round back news" : "round back" })
  }

  #header(group: Group): View {
    const title = this.#messenger.titleOf(group)
    const isMember = group.status === "member"
    return h(
      "header",
      {},
      this.#back(),
      avatar(title, !group.peer),
      h(
        "div",
        { class: "grow" },
        h("h2", { class: "clipped" }, isolated(title)),
        isMember && h("small", { class: "clipped" }, `Here: ${group.people.map(quoted).join(", ")}`),
      ),
      !group.isInvitation && iconButton("search", "Search this conversation", () => showSearch(this.#messenger, group)),
      isMember && !group.isInvitation && iconButton("people", "Members", () => showMembers(this.#messenger, group)),
    )
  }

  #placeholder(): View {
    const { common, openId, isLoading } = this.#messenger
    if (isLoading) return loading("Loading …")
    if (common.needsInvitation) return emptyState("split", "The south is cut off", "Another window in the south can invite you to the common group.")
    if (openId === common.id && common.isEntering) return emptyState("clock", "Joining the common group …", "This needs a quorum of the cluster.")
    return emptyState("chat", "No conversation is open", "Choose one from the list, or start a new one.")
  }

  #invitation(group: Group): View {
    const accept = () => group.accept().then(() => focus("text", "chat"), complain)
    const decline = () => group.decline().then(() => showPane("list"), complain)
    return emptyState(
      "people",
      [isolated(group.inviter ?? "Somebody"), group.peer ? " wants to chat with you" : " invites you to this group"],
      "Accept to read the messages. Declining deletes them.",
      button("Decline", decline),
      button("Accept", accept, { class: "button primary" }),
    )
  }

  #conversation(conversation: Conversation, group: Group): Child {
    const { connection, common, openId } = this.#messenger
    this.#open ??= { timeline: new Timeline(this.#messenger, group, conversation), backlog: new Backlog() }
    const { timeline, backlog } = this.#open
    if (this.#composers.size === 0) afterDraw(() => document.activeElement === document.body && focus("text"))
    const composer = this.#composers.get(openId) ?? new Composer()
    this.#composers.set(openId, composer)
    const onPosted = () => {
      timeline.toEnd()
      common.posted(group)
    }
    const isMember = group.status === "member"
    return [
      h(
        "div",
        { "aria-live": "polite" },
        isMember && [backlog.view(connection, group, timeline.newest), group.id === common.id && this.#newcomers(group)],
      ),
      timeline.view(conversation, composer),
      isMember ? composer.view(group, onPosted) : this.#readOnly(group),
    ]
  }

  #newcomers(group: Group): View[] {
    return this.#messenger.common.newcomers.map((name) => {
      const invite = () => group.invite(name).catch((error) => toast(explainQueued(error)))
      return banner("info", "people", [isolated(name), " has arrived at this site."], button(["Invite ", isolated(name)], invite))
    })
  }

  #readOnly(group: Group): View {
    const { status } = group
    if (status === "joining" || status === "member") return h("p", { class: "ended" }, "Joining …")
    const forget = () =>
      confirm("Delete this conversation?", "Its messages are erased from this device.", "Delete", () =>
        group.forget().then(() => showPane("list"), complain),
      )
    return h("div", { class: "ended" }, h("p", {}, `${ENDED[status]}.`), button("Delete conversation", forget))
  }
}
