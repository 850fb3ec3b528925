// The MLS operations that both kinds of groups need, on unmodified ts-mls.
import * as mls from "ts-mls"
import { encode } from "ts-mls/codec/tlsEncoder.js"
import { varLenDataEncoder } from "ts-mls/codec/variableLength.js"
import { createGroupInfoWithRatchetTree } from "ts-mls/createCommit.js"
import { unprotectPrivateMessage } from "ts-mls/messageProtection.js"
import { decodeRatchetTree } from "ts-mls/ratchetTree.js"
import type { PendingWelcome } from "../../gen/concordat/log/v1/log_pb.js"
import type { Stub } from "./gateway.js"
import { hex } from "./hashes.js"

export const suite = await mls.getCiphersuiteImpl(mls.getCiphersuiteFromName("MLS_128_DHKEMX25519_AES128GCM_SHA256_Ed25519"))

/** `opaque value<V>` */
export const vector: (value: Uint8Array) => Uint8Array = encode(varLenDataEncoder)

export type Keys = Awaited<ReturnType<typeof mls.generateKeyPackage>>

/** A basic credential must contain the client's id. */
export function newKeys(name: string): Promise<Keys> {
  const now = BigInt(Math.floor(Date.now() / 1000))
  const lifetime = { notBefore: now - 3600n, notAfter: now + 7n * 86400n }
  return mls.generateKeyPackage({ credentialType: "basic", identity: Buffer.from(name) }, mls.defaultCapabilities(), lifetime, [], suite)
}

export async function publish(gateway: Stub, keys: Keys): Promise<void> {
  const keyPackage = mls.encodeMlsMessage({ version: "mls10", wireformat: "mls_key_package", keyPackage: keys.publicPackage })
  await gateway.uploadKeyPackages({ keyPackages: [keyPackage], replace: true })
}

/** Ignores what follows the MLSMessage, such as the epoch of a DMLSMessage. */
export function decode<F extends mls.MLSMessage["wireformat"]>(encoded: Uint8Array, ...formats: F[]): Extract<mls.MLSMessage, { wireformat: F }> {
  const message = mls.decodeMlsMessage(encoded, 0)?.[0]
  if (!formats.some((format) => format === message?.wireformat)) throw new Error(`expected an MLSMessage of type ${formats.join(" or ")}`)
  return message as Extract<mls.MLSMessage, { wireformat: F }>
}

/** With the ratchet tree, so that the gateway can validate commits, and the key for external commits. */
export async function groupInfo(state: mls.ClientState, extensions: mls.Extension[] = []): Promise<Uint8Array> {
  const { publicKey } = await suite.hpke.deriveKeyPair(state.keySchedule.externalSecret)
  const externalPub: mls.Extension = { extensionType: "external_pub", extensionData: vector(await suite.hpke.exportPublicKey(publicKey)) }
  const { groupContext, confirmationTag, ratchetTree } = state
  const signed = await createGroupInfoWithRatchetTree(groupContext, confirmationTag, state, ratchetTree, [externalPub, ...extensions], suite)
  return mls.encodeMlsMessage({ version: "mls10", wireformat: "mls_group_info", groupInfo: signed })
}

/** No server can read a Welcome, so the state that it leads to is compared with the commit in the log. */
export async function join(gateway: Stub, invitation: PendingWelcome, keys: Keys, cipherSuite = suite): Promise<mls.ClientState> {
  const published = await gateway.getRatchetTree({ groupId: invitation.groupId, seq: invitation.seq })
  const { welcome } = decode(invitation.welcome, "mls_welcome")
  const tree = decodeRatchetTree(published.ratchetTree, 0)?.[0]
  const state = await mls.joinGroup(welcome, keys.publicPackage, keys.privatePackage, mls.emptyPskIndex, cipherSuite, tree)
  const expected = decode(published.groupInfo, "mls_group_info").groupInfo.confirmationTag
  if (hex(state.confirmationTag) !== hex(expected)) throw new Error("the Welcome does not match the log")
  return state
}

export async function encrypt(state: mls.ClientState, text: string): Promise<{ message: Uint8Array; next: mls.ClientState }> {
  const { privateMessage, newState } = await mls.createApplicationMessage(state, Buffer.from(text), suite)
  return { message: mls.encodeMlsMessage({ version: "mls10", wireformat: "mls_private_message", privateMessage }), next: newState }
}

/** Any member can add a leaf with any name, so the sender's name must be the author that the gateway has authenticated. */
export async function decrypt(state: mls.ClientState, message: Uint8Array, author: Uint8Array): Promise<{ text: string; next: mls.ClientState }> {
  const { keySchedule, secretTree, ratchetTree, groupContext, clientConfig } = state
  const { privateMessage } = decode(message, "mls_private_message")
  const retention = clientConfig.keyRetentionConfig
  const read = await unprotectPrivateMessage(keySchedule.senderDataSecret, privateMessage, secretTree, ratchetTree, groupContext, retention, suite)
  const { content } = read.content
  const node = content.sender.senderType === "member" ? ratchetTree[2 * content.sender.leafIndex] : undefined
  const credential = node?.nodeType === "leaf" ? node.leaf.credential : undefined
  if (content.contentType !== "application" || credential?.credentialType !== "basic" || hex(credential.identity) !== hex(author)) {
    throw new Error("the message is not from the entry's author")
  }
  return { text: Buffer.from(content.applicationData).toString(), next: { ...state, secretTree: read.tree } }
}

/** Processes somebody else's commit or proposal. */
export async function processHandshake(state: mls.ClientState, message: Uint8Array, cipherSuite = suite): Promise<mls.ClientState> {
  const handshake = decode(message, "mls_public_message", "mls_private_message")
  return (await mls.processMessage(handshake, state, mls.emptyPskIndex, mls.acceptAll, cipherSuite)).newState
}
