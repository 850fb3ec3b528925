// Draws the page again after any change of state.
import { type Child, patch } from "./dom.js"

let view: () => Child = () => undefined
let isScheduled = false
const tasks: (() => void)[] = []

export function show(root: () => Child): void {
  view = root
  redraw()
}

/** Several calls in one task cause one update. */
export function redraw(): void {
  if (!isScheduled) queueMicrotask(draw)
  isScheduled = true
}

/** Runs `task` once, when the DOM is up to date. A view may call this. */
export function afterDraw(task: () => void): void {
  tasks.push(task)
}

/** Redraws, and then moves the focus to the first of these elements that exists. */
export function focus(...ids: string[]): void {
  afterDraw(() => focusNow(ids))
  redraw()
}

function focusNow(ids: string[]): void {
  for (const id of ids) {
    const target = document.getElementById(id)
    target?.focus({ preventScroll: true })
    if (document.activeElement === target) return
  }
}

function draw(): void {
  isScheduled = false
  const focused = document.activeElement
  const around = focused?.parentElement?.closest<HTMLElement>("[tabindex]")
  patch(document.body, [view()])
  // A browser drops the focus of an element that is moved or removed.
  if (focused instanceof HTMLElement && focused !== document.body && document.activeElement === document.body) {
    for (const heir of [around, focused]) heir?.focus({ preventScroll: true })
  }
  for (const task of tasks.splice(0)) task()
}
