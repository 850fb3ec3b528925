// The engine on ts-mls.
//
// ts-mls 1.6.4 writes and reads the extension `external_pub` of a GroupInfo without the length that RFC 9420 (section 12.4.3.2) puts in front
// of the key, so that no other library can join by it. `groupInfo` and `joinExternal` put the length there and take it away.
//
// Its modules are imported one by one: the whole package needs @noble/hashes, which it does not bring, and which nothing here uses.
import { defaultAuthenticationService } from "ts-mls/authenticationService.js"
import type { ClientConfig } from "ts-mls/clientConfig.js"
import { type ClientState, createGroup, decodeGroupState, encodeGroupState, joinGroup, makePskIndex } from "ts-mls/clientState.js"
import { encode } from "ts-mls/codec/tlsEncoder.js"
import { decodeVarLenData, decodeVarLenType, varLenDataEncoder, varLenTypeEncoder } from "ts-mls/codec/variableLength.js"
import { createCommit, createGroupInfoWithRatchetTree, joinGroupExternal } from "ts-mls/createCommit.js"
import { createApplicationMessage, createProposal } from "ts-mls/createMessage.js"
import type { Credential } from "ts-mls/credential.js"
import { type CiphersuiteImpl, type CiphersuiteName, getCiphersuiteFromName } from "ts-mls/crypto/ciphersuite.js"
import { getCiphersuiteImpl } from "ts-mls/crypto/getCiphersuiteImpl.js"
import { encodeGroupContext } from "ts-mls/groupContext.js"
import { type GroupInfo, ratchetTreeFromExtension, verifyGroupInfoSignature } from "ts-mls/groupInfo.js"
import type { IncomingMessageCallback } from "ts-mls/incomingMessageAction.js"
import { generateKeyPackageWithKey, type KeyPackage, makeKeyPackageRef, type PrivateKeyPackage, verifyKeyPackage } from "ts-mls/keyPackage.js"
import { defaultKeyPackageEqualityConfig } from "ts-mls/keyPackageEqualityConfig.js"
import { type LeafNode, verifyLeafNodeSignature } from "ts-mls/leafNode.js"
import { decodeMlsMessage, encodeMlsMessage, type MLSMessage, type MlsMessageContent, type MlsPrivateMessage } from "ts-mls/message.js"
import { defaultPaddingConfig } from "ts-mls/paddingConfig.js"
import { decryptSenderData } from "ts-mls/privateMessage.js"
import { processPrivateMessage, processPublicMessage } from "ts-mls/processMessages.js"
import type { Proposal } from "ts-mls/proposal.js"
import { emptyPskIndex } from "ts-mls/pskIndex.js"
import { encodeRatchetTree, type RatchetTree } from "ts-mls/ratchetTree.js"
import { hex, isEqual } from "./bytes.js"
import type { Built, KeyPackageInfo, Made, MemberKey, MlsEngine, MlsGroup, MlsMember, OwnKeys, Received } from "./engine.js"
import { ConcordatError } from "./error.js"

/** KeyPackages may be used from this long before they were made, for clocks that are slow. */
const CLOCK_TOLERANCE_MS = 3600_000
/** RFC 9420 section 16.8. */
const LAST_RESORT = 0x000a
/** A private-use extension type: whoever lists it takes part in groups of the kind MLS only, and is invited to no others. */
const MLS_ONLY = 0xf0c1
const LATE_MESSAGES = 64
const SKIPPED_MESSAGES = 2000

const DEFAULT_CIPHERSUITE: CiphersuiteName = "MLS_128_DHKEMX25519_AES128GCM_SHA256_Ed25519"

const SHORT_NAMES: Partial<Record<CiphersuiteName, string>> = {
  [DEFAULT_CIPHERSUITE]: "x25519",
  MLS_128_DHKEMP256_AES128GCM_SHA256_P256: "p256",
  MLS_128_DHKEMX25519_CHACHA20POLY1305_SHA256_Ed25519: "x25519-chacha",
  MLS_256_DHKEMP384_AES256GCM_SHA384_P384: "p384",
}

