// Which pane a narrow window shows. A wide one shows all three.
import { focus } from "./screen.js"

export type Pane = "list" | "chat" | "cluster"

export let pane: Pane = location.hash === "#cluster" ? "cluster" : "chat"

/** Focuses the first of `ids` that exists, or else the pane. */
export function showPane(next: Pane, ...ids: string[]): void {
  pane = next
  focus(...ids, next)
}

/** Whether the next draw shows the conversation. The widths are those of style/layout.css. */
export const showsChat = (): boolean => pane === "chat" || innerWidth >= (pane === "list" ? 720 : 1080)

export function isVisible(name: Pane): boolean {
  return document.visibilityState === "visible" && document.getElementById(name)?.checkVisibility({ visibilityProperty: true }) === true
}
