// What both entries share; see node.ts and browser.ts.
export { Client, type ClientOptions } from "./client.js"
export type { Built, KeyPackageInfo, Made, MemberKey, MlsEngine, MlsGroup, MlsMember, OwnKeys, Received } from "./engine.js"
export { ConcordatError } from "./error.js"
export type { ChatMessage, EventName, Events, KeyChange, Listener } from "./events.js"
export type { Token } from "./gateway.js"
export type { Group, GroupStatus } from "./group.js"
export { MemoryStore, type Store } from "./store.js"
export { tsMls } from "./ts-mls.js"
