// The page of `mls-gateway dev`: a messenger on @concordat/client, with the cluster beside it. Each window is one person.
import { connect } from "@concordat/client"
import { banner } from "./backlog.js"
import { Chat } from "./chat.js"
import { ClusterPane } from "./cluster.js"
import { dialogs } from "./dialog.js"
import { type Child, h, type View } from "./dom.js"
import { listPane } from "./list.js"
import { Messenger } from "./messenger.js"
import { pane, showPane } from "./panes.js"
import { redraw, show } from "./screen.js"
import { arrive, type Person } from "./server.js"
import { explain, toasts } from "./toasts.js"
import { avatar, emptyState, iconButton } from "./widgets.js"

const CONNECTIONS = {
  connecting: ["", "Connecting"],
  online: ["good", "Online"],
  cutOff: ["bad", "Cut off"],
  offline: ["bad", "Offline"],
  signedOut: ["bad", "Signed out"],
}

let person: Person | undefined
let cluster: ClusterPane | undefined
let messenger: Messenger | undefined
let chat: Chat | undefined
let failure = ""

function topBar(): View {
  const [kind, state] = CONNECTIONS[messenger?.connection ?? "connecting"]
  const toggleCluster = () => (pane === "cluster" ? showPane("chat", "show-cluster") : showPane("cluster"))
  return h(
    "header",
    { class: "top" },
    h("h1", {}, "Concordat"),
    person && avatar(person.name),
    h(
      "div",
      { class: "me" },
      h("b", { class: "clipped" }, person && `${person.name}, in the ${person.site}`),
      h("small", { class: "connection", role: "status" }, h("i", { class: `dot ${kind}` }), state),
    ),
    cluster?.linkSwitch(),
    iconButton("cluster", "Cluster", toggleCluster, { id: "show-cluster", "aria-pressed": String(pane === "cluster") }),
  )
}

function page(): Child {
  const unread = messenger?.conversations.reduce((sum, { unread }) => sum + unread, 0)
  const title = `${unread ? `(${unread}) ` : ""}${person ? `${person.name} · ` : ""}Concordat`
  if (document.title !== title) document.title = title
  const problem = failure || cluster?.problem
  const onkeydown = ({ key }: KeyboardEvent) => key === "Escape" && pane === "cluster" && showPane("chat", "show-cluster")
  return [
    topBar(),
    h("div", { role: "alert" }, problem && banner("waiting", "warning", problem)),
    h(
      "main",
      { "data-pane": pane },
      listPane(messenger),
      h(
        "section",
        { id: "chat", tabindex: -1, "aria-label": "Conversation" },
        chat?.view() ?? (!failure && emptyState("clock", "Signing in …", "This window is creating its keys.")),
      ),
      h(
        "aside",
        { id: "cluster", tabindex: -1, "aria-label": "Cluster", onkeydown },
        cluster?.view(() => messenger?.common.race()),
      ),
    ),
    toasts(),
    dialogs(),
  ]
}

show(page)
// A conversation that becomes visible is marked as read.
document.addEventListener("visibilitychange", redraw)
addEventListener("resize", redraw)
try {
  person = await arrive()
  cluster = new ClusterPane(person)
  redraw()
  const { name, group, gateway } = person
  messenger = new Messenger(await connect({ id: name, state: `concordat ${group} ${name}`, gateway, invitations: "ask" }), person, cluster)
  chat = new Chat(messenger)
  const { common } = messenger
  cluster.onLinkChange = () => {
    common.hasLinkChanged = true
  }
  redraw()
  await common.enter()
} catch (error) {
  failure = explain(error)
}
redraw()
