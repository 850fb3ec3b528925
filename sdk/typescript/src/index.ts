// What both entries share; see node.ts and browser.ts.
export type { AttachmentStore, FileOptions, NewFile, NewPicture } from "./attachments.js"
export { Client, type PushSubscription } from "./client.js"
export type {
  Attachment,
  ConnectionState,
  Conversation,
  Delivery,
  EncryptedFile,
  ErrorReason,
  Failure,
  FoundItem,
  HistoryTask,
  Picture,
  Quote,
  Reaction,
  SearchPage,
  TaskProgress,
  TimelineChange,
  TimelineChangeKind,
  TimelineItem,
  TimelinePage,
  UploadProgress,
} from "./core/types.js"
export type { Built, KeyPackageInfo, Made, MemberKey, MlsEngine, MlsGroup, MlsMember, OwnKeys, Received } from "./engine.js"
export { ConcordatError } from "./error.js"
export type { ChatMessage, EventName, Events, KeyChange, Listener } from "./events.js"
export type { Token } from "./gateway.js"
export type * from "./group.js"
export type { ClientOptions } from "./options.js"
export { type Device, deviceOf, personOf, type Right, type Rights, type Role, type Roles } from "./people.js"
export type { Snapshot } from "./snapshot.js"
export { MemoryStore, type Store } from "./store.js"
export { MAX_ATTACHMENT_BYTES, type TransferOptions } from "./transfers.js"
export { tsMls } from "./ts-mls.js"
