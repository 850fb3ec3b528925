// The dialogs that start a group or a direct conversation.
import { ConcordatError, type Group } from "@concordat/client"
import { Dialog } from "./dialog.js"
import { h, isolated, type View } from "./dom.js"
import type { Messenger } from "./messenger.js"
import { avatar, button } from "./widgets.js"

const nobody = () => h("p", { class: "soft" }, "Nobody else is here yet. Open another window to add a person.")

const option = (name: string, title: string, text: string, checked: boolean): View =>
  h("label", { class: "row" }, h("span", { class: "grow" }, title, h("small", {}, text)), h("input", { type: "checkbox", name, checked }))

async function openWhenReady(messenger: Messenger, dialog: Dialog, creating: Promise<Group>): Promise<void> {
  const { id } = await creating.catch((error) => {
    // The group stays queued, so the form must not invite a second attempt.
    if (error instanceof ConcordatError && error.isTemporary) dialog.close()
    throw error
  })
  dialog.close()
  messenger.open(id)
}

export function newGroup(messenger: Messenger): void {
  new Dialog("New group", (dialog) => {
    const create = async (data: FormData) => {
      const creating = messenger.client.create({
        name: String(data.get("name")).trim(),
        members: data.getAll("member").map(String),
        kind: data.has("demls") ? "demls" : "mls",
        rights: data.has("adminsOnly") ? "adminsOnly" : "everybody",
      })
      await openWhenReady(messenger, dialog, creating)
    }
    const people = messenger.contacts.map((person) =>
      h(
        "label",
        { key: person, class: "row" },
        avatar(person),
        h("span", { class: "grow" }, isolated(person)),
        h("input", { type: "checkbox", name: "member", value: person }),
      ),
    )
    return dialog.form(
      create,
      h(
        "label",
        { class: "field" },
        "Name",
        h("input", { name: "name", dir: "auto", required: true, pattern: ".*\\S.*", autocomplete: "off", autofocus: true }),
      ),
      h("fieldset", {}, h("legend", {}, "People"), people.length > 0 ? people : nobody()),
      h(
        "fieldset",
        {},
        h("legend", {}, "Settings"),
        option("demls", "Continue while the link is cut", "A DeMLS group. In a plain MLS group, the south waits.", true),
        option("adminsOnly", "Only admins manage the group", "Otherwise every member may invite, remove and rename.", false),
      ),
      h("div", { class: "buttons" }, h("button", { class: "button primary" }, "Create group")),
    )
  })
}

export function newDirect(messenger: Messenger): void {
  new Dialog("New chat", (dialog) => {
    const start = (person: string) => openWhenReady(messenger, dialog, messenger.client.direct(person, { kind: "demls" }))
    const people = messenger.contacts.map((person, index) =>
      button([avatar(person), isolated(person)], () => dialog.run(() => start(person)), { key: person, class: "row", autofocus: index === 0 }),
    )
    return people.length > 0 ? h("div", {}, people) : nobody()
  })
}