/** MLS by ts-mls. All members of a group use its ciphersuite. */
export function tsMls(ciphersuite: CiphersuiteName = DEFAULT_CIPHERSUITE): MlsEngine {
  return new Engine(ciphersuite)
}

const pack = encode(varLenTypeEncoder(varLenDataEncoder))

function unpack(bytes: Uint8Array, parts: number): Uint8Array[] {
  const unpacked = decodeVarLenType(decodeVarLenData)(bytes, 0)?.[0]
  if (unpacked?.length !== parts) throw damaged("keys")
  return unpacked
}

const damaged = (what: string) => new ConcordatError("STATE_DAMAGED", `the stored ${what} of this client cannot be read`)
const invalid = (what: string) => new ConcordatError("MALFORMED", `this is not ${what}`)

function encodeMessage(content: MlsMessageContent): Uint8Array {
  return encodeMlsMessage({ version: "mls10", ...content } as MLSMessage)
}

function decodeMessage<W extends MLSMessage["wireformat"]>(bytes: Uint8Array, what: string, ...expected: W[]) {
  // A copy: ts-mls keeps slices of what it reads.
  const message = decodeMlsMessage(new Uint8Array(bytes), 0)?.[0]
  if (!message || !(expected as string[]).includes(message.wireformat)) throw invalid(what)
  return message as Extract<MLSMessage, { wireformat: W }>
}

const clientIdOf = (credential: Credential): Uint8Array =>
  credential.credentialType === "basic" ? credential.identity : (credential.certificates[0] ?? new Uint8Array())

const keyOf = (leaf: LeafNode): MemberKey => ({ clientId: clientIdOf(leaf.credential), signatureKey: leaf.signaturePublicKey })

function membersOf(tree: RatchetTree): MlsMember[] {
  return tree.flatMap((node, index) => (node?.nodeType === "leaf" ? [{ leaf: index / 2, ...keyOf(node.leaf) }] : []))
}

function membersIn(groupInfo: GroupInfo): MlsMember[] {
  const tree = ratchetTreeFromExtension(groupInfo)
  if (!tree) throw new ConcordatError("NO_RATCHET_TREE", "the group's GroupInfo has no ratchet_tree: ask a member to add this client")
  return membersOf(tree)
}

/** Whether HPKE can encrypt to these keys (RFC 9180 section 7.1.4). ts-mls accepts any bytes, and fails only when it encrypts. */
async function areValidKeys({ hpke }: CiphersuiteImpl, ...keys: Uint8Array[]): Promise<boolean> {
  try {
    for (const key of keys) await hpke.seal(await hpke.importPublicKey(key), new Uint8Array(1), new Uint8Array())
    return true
  } catch {
    return false
  }
}

/**
 * The cipher suite for a commit, which an invalid key in the tree must not prevent. Nobody can decrypt with such a key, so its ciphertext
 * is made for a new key pair whose private key is discarded.
 */
function forCommit(crypto: CiphersuiteImpl): CiphersuiteImpl {
  const { hpke } = crypto
  const discarded = async () => (await hpke.generateKeyPair()).publicKey
  return {
    ...crypto,
    hpke: {
      ...hpke,
      importPublicKey: (key) => hpke.importPublicKey(key).catch(discarded),
      seal: (key, ...rest) => hpke.seal(key, ...rest).catch(async () => hpke.seal(await discarded(), ...rest)),
    },
  }
}

function config(pastEpochs: number): ClientConfig {
  return {
    keyRetentionConfig: {
      retainKeysForGenerations: LATE_MESSAGES,
      retainKeysForEpochs: Math.max(1, pastEpochs),
      maximumForwardRatchetSteps: SKIPPED_MESSAGES,
    },
    lifetimeConfig: { maximumTotalLifetime: 2n ** 63n, validateLifetimeOnReceive: false },
    keyPackageEqualityConfig: defaultKeyPackageEqualityConfig,
    paddingConfig: defaultPaddingConfig,
    authService: defaultAuthenticationService,
  }
}

