// The dialog with a group's name, members and roles.
import type { Group } from "@concordat/client"
import { confirm, Dialog } from "./dialog.js"
import { type Child, h, isolated, type View } from "./dom.js"
import type { Messenger } from "./messenger.js"
import { noteRoles } from "./notices.js"
import { explainQueued, toast } from "./toasts.js"
import { avatar, button, count } from "./widgets.js"

const row = (person: string, detail: string, ...actions: Child[]): View =>
  h("li", { key: person, class: "row" }, avatar(person), h("span", { class: "grow" }, isolated(person), h("small", {}, detail)), actions)

function member(messenger: Messenger, group: Group, dialog: Dialog, person: string): View {
  const isAdmin = group.roles?.admins.includes(person) ?? false
  const role = isAdmin ? "Admin" : "Member"
  if (person === messenger.client.person) return row(person, `${role} · you`)
  // `rolesChanged` reports only the changes of other members.
  const setRole = () => dialog.run(() => group.setRole(person, isAdmin ? "member" : "admin").then(() => noteRoles(group)))
  const remove = () =>
    confirm(["Remove ", isolated(person), "?"], "They keep the messages that they have, and can return only by invitation.", "Remove", () =>
      dialog.run(() => group.remove(person)),
    )
  const change = isAdmin ? "Make member" : "Make admin"
  return row(
    person,
    role,
    messenger.may(group, "roles") && button(change, setRole, { "aria-label": `${change}: ${person}` }),
    messenger.may(group, isAdmin ? "roles" : "remove") && button("Remove", remove, { "aria-label": `Remove ${person}` }),
  )
}

function nameForm(messenger: Messenger, group: Group, dialog: Dialog): View {
  const input = h("input", { name: "name", value: messenger.titleOf(group), dir: "auto", required: true, pattern: ".*\\S.*", autocomplete: "off" })
  return dialog.form(
    (data) => group.rename(String(data.get("name")).trim()),
    h("div", { class: "inline" }, h("label", { class: "field grow" }, "Name", input), h("button", { class: "button" }, "Rename")),
  )
}

export function showMembers(messenger: Messenger, group: Group): void {
  new Dialog("Members", (dialog) => {
    const others = messenger.contacts.filter((person) => !group.people.includes(person) && !group.roles?.banned.includes(person))
    const invitable = (person: string) =>
      row(
        person,
        "Not in this group",
        button("Invite", () => dialog.run(() => group.invite(person)), { "aria-label": `Invite ${person}` }),
      )
    const leave = () =>
      confirm("Leave this conversation?", "You keep its messages. Leaving takes effect when another member is online.", "Leave", () => {
        dialog.close()
        group.leave().catch((error) => toast(explainQueued(error)))
      })
    return [
      messenger.may(group, "policy") && nameForm(messenger, group, dialog),
      h("h3", {}, count(group.people.length, "person", "people")),
      h(
        "ul",
        {},
        group.people.map((person) => member(messenger, group, dialog, person)),
      ),
      messenger.may(group, "add") && others.length > 0 && [h("h3", {}, "Add people"), h("ul", {}, others.map(invitable))],
      h(
        "div",
        { class: "buttons" },
        h(
          "small",
          { class: "grow" },
          `${group.kind === "mls" ? "MLS" : "DeMLS"} group in epoch ${group.epoch}${group.isProvisional ? " (provisional)" : ""}`,
        ),
        group.status === "member" && button("Leave", leave, { class: "button danger" }),
      ),
    ]
  })
}
