// Small views and formats that several parts of the page use.
import { type Child, classes, h, type View } from "./dom.js"

const ICONS = {
  back: "M15 5l-7 7 7 7",
  chat: "M4 6a2 2 0 0 1 2-2h12a2 2 0 0 1 2 2v9a2 2 0 0 1-2 2H9l-5 4z",
  check: "M5 13l4 4L19 7",
  clock: "M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18zM12 7v5l3 2",
  close: "M6 6l12 12M18 6L6 18",
  cluster: "M9 3h6v5H9zM3 16h6v5H3zM15 16h6v5h-6zM12 8v4M6 16v-4h12v4",
  delete: "M4 7h16M9 7V4h6v3M6 7l1 13h10l1-13",
  down: "M12 4v15M6 13l6 6 6-6",
  edit: "M4 20l1-5L16 4l4 4L9 19zM14 6l4 4",
  file: "M20 11l-8 8a5 5 0 0 1-7-7l8-8a3.4 3.4 0 0 1 5 5l-8 8a1.7 1.7 0 0 1-2.5-2.5L15 7",
  people: "M9 4a3.5 3.5 0 1 0 0 7 3.5 3.5 0 0 0 0-7zM2.5 20a6.5 6 0 0 1 13 0M16 4.5a3.5 3.5 0 0 1 0 6M18 14.5a6 6 0 0 1 3.5 5.5",
  reply: "M10 5l-6 6 6 6M4 11h10a6 6 0 0 1 6 6v2",
  search: "M10.5 4a6.5 6.5 0 1 0 0 13 6.5 6.5 0 0 0 0-13zM15.5 15.5L20 20",
  send: "M12 20V5M6 11l6-6 6 6",
  split: "M7 3v18M7 17c0-5 10-3 10-9V5M14 7l3-3 3 3",
  warning: "M12 3l10 18H2zM12 10v5M12 18v.01",
}
export type Icon = keyof typeof ICONS

export const icon = (name: Icon): View => h("svg", { class: "icon", viewBox: "0 0 24 24", "aria-hidden": "true" }, h("path", { d: ICONS[name] }))

export const button = (label: Child, onclick: () => unknown, props = {}): View =>
  h("button", { type: "button", class: "button", onclick, ...props }, label)

export const iconButton = (name: Icon, label: string, onclick: () => unknown, props = {}): View =>
  button(icon(name), onclick, { class: "round", "aria-label": label, title: label, ...props })

/** A style with a colour that is the same for a name in every window. */
export const hueOf = (name: string): string => `--hue: ${[...name].reduce((sum, letter) => (sum * 37 + (letter.codePointAt(0) ?? 0)) % 360, 0)}`

export function avatar(name: string, isGroup = false): View {
  const initials = name.split(/\s+/).flatMap((word) => /[\p{L}\p{N}]/u.exec(word) ?? [])
  return h(
    "span",
    { class: classes("avatar", isGroup && "of-group"), style: hueOf(name), "aria-hidden": "true" },
    initials.slice(0, 2).join("") || "#",
  )
}

export const emptyState = (name: Icon, title: Child, text: Child, ...actions: Child[]): View =>
  h("div", { class: "empty" }, icon(name), h("h3", {}, title), h("p", {}, text), h("div", { class: "buttons" }, actions))

export const loading = (text: string): View => h("p", { class: "loading", role: "status" }, text)

export const count = (number: number, one: string, many = `${one}s`): string => `${number} ${number === 1 ? one : many}`

const CLOCK = new Intl.DateTimeFormat(undefined, { timeStyle: "short" })
export const clock = (time: number): View => h("time", { datetime: new Date(time).toISOString() }, CLOCK.format(time))

const DATE = new Intl.DateTimeFormat(undefined, { dateStyle: "short", timeStyle: "short" })
export const date = (time: number): View => h("time", { datetime: new Date(time).toISOString() }, DATE.format(time))

export function fileSize(bytes: number): string {
  if (bytes < 1000) return count(bytes, "byte")
  return bytes < 1e6 ? `${Math.round(bytes / 1e3)} kB` : `${(bytes / 1e6).toFixed(1)} MB`
}

/** `isolated`, for a name inside a sentence that has to be one string. */
export const quoted = (text: string): string => `\u2068${text.replace(/[\u202a-\u202e\u2066-\u2069]/g, "")}\u2069`