class Engine implements MlsEngine {
  readonly name: string
  readonly cipherSuite: string
  readonly #suite: CiphersuiteName
  #crypto: Promise<CiphersuiteImpl> | undefined

  constructor(suite: CiphersuiteName) {
    this.#suite = suite
    this.cipherSuite = SHORT_NAMES[suite] ?? suite
    this.name = `ts-mls 1 ${suite}`
  }

  get crypto(): Promise<CiphersuiteImpl> {
    this.#crypto ??= getCiphersuiteImpl(getCiphersuiteFromName(this.#suite))
    return this.#crypto
  }

  async newIdentity(clientId: Uint8Array): Promise<Uint8Array> {
    const { signKey, publicKey } = await (await this.crypto).signature.keygen()
    return pack([clientId, signKey, publicKey])
  }

  async #newKeys(identity: Uint8Array, untilMs: number, isLastResort = false) {
    const [clientId, signKey, publicKey] = unpack(identity, 3) as [Uint8Array, Uint8Array, Uint8Array]
    const seconds = (ms: number) => BigInt(Math.floor(ms / 1000))
    const lifetime = { notBefore: seconds(Date.now() - CLOCK_TOLERANCE_MS), notAfter: seconds(untilMs) }
    return generateKeyPackageWithKey(
      { credentialType: "basic", identity: clientId },
      { versions: ["mls10"], ciphersuites: [this.#suite], extensions: [LAST_RESORT, MLS_ONLY], proposals: [], credentials: ["basic"] },
      lifetime,
      isLastResort ? [{ extensionType: LAST_RESORT, extensionData: new Uint8Array() }] : [],
      { signKey, publicKey },
      await this.crypto,
    )
  }

  async newKeyPackage(identity: Uint8Array, untilMs: number, isLastResort: boolean): Promise<OwnKeys> {
    const { publicPackage, privatePackage } = await this.#newKeys(identity, untilMs, isLastResort)
    const keyPackage = encodeMessage({ wireformat: "mls_key_package", keyPackage: publicPackage })
    const { initPrivateKey, hpkePrivateKey, signaturePrivateKey } = privatePackage
    return {
      ref: await makeKeyPackageRef(publicPackage, (await this.crypto).hash),
      keyPackage,
      keys: pack([keyPackage, initPrivateKey, hpkePrivateKey, signaturePrivateKey]),
    }
  }

  async readKeyPackage(bytes: Uint8Array): Promise<KeyPackageInfo> {
    const { keyPackage } = decodeMessage(bytes, "a KeyPackage", "mls_key_package")
    const crypto = await this.crypto
    if (keyPackage.cipherSuite !== this.#suite) {
      throw new ConcordatError(
        "OTHER_CIPHERSUITE",
        `the client uses ${keyPackage.cipherSuite}, and this one ${this.#suite}: all members need the same`,
      )
    }
    if (!(await verifyKeyPackage(keyPackage, crypto.signature))) throw invalid("a KeyPackage with a valid signature")
    const { leafNode } = keyPackage
    if (leafNode.leafNodeSource !== "key_package") throw invalid("a KeyPackage")
    if (!(await areValidKeys(crypto, keyPackage.initKey, leafNode.hpkePublicKey))) throw invalid("a KeyPackage with valid public keys")
    return {
      ref: await makeKeyPackageRef(keyPackage, crypto.hash),
      clientId: clientIdOf(leafNode.credential),
      signatureKey: leafNode.signaturePublicKey,
      fromMs: Number(leafNode.lifetime.notBefore) * 1000,
      untilMs: Number(leafNode.lifetime.notAfter) * 1000,
    }
  }

  async create(identity: Uint8Array, groupId: Uint8Array, leafUntilMs: number, pastEpochs: number): Promise<MlsGroup> {
    const { publicPackage, privatePackage } = await this.#newKeys(identity, leafUntilMs)
    return new Group(this, await createGroup(groupId, publicPackage, privatePackage, [], await this.crypto, config(pastEpochs)))
  }

  async join(welcome: Uint8Array, keys: Uint8Array, pastEpochs: number, ended?: MlsGroup): Promise<MlsGroup> {
    const [own, initPrivateKey, hpkePrivateKey, signaturePrivateKey] = unpack(keys, 4) as [Uint8Array, Uint8Array, Uint8Array, Uint8Array]
    const { keyPackage } = decodeMessage(own, "a KeyPackage", "mls_key_package")
    const message = decodeMessage(welcome, "a Welcome", "mls_welcome")
    const privateKeys: PrivateKeyPackage = { initPrivateKey, hpkePrivateKey, signaturePrivateKey }
    const crypto = await this.crypto
    const before = ended instanceof Group ? ended.state : undefined
    const secrets = before ? makePskIndex(before, {}) : emptyPskIndex
    return new Group(this, await joinGroup(message.welcome, keyPackage, privateKeys, secrets, crypto, undefined, before, config(pastEpochs)))
  }

  async joinExternal(identity: Uint8Array, bytes: Uint8Array, pastEpochs: number): Promise<Built> {
    const { groupInfo } = decodeMessage(bytes, "a GroupInfo", "mls_group_info")
    const published = groupInfo.extensions.find(({ extensionType }) => extensionType === "external_pub")?.extensionData
    const [clientId] = unpack(identity, 3) as [Uint8Array]
    const isMember = membersIn(groupInfo).some((member) => isEqual(member.clientId, clientId))
    const crypto = await this.crypto
    const { hpke } = forCommit(crypto)
    const importPublicKey: typeof crypto.hpke.importPublicKey = (key) =>
      key === published ? crypto.hpke.importPublicKey(decodeVarLenData(key, 0)?.[0] ?? key) : hpke.importPublicKey(key)
    const { publicPackage, privatePackage } = await this.#newKeys(identity, Date.now() + CLOCK_TOLERANCE_MS)
    const { publicMessage, newState } = await joinGroupExternal(
      groupInfo,
      publicPackage,
      privatePackage,
      isMember,
      { ...crypto, hpke: { ...hpke, importPublicKey } },
      undefined,
      { ...config(pastEpochs), keyPackageEqualityConfig: SAME_CLIENT },
    )
    const next = new Group(this, { ...newState, clientConfig: config(pastEpochs) })
    return {
      message: encodeMessage({ wireformat: "mls_public_message", publicMessage }),
      next,
      welcome: new Uint8Array(),
      groupInfo: await next.groupInfo(),
      isMembersOnly: false,
    }
  }

  hasLeaf(identity: Uint8Array, bytes: Uint8Array): boolean {
    const [, , publicKey] = unpack(identity, 3) as [Uint8Array, Uint8Array, Uint8Array]
    const { groupInfo } = decodeMessage(bytes, "a GroupInfo", "mls_group_info")
    return membersIn(groupInfo).some(({ signatureKey }) => isEqual(signatureKey, publicKey))
  }

  async isVouchedFor(bytes: Uint8Array, members: readonly MemberKey[]): Promise<boolean> {
    const { groupInfo } = decodeMessage(bytes, "a GroupInfo", "mls_group_info")
    const { signature } = await this.crypto
    const { groupId } = groupInfo.groupContext
    const known = new Set(members.map(({ signatureKey }) => hex(signatureKey)))
    for (const [index, node] of (ratchetTreeFromExtension(groupInfo) ?? []).entries()) {
      if (node?.nodeType !== "leaf" || !known.has(hex(node.leaf.signaturePublicKey))) continue
      const { leaf } = node
      // Only leaves from updates and commits are signed together with the group id (RFC 9420 section 7.2).
      if (leaf.leafNodeSource !== "key_package" && (await verifyLeafNodeSignature(leaf, groupId, index / 2, signature))) return true
      if (index / 2 === groupInfo.signer && (await verifyGroupInfoSignature(groupInfo, leaf.signaturePublicKey, signature))) return true
    }
    return false
  }

  load(bytes: Uint8Array, pastEpochs: number): MlsGroup {
    const state = decodeGroupState(new Uint8Array(bytes), 0)?.[0]
    if (!state) throw damaged("state of a group")
    return new Group(this, { ...state, clientConfig: config(pastEpochs) })
  }
}

/** Whoever comes back takes the place of its old leaf, also with a new signature key. */
const SAME_CLIENT = {
  compareKeyPackages: (a: KeyPackage, b: KeyPackage) => isEqual(clientIdOf(a.leafNode.credential), clientIdOf(b.leafNode.credential)),
  compareKeyPackageToLeafNode: (a: KeyPackage, b: { credential: Credential }) => isEqual(clientIdOf(a.leafNode.credential), clientIdOf(b.credential)),
}

class Group implements MlsGroup {
  readonly #engine: Engine
  readonly state: ClientState

