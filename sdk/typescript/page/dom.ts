// Views describe elements with `h`, and `patch` updates the DOM in place, so that focus, selection and scroll positions survive.
// A string always becomes a text node: nothing here parses HTML.

type Listeners = { [Name in keyof HTMLElementEventMap as `on${Name}`]?: (event: HTMLElementEventMap[Name]) => unknown }
/** `key` identifies an element among its siblings. An attribute that is `false` or `undefined` is absent. */
type Props = Listeners & { key?: string } & Record<string, unknown>

export interface View {
  readonly tag: string
  readonly props: Props
  readonly children: readonly Child[]
}
export type Child = View | string | false | undefined | readonly Child[]

export const h = (tag: string, props: Props = {}, ...children: Child[]): View => ({ tag, props, children })

/** Text that a user wrote. Its direction cannot affect what surrounds it. */
export const isolated = (text: string): View => h("bdi", {}, text)

export const classes = (...names: (string | false | undefined)[]): string => names.filter(Boolean).join(" ")

export const element = <E extends HTMLElement>(id: string) => document.getElementById(id) as E | null

const SVG = "http://www.w3.org/2000/svg"
const keys = new WeakMap<Node, string>()
const applied = new WeakMap<Element, Props>()

function flatten(children: readonly Child[], path: string, flat: Map<string, View | string>): typeof flat {
  for (const [index, child] of children.entries()) {
    if (!child) continue
    if (typeof child === "string") flat.set(`text ${path}${index}`, child)
    else if ("tag" in child) flat.set(child.props.key ? `${child.tag} #${child.props.key}` : `${child.tag} ${path}${index}`, child)
    else flatten(child, `${path}${index}.`, flat)
  }
  return flat
}

function create(parent: Element, view: View | string): ChildNode {
  if (typeof view === "string") return document.createTextNode(view)
  return view.tag === "svg" || parent.namespaceURI === SVG ? document.createElementNS(SVG, view.tag) : document.createElement(view.tag)
}

function update(node: Element, { props, children }: View): void {
  const before = applied.get(node) ?? {}
  applied.set(node, props)
  for (const name of Object.keys({ ...before, ...props })) {
    const value = props[name]
    if (name === "key" || value === before[name]) continue
    if (name.startsWith("on")) {
      if (before[name]) node.removeEventListener(name.slice(2), before[name] as EventListener)
      if (value) node.addEventListener(name.slice(2), value as EventListener)
    } else if (value === undefined || value === false) node.removeAttribute(name)
    else node.setAttribute(name, value === true ? "" : String(value))
  }
  patch(node, children)
}

export function patch(parent: Element, children: readonly Child[]): void {
  const wanted = flatten(children, "", new Map())
  const kept = new Map<string, ChildNode>()
  for (const node of [...parent.childNodes]) {
    const key = keys.get(node)
    if (key && wanted.has(key)) kept.set(key, node)
    else node.remove()
  }
  let next = parent.firstChild
  for (const [key, view] of wanted) {
    const node = kept.get(key) ?? create(parent, view)
    keys.set(node, key)
    if (typeof view !== "string") update(node as Element, view)
    else if (node.nodeValue !== view) node.nodeValue = view
    if (node === next) next = node.nextSibling
    else parent.insertBefore(node, next)
  }
}
