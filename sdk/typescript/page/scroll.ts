// Keeps a timeline at its end, or else keeps the message that the user is reading in its place.

const SLACK = 24

export const isAtEnd = ({ scrollTop, clientHeight, scrollHeight }: HTMLElement): boolean => scrollHeight - scrollTop - clientHeight < SLACK

/** Call it before the DOM changes, and its result afterwards. `followsEnd` is not set while there are newer pages to load. */
export function holdPosition(scroller: HTMLElement, followsEnd: boolean): () => void {
  if (followsEnd && isAtEnd(scroller)) return () => scroller.scrollTo({ top: scroller.scrollHeight })
  const anchor = [...scroller.querySelectorAll("article")].find(({ offsetTop }) => offsetTop >= scroller.scrollTop)
  if (!anchor) return () => {}
  // The lower edge, because a message loses its author's name when an older one of the same person appears above it.
  const edge = () => anchor.offsetTop + anchor.offsetHeight
  const before = edge()
  return () => {
    if (anchor.isConnected && edge() !== before) scroller.scrollTop += edge() - before
  }
}