  constructor(engine: Engine, state: ClientState) {
    this.#engine = engine
    this.state = state
  }

  #next(state: ClientState): Group {
    return new Group(this.#engine, state)
  }

  get #ownLeaf(): number {
    return this.state.privatePath.leafIndex
  }

  get groupId(): Uint8Array {
    return this.state.groupContext.groupId
  }

  get epoch(): bigint {
    return this.state.groupContext.epoch
  }

  get members(): readonly MlsMember[] {
    const proposals = Object.values(this.state.unappliedProposals)
    const leaving = proposals.flatMap(({ proposal }) => (proposal.proposalType === "remove" ? [proposal.remove.removed] : []))
    return membersOf(this.state.ratchetTree).map((member) => ({ ...member, isLeaving: leaving.includes(member.leaf) }))
  }

  get isRemoved(): boolean {
    return this.state.groupActiveState.kind === "removedFromGroup"
  }

  get successor(): Uint8Array | undefined {
    const { groupActiveState: now } = this.state
    return now.kind === "suspendedPendingReinit" ? now.reinit.groupId : undefined
  }

  get authenticator(): Uint8Array {
    return this.state.keySchedule.epochAuthenticator
  }

  get leafUntilMs(): number | undefined {
    const node = this.state.ratchetTree[this.#ownLeaf * 2]
    return node?.nodeType === "leaf" && node.leaf.leafNodeSource === "key_package" ? Number(node.leaf.lifetime.notAfter) * 1000 : undefined
  }

  get hasProposals(): boolean {
    return Object.keys(this.state.unappliedProposals).length > 0
  }

  get hasCommittable(): boolean {
    return Object.keys(this.#committable()).length > 0
  }

  #removesSelf(proposal: Proposal): boolean {
    return proposal.proposalType === "remove" && proposal.remove.removed === this.#ownLeaf
  }

  matches({ commit, groupInfo, ratchetTree }: Parameters<NonNullable<MlsGroup["matches"]>>[0]): boolean {
    const { groupContext, confirmationTag } = this.state
    if (groupInfo.length > 0) {
      const accepted = decodeMessage(groupInfo, "a GroupInfo", "mls_group_info").groupInfo
      const isSameContext = isEqual(encodeGroupContext(accepted.groupContext), encodeGroupContext(groupContext))
      return isSameContext && isEqual(accepted.confirmationTag, confirmationTag)
    }
    if (ratchetTree.length > 0 && !isEqual(ratchetTree, encodeRatchetTree(this.state.ratchetTree))) return false
    const message = decodeMessage(commit, "a commit", "mls_public_message", "mls_private_message")
    if (message.wireformat === "mls_private_message") return true
    const { auth } = message.publicMessage
    return auth.contentType === "commit" && isEqual(auth.confirmationTag, confirmationTag)
  }

  save(): Uint8Array {
    return encodeGroupState(this.state)
  }

  async groupInfo(): Promise<Uint8Array> {
    const crypto = await this.#engine.crypto
    const { keySchedule, groupContext, confirmationTag, ratchetTree } = this.state
    const { publicKey } = await crypto.hpke.deriveKeyPair(keySchedule.externalSecret)
    const extensionData = encode(varLenDataEncoder)(await crypto.hpke.exportPublicKey(publicKey))
    const extensions = [{ extensionType: "external_pub" as const, extensionData }]
    const groupInfo = await createGroupInfoWithRatchetTree(groupContext, confirmationTag, this.state, ratchetTree, extensions, crypto)
    return encodeMessage({ wireformat: "mls_group_info", groupInfo })
  }

  /** Removals, and updates that keep their name. An Add is left to its proposer, who has to name its recipient and answer for its key. */
  #committable(): ClientState["unappliedProposals"] {
    const entries = Object.entries(this.state.unappliedProposals)
    return Object.fromEntries(
      entries.filter(([, { proposal, senderLeafIndex }]) => {
        if (senderLeafIndex === undefined) return false
        if (proposal.proposalType !== "update") return proposal.proposalType === "remove" && !this.#removesSelf(proposal)
        const old = this.state.ratchetTree[senderLeafIndex * 2]
        const keepsName = old?.nodeType === "leaf" && isEqual(keyOf(old.leaf).clientId, keyOf(proposal.update.leafNode).clientId)
        return keepsName && senderLeafIndex !== this.#ownLeaf
      }),
    )
  }

