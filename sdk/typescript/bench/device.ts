// What a measured device does, in Chromium and in Node.js. bench/year has the same for the native client.
import type { Client, Group } from "../src/index.js"

export const REPEATS = 40

export type Perform = (command: string, argument: string) => Promise<number>

export function device(connect: () => Promise<Client>): Perform {
  let client: Client
  let timeline: ReturnType<Group["watchTimeline"]>
  let onChange = () => {}
  const group = (id: string) => client.group(id) as Group
  const until = (holds: () => boolean) =>
    new Promise<void>((resolve) => {
      onChange = () => holds() && resolve()
      onChange()
    })
  const commands: Record<string, (argument: string) => Promise<unknown>> = {
    start: async () => {},
    connect: async () => {
      client = await connect()
    },
    close: () => client.close(),
    list: async () => (await client.conversations()).length,
    sync: () => client.sync(),
    update: (id) => group(id).update(),
    notify: async () => (await client.takeNotifications()).length,
    count: async (id) => (await group(id).messages()).length,
    index: async () => {
      while (!(await client.search("nothing")).isComplete);
    },
    search: async () => {
      for (let word = 0; word < REPEATS; word++) await client.search(`w${word}x`)
    },
    send: async (person) => {
      const direct = await client.direct(person)
      for (let count = 0; count < REPEATS; count++) await direct.send("x".repeat(100))
    },
    watch: (id) => {
      timeline = group(id).watchTimeline()
      timeline.subscribe(() => onChange())
      return until(() => !timeline.isLoading)
    },
    show: async (items) => {
      while (timeline.getSnapshot().items.length < Number(items)) await timeline.loadOlder()
    },
    see: (id) => until(() => timeline.getSnapshot().items.at(-1)?.id === id),
  }
  return async (command, argument) => Number((await (commands[command] as (typeof commands)[string])(argument)) ?? 0)
}
