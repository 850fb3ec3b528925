// What the client needs of an MLS library (RFC 9420). ts-mls is the first one; see ts-mls.ts.

/** Makes and reads groups. Everything called keys or a state is the engine's own encoding, and is only ever given back to it. */
export interface MlsEngine {
  /** Stored beside keys and states, so that no other engine tries to read them. It changes when their encoding does. */
  readonly name: string
  /** The name of its cipher suite, which groups show. */
  readonly cipherSuite?: string
  /** A signature key for a client that names itself so in a basic credential. */
  newIdentity(clientId: Uint8Array): Promise<Uint8Array>
  newKeyPackage(identity: Uint8Array, untilMs: number, isLastResort: boolean): Promise<OwnKeys>
  /** Reads a KeyPackage and checks its signature. */
  readKeyPackage(keyPackage: Uint8Array): Promise<KeyPackageInfo>
  /** `pastEpochs` is for how many epochs after their own application messages can be read. */
  create(identity: Uint8Array, groupId: Uint8Array, leafUntilMs: number, pastEpochs: number): Promise<MlsGroup>
  /** `ended` is the last state of the group that this one follows, for whoever was in that. */
  join(welcome: Uint8Array, keys: Uint8Array, pastEpochs: number, ended?: MlsGroup): Promise<MlsGroup>
  /** An external commit. It replaces the leaf that the client has in the group, if it has one. */
  joinExternal(identity: Uint8Array, groupInfo: Uint8Array, pastEpochs: number): Promise<Built>
  /** Whether the group that a GroupInfo describes has a leaf with this identity's signature key. */
  hasLeaf(identity: Uint8Array, groupInfo: Uint8Array): boolean
  /**
   * Whether one of these members has signed the GroupInfo, or a leaf in its tree for this very group. A gateway can make up a group with the
   * same id from published KeyPackages, but neither of these. An engine without it believes every GroupInfo.
   */
  isVouchedFor?(groupInfo: Uint8Array, members: readonly MemberKey[]): Promise<boolean>
  load(state: Uint8Array, pastEpochs: number): MlsGroup
}

export interface OwnKeys {
  readonly ref: Uint8Array
  readonly keyPackage: Uint8Array
  readonly keys: Uint8Array
}

export interface KeyPackageInfo {
  readonly ref: Uint8Array
  readonly clientId: Uint8Array
  readonly signatureKey: Uint8Array
  readonly fromMs: number
  readonly untilMs: number
}

export interface MemberKey {
  readonly clientId: Uint8Array
  readonly signatureKey: Uint8Array
}

export interface MlsMember extends MemberKey {
  readonly leaf: number
  /** A proposal to remove it waits. */
  readonly isLeaving?: boolean
}

/** One state of a group. Nothing changes it: whatever happens leads to another one. */
export interface MlsGroup {
  readonly groupId?: Uint8Array
  readonly epoch: bigint
  readonly members: readonly MlsMember[]
  /** This client was removed: there is no next state. */
  readonly isRemoved: boolean
  /** The id of the group that follows: this one has ended (RFC 9420 section 11.2). */
  readonly successor: Uint8Array | undefined
  /** RFC 9420 section 8.7: equal at all members that agree. */
  readonly authenticator: Uint8Array
  /** When newcomers stop accepting this client's leaf; nothing once it has committed. */
  readonly leafUntilMs: number | undefined
  /** Somebody has proposed something. Before it is committed or given up by a commit, nobody can encrypt (RFC 9420 section 12.4). */
  readonly hasProposals: boolean
  /** Among that is something that this client can commit: another member's removal or update. */
  readonly hasCommittable: boolean
  /**
   * Whether this is the state that the log has accepted. It has the GroupContext and the confirmation tag of `groupInfo`. Without a
   * GroupInfo, it has `ratchetTree`, and the confirmation tag of `commit` if that is public. Each part is empty if the log does not show it.
   * An engine without this method believes every Welcome.
   */
  matches?(accepted: { readonly commit: Uint8Array; readonly groupInfo: Uint8Array; readonly ratchetTree: Uint8Array }): boolean
  save(): Uint8Array
  /** With the extensions `external_pub` and `ratchet_tree`. */
  groupInfo(): Promise<Uint8Array>
  /** Commits this, and what other members have proposed as far as it can be committed. */
  commit(add: readonly Uint8Array[], remove: readonly number[]): Promise<Built>
  encrypt(data: Uint8Array): Promise<Made>
  /** Asks the other members to remove this client. */
  proposeToLeave(): Promise<Made>
  receive(message: Uint8Array): Promise<Received>
  /** The state `next`, made by this client's commit, now that it is known to hold. */
  advance(next: Uint8Array): MlsGroup
}

export interface Made {
  readonly message: Uint8Array
  readonly next: MlsGroup
}

export interface Built extends Made {
  /** Empty if nobody is added. */
  readonly welcome: Uint8Array
  readonly groupInfo: Uint8Array
  /** It adds or removes members and does nothing else. */
  readonly isMembersOnly: boolean
}

export type Received =
  | { readonly kind: "application"; readonly sender: Uint8Array; readonly data: Uint8Array; readonly next: MlsGroup }
  /** `added` are the leaves that a commit adds, for a client that it removes: `next` does not show them. */
  | { readonly kind: "handshake"; readonly next: MlsGroup; readonly added?: readonly MemberKey[] }
  /** One of this client's own, which nobody decrypts twice. */
  | { readonly kind: "own" }