  async commit(add: readonly Uint8Array[], remove: readonly number[]): Promise<Built> {
    const proposed = this.#committable()
    const crypto = await this.#engine.crypto
    for (const [reference, { proposal }] of Object.entries(proposed)) {
      if (proposal.proposalType === "update" && !(await areValidKeys(crypto, proposal.update.leafNode.hpkePublicKey))) delete proposed[reference]
    }
    const own = (proposals: typeof proposed): Proposal[] => {
      const removed = Object.values(proposals).flatMap(({ proposal }) => (proposal.proposalType === "remove" ? [proposal.remove.removed] : []))
      return [
        ...remove.filter((leaf) => !removed.includes(leaf)).map((leaf): Proposal => ({ proposalType: "remove", remove: { removed: leaf } })),
        ...add.map(
          (bytes): Proposal => ({ proposalType: "add", add: { keyPackage: decodeMessage(bytes, "a KeyPackage", "mls_key_package").keyPackage } }),
        ),
      ]
    }
    // A proposal that cannot be committed must not keep the group from going on.
    return this.#commit(proposed, own(proposed)).catch((error: unknown) => {
      if (Object.keys(proposed).length === 0) throw error
      return this.#commit({}, own({}))
    })
  }

  async #commit(unappliedProposals: ClientState["unappliedProposals"], extraProposals: Proposal[]): Promise<Built> {
    const { newState, commit, welcome } = await createCommit(
      { state: { ...this.state, unappliedProposals }, cipherSuite: forCommit(await this.#engine.crypto) },
      { wireAsPublicMessage: true, extraProposals, ratchetTreeExtension: true },
    )
    const all = [...Object.values(unappliedProposals).map(({ proposal }) => proposal), ...extraProposals]
    const next = this.#next(newState)
    return {
      message: encodeMlsMessage(commit),
      next,
      welcome: welcome ? encodeMessage({ wireformat: "mls_welcome", welcome }) : new Uint8Array(),
      groupInfo: await next.groupInfo(),
      isMembersOnly: all.length > 0 && all.every(({ proposalType }) => proposalType === "add" || proposalType === "remove"),
    }
  }

  async encrypt(data: Uint8Array): Promise<Made> {
    const { newState, privateMessage } = await createApplicationMessage(this.state, data, await this.#engine.crypto)
    return { message: encodeMessage({ wireformat: "mls_private_message", privateMessage }), next: this.#next(newState) }
  }

  async proposeToLeave(): Promise<Made> {
    const proposal: Proposal = { proposalType: "remove", remove: { removed: this.#ownLeaf } }
    const { newState, message } = await createProposal(this.state, true, proposal, await this.#engine.crypto)
    return { message: encodeMlsMessage(message), next: this.#next(newState) }
  }

  async receive(bytes: Uint8Array): Promise<Received> {
    const message = decodeMessage(bytes, "a message of a group", "mls_public_message", "mls_private_message")
    const crypto = await this.#engine.crypto
    // ts-mls 1.6.4 fails where whoever removes this client is new itself, or puts somebody new on its leaf: it then looks for this client's
    // place in the next epoch. So it is stopped when the commit is known to be a member's, or a valid external one.
    let isRemoved = false
    const added: MemberKey[] = []
    const watch: IncomingMessageCallback = (incoming) => {
      for (const { proposal } of incoming.kind === "commit" ? incoming.proposals : []) {
        if (proposal.proposalType === "add") added.push(keyOf(proposal.add.keyPackage.leafNode))
      }
      isRemoved = incoming.kind === "commit" && incoming.proposals.some(({ proposal }) => this.#removesSelf(proposal))
      return isRemoved ? "reject" : "accept"
    }
    const after = (state: ClientState) => this.#next(isRemoved ? { ...state, groupActiveState: { kind: "removedFromGroup" } } : state)
    if (message.wireformat === "mls_public_message") {
      const { content } = message.publicMessage
      const isOwn = content.sender.senderType === "member" && content.sender.leafIndex === this.#ownLeaf
      if (isOwn && content.contentType === "commit") return { kind: "own" }
      const { newState } = await processPublicMessage(this.state, message.publicMessage, emptyPskIndex, crypto, watch)
      const path = content.contentType === "commit" && content.sender.senderType === "new_member_commit" ? content.commit.path : undefined
      if (path) added.push(keyOf(path.leafNode))
      return { kind: "handshake", next: after(newState), added }
    }
    const sender = await this.#sender(message, crypto)
    if (sender.leaf === this.#ownLeaf) return { kind: "own" }
    const done = await processPrivateMessage(this.state, message.privateMessage, emptyPskIndex, crypto, watch)
    if (done.kind === "newState") return { kind: "handshake", next: after(done.newState), added }
    return { kind: "application", sender: sender.clientId, data: done.message, next: this.#next(done.newState) }
  }

  /** Who sent a private message. Its signature is checked against the same leaf when it is decrypted. */
  async #sender({ privateMessage }: MlsPrivateMessage, crypto: CiphersuiteImpl): Promise<MlsMember> {
    const { epoch } = privateMessage
    const { keySchedule, ratchetTree, historicalReceiverData } = this.state
    const secrets = epoch === this.epoch ? { senderDataSecret: keySchedule.senderDataSecret, ratchetTree } : historicalReceiverData.get(epoch)
    if (!secrets) throw new ConcordatError("EPOCH_TOO_OLD", `it was sent in epoch ${epoch}, and this client has no keys of that`)
    const data = await decryptSenderData(privateMessage, secrets.senderDataSecret, crypto)
    const member = membersOf(secrets.ratchetTree).find(({ leaf }) => leaf === data?.leafIndex)
    if (!member) throw invalid("a message of a member")
    return member
  }

  advance(next: Uint8Array): MlsGroup {
    const state = decodeGroupState(new Uint8Array(next), 0)?.[0]
    if (!state) throw damaged("state after a commit")
    // Messages of this epoch that were read since the commit was made are not read twice.
    const known = state.historicalReceiverData.get(this.epoch)
    if (known) state.historicalReceiverData.set(this.epoch, { ...known, secretTree: this.state.secretTree })
    return this.#next({ ...state, clientConfig: this.state.clientConfig })
  }
}
