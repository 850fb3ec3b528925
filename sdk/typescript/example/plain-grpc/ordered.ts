// An `mls` group over gRPC: create it, add a member, lose a race, and resume a subscription.
//
//   npx tsx example/plain-grpc/ordered.ts [GATEWAY]
import { randomUUID } from "node:crypto"
import * as mls from "ts-mls"
import { GroupKind } from "../../gen/concordat/log/v1/log_pb.js"
import { connect, nextWelcome, type Stub } from "./gateway.js"
import { hex, type Position, verify } from "./hashes.js"
import { decode, decrypt, encrypt, groupInfo, join, newKeys, processHandshake, publish, suite } from "./mls.js"

/** A real client stores `state`, `position` and `pending` in one transaction. */
class Member {
  /** The state after each own commit that the log may have, by the commit's bytes. */
  private readonly pending = new Map<string, mls.ClientState>()

  constructor(
    private readonly name: string,
    private readonly gateway: Stub,
    private state: mls.ClientState,
    private position: Position,
  ) {}

  static async create(name: string, gateway: Stub): Promise<Member> {
    const [{ groupId }, keys] = await Promise.all([gateway.newGroupId({}), newKeys(name)])
    const state = await mls.createGroup(groupId, keys.publicPackage, keys.privatePackage, [], suite)
    const { accepted } = await gateway.createGroup({ groupInfo: await groupInfo(state), kind: GroupKind.MLS })
    if (!accepted) throw new Error("the group was not created")
    return new Member(name, gateway, state, accepted)
  }

  /** Commits a key update, or adds a client. After a lost race it reads the winning commit, and commits again. */
  async commit(invitee?: string): Promise<void> {
    const clientId = Buffer.from(invitee ?? "")
    const claimed = invitee ? (await this.gateway.claimKeyPackage({ clientId })).keyPackage : undefined
    const extraProposals: mls.Proposal[] = claimed
      ? [{ proposalType: "add", add: { keyPackage: decode(claimed.keyPackage, "mls_key_package").keyPackage } }]
      : []
    for (let attempt = 0; attempt < 10; attempt++) {
      const options = { extraProposals, wireAsPublicMessage: true, ratchetTreeExtension: true }
      const { commit, welcome, newState } = await mls.createCommit({ state: this.state, cipherSuite: suite }, options)
      const message = mls.encodeMlsMessage(commit)
      this.pending.set(hex(message), newState)
      // If the response is lost, submit the same bytes again.
      const { outcome } = await this.gateway.submit({
        message,
        groupInfo: await groupInfo(newState),
        welcome: welcome ? mls.encodeMlsMessage({ version: "mls10", wireformat: "mls_welcome", welcome }) : new Uint8Array(),
        recipients: claimed ? [{ clientId, keyPackageRef: claimed.keyPackageRef }] : [],
      })
      if (outcome.case === "accepted") {
        console.log(`${this.name} commits epoch ${outcome.value.epoch}`)
        return this.readUntil(outcome.value.seq)
      }
      if (outcome.case !== "superseded" || !outcome.value.winner) throw new Error(`unexpected outcome: ${outcome.case}`)
      console.log(`${this.name} loses the race, and tries again`)
      await this.readUntil(outcome.value.winner.seq)
    }
    throw new Error("other members keep winning: try again later")
  }

  async send(text: string): Promise<bigint> {
    const { message, next } = await encrypt(this.state, text)
    this.state = next
    const { outcome } = await this.gateway.submit({ message })
    if (outcome.case !== "accepted") throw new Error(`unexpected outcome: ${outcome.case}`)
    return outcome.value.seq
  }

  /** Each call resumes after the last entry that was read. Any gateway can serve it. */
  async readUntil(last: bigint): Promise<void> {
    if (this.position.seq >= last) return
    const cursor = { chain: { case: "canonical" as const, value: { seq: this.position.seq, chainHash: this.position.chainHash } } }
    const done = new AbortController()
    for await (const { event } of this.gateway.subscribe({ groupId: this.state.groupContext.groupId, cursor }, { signal: done.signal })) {
      if (event.case !== "entry") continue
      const position = verify(this.position, event.value)
      const [content, author] = [event.value.content?.content, Buffer.from(event.value.author)]
      if (content?.case === "commit") {
        this.state = this.pending.get(hex(content.value.message)) ?? (await processHandshake(this.state, content.value.message))
        this.pending.clear()
      } else if (content?.case === "proposal") {
        this.state = await processHandshake(this.state, content.value.message)
      } else if (content?.case === "application" && author.toString() !== this.name) {
        const { text, next } = await decrypt(this.state, content.value.message, author)
        this.state = next
        console.log(`${this.name} reads ${JSON.stringify(text)}`)
      }
      this.position = position
      if (position.seq >= last) break
    }
    done.abort()
  }
}

const address = process.argv[2] ?? "http://127.0.0.1:7400"
const run = randomUUID().slice(0, 4)
const [annName, bobName] = [`ann-${run}`, `bob-${run}`]
const [bobGateway, bobKeys] = [connect(address, bobName), await newKeys(bobName)]
await publish(bobGateway, bobKeys)

const ann = await Member.create(annName, connect(address, annName))
await ann.commit(bobName)
const invitation = await nextWelcome(bobGateway)
const bob = new Member(bobName, bobGateway, await join(bobGateway, invitation, bobKeys), invitation)
await bobGateway.ackWelcomes(invitation.cursor ? { cursor: invitation.cursor } : {})

// Bob has not read Ann's commit, so both are for the same epoch.
await ann.commit()
await bob.commit()

// Ann has been away since her commit.
await ann.readUntil(await bob.send("hello, ann"))
await bob.readUntil(await ann.send("hello, bob"))
