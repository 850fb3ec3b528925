// Keeps a timeline at its end, or else keeps the message that the user is reading in its place.

const SLACK = 24

export const isAtEnd = ({ scrollTop, clientHeight, scrollHeight }: HTMLElement): boolean => scrollHeight - scrollTop - clientHeight < SLACK

/** Call it before the DOM changes, and its result afterwards. */
export function holdPosition(scroller: HTMLElement): () => void {
  if (isAtEnd(scroller)) return () => scroller.scrollTo({ top: scroller.scrollHeight })
  const anchor = [...scroller.querySelectorAll("article")].find(({ offsetTop }) => offsetTop >= scroller.scrollTop)
  const top = anchor?.offsetTop ?? 0
  return () => {
    if (anchor?.isConnected && anchor.offsetTop !== top) scroller.scrollTop += anchor.offsetTop - top
  }
}
