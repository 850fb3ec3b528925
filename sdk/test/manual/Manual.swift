// The scenarios of docs/apps/ in Swift. test_manual.py describes them, and has the arguments.
import Concordat
import Foundation

struct TimedOut: Error {
    let line: Int
}

/// Polls until `look` finds something.
@MainActor @discardableResult
func found<T>(line: Int = #line, _ look: @MainActor () async throws -> T?) async throws -> T {
    let deadline = ContinuousClock.now + .seconds(30)
    while ContinuousClock.now < deadline {
        if let value = try await look() { return value }
        try await Task.sleep(for: .milliseconds(20))
    }
    throw TimedOut(line: line)
}

@MainActor
func until(line: Int = #line, _ isDone: @MainActor () async throws -> Bool) async throws {
    try await found(line: line) { try await isDone() ? true : nil }
}

/// Runs an endless loop over events until `look` finds something.
@MainActor @discardableResult
func listen<T>(_ look: @MainActor () async throws -> T?, endless: @escaping @MainActor () async throws -> Void) async throws -> T {
    let task = Task { try await endless() }
    defer { task.cancel() }
    return try await found(look)
}

/// The spelling of the other languages, such as NOT_A_MEMBER.
func describe(_ reason: ErrorReason) -> String {
    "\(reason)".map { $0.isUppercase ? "_\($0)" : $0.uppercased() }.joined()
}

@MainActor
func failure<T>(_ call: @MainActor () async throws -> T) async throws -> String {
    do {
        _ = try await call()
        return "no error"
    } catch let error as ConcordatError {
        return describe(error.reason)
    }
}

func describe(_ item: TimelineItem) -> String {
    var marks: [String] = []
    if let quote = item.quote { marks.append("quotes \(quote.text)") }
    if item.thread != nil { marks.append("in a thread") }
    if item.threadReplies > 0 { marks.append("\(item.threadReplies) in its thread") }
    marks += item.reactions.map { "\($0.emoji) \($0.people.joined(separator: " "))" }
    if item.isEdited { marks.append("edited") }
    if item.isDeleted { marks.append("deleted") }
    if item.isQuiet { marks.append("quiet") }
    if item.expiresAt != nil { marks.append("expires") }
    return "\(item.person): \(item.text) [\(marks.joined(separator: ", "))]"
}

@MainActor
extension Client {
    func status(_ group: ChatGroup) async throws -> GroupStatus? {
        try await conversations().first { $0.groupIds.contains(group.id()) }?.status
    }

    @discardableResult
    func joined(_ theirs: ChatGroup, line: Int = #line) async throws -> ChatGroup {
        try await until(line: line) { try await status(theirs) == .member }
        return try group(id: theirs.id())
    }
}

@MainActor
extension ChatGroup {
    @discardableResult
    func arrived(_ id: String, line: Int = #line) async throws -> TimelineItem {
        try await found(line: line) { try await item(id: id) }
    }

    func reached(members: Int, line: Int = #line) async throws {
        try await until(line: line) { try await state().members.count == members }
    }

    func texts() async throws -> String { try await timeline().texts }
}

extension TimelinePage {
    var texts: String { items.map(\.text).joined(separator: " | ") }
}

/// The people and clients of one scenario.
@MainActor
final class World {
    let gateway = CommandLine.arguments[1]
    let unreachable = CommandLine.arguments[2]
    let storeUrl = CommandLine.arguments[3]
    let ca = CommandLine.arguments[5] + "/ca.pem"
    let folder = CommandLine.arguments[6]
    let suffix, ann, bob, eve: String
    var clients: [Client] = []
    private var lines: [String] = []

    init(suffix: String) {
        self.suffix = suffix
        (ann, bob, eve) = ("ann" + suffix, "bob" + suffix, "eve" + suffix)
    }

    func show(_ text: String) {
        let line = text.replacingOccurrences(of: suffix, with: "")
        lines.append(line)
        FileHandle.standardOutput.write(Data((line + "\n").utf8))
    }

    func shown(_ line: String) -> @MainActor () -> Int? {
        { self.lines.firstIndex(of: line) }
    }

    nonisolated func token(of person: String) throws -> String {
        let (signer, output) = (Process(), Pipe())
        signer.executableURL = URL(filePath: CommandLine.arguments[4])
        signer.arguments = ["token", CommandLine.arguments[5], person]
        signer.standardOutput = output
        try signer.run()
        return String(decoding: output.fileHandleForReading.readDataToEndOfFile(), as: UTF8.self).trimmingCharacters(in: .newlines)
    }

    func state(of person: String, _ device: String? = nil) -> String { "\(folder)/\(person)-\(device ?? "unnamed").state" }

    func meet(_ person: String, _ device: String? = nil, at: String? = nil, token: String? = nil, stateKey: Data? = nil) async throws -> Client {
        let client = try await Client.connect(
            id: person, state: state(of: person, device), gateway: at ?? gateway, token: token ?? self.token(of: person),
            ca: ca, device: device, stateKey: stateKey)
        clients.append(client)
        return client
    }

    /// Ann and Bob, with their handles of one group.
    func pair(_ device: String? = nil) async throws -> (Client, Client, ChatGroup, ChatGroup) {
        let (client, other) = try await (meet(ann, device), meet(bob))
        let group = try await client.createWith(members: [bob], name: "Harbour")
        let theirs = try await other.joined(group)
        try await theirs.accept()
        try await found { try await theirs.name() }
        return (client, other, group, theirs)
    }
}

extension World {
    func signIn() async throws {
        let (state, stateKey) = (state(of: ann, "laptop"), Data((0..<32).map { _ in UInt8.random(in: 0...255) }))
        @Sendable func freshToken() async throws -> String { try token(of: ann) }
        // region: connect
        let client = try await Client.connect(
            id: ann, state: state, gateway: gateway, ca: ca, device: "laptop", stateKey: stateKey, tokenSource: { try await freshToken() })
        show("signed in as \(client.id())")
        // endregion
        _ = try await client.createWith(members: [], name: "Notes")
        // region: connect
        try await client.stop()
        // endregion
        show("without the key: \(try await failure { try await meet(ann, "laptop") })")
        show("with the key: \(try await meet(ann, "laptop", stateKey: stateKey).groups()[0].name()!)")
        show("with a wrong token: \(try await failure { try await meet(eve, token: "wrong") })")
    }

    func groups() async throws {
        let (client, other, third) = try await (meet(ann), meet(bob), meet(eve))
        // region: create
        let group = try await client.createWith(members: [bob], name: "Harbour")
        // endregion
        try await other.joined(group).accept()
        // region: change-group
        try await group.invite(clients: [eve])
        try await group.remove(clients: [bob])
        try await group.rename(name: "Lighthouse")
        try await show("\(group.name() ?? ""): \(group.state().members.joined(separator: ", "))")
        // endregion
        let hers = try await third.joined(group)
        try await until { try await other.status(group) == .removed }
        try await until { try await hers.name() == "Lighthouse" }
        // region: leave
        try await group.leave()
        // endregion
        try await until { try await client.status(group) == .left }
        // region: leave
        // After the `left` event:
        try await group.forget()
        // endregion
        show("groups after forgetting: \(try await client.groups().count)")
        // region: kinds
        let crew = try await client.createWith(members: [bob], isDemls: true)
        let mesh = try await client.createDimls(others: [bob])
        // endregion
        try await until { try await !other.joinDimls().isEmpty }
        for one in [crew, mesh] {
            let there = try await other.joined(one)
            try await show("\(there.state().kind): \(there.arrived(one.post(text: "hello")).text)")
        }
    }

    func invitations() async throws {
        let (client, other, third) = try await (meet(ann), meet(bob), meet(eve))
        let (wanted, unwanted) = try await (other.createWith(members: [ann]), third.createWith(members: [ann]))
        try await until { try await client.invitations().count == 2 }
        let contacts: Set = [bob]
        // region: answer
        for invitation in try await client.invitations() {
            // The inviter is a client id, such as `bob;device=phone`.
            if let person = invitation.inviter?.components(separatedBy: ";device=").first, contacts.contains(person) {
                try await invitation.group.accept()
            } else {
                try await invitation.group.decline()
            }
        }
        // endregion
        try await until { try await client.invitations().isEmpty }
        try await unwanted.reached(members: 1)
        show("accepted the invitation of \(try await client.joined(wanted).inviter()!)")
        // region: block
        try await client.block(person: eve)
        show("blocked: \(try await client.blocked().joined(separator: ", "))")
        // endregion
        show("an invitation by a blocked person: \(try await failure { try await unwanted.invite(clients: [ann]) })")
        // region: block
        try await client.unblock(person: eve)
        // endregion
        show("after unblocking: \(try await failure { try await unwanted.invite(clients: [ann]) })")
    }

    func roles() async throws {
        let (client, other, _) = try await (meet(ann), meet(bob), meet(eve))
        // region: roles
        let group = try await client.createWith(members: [bob, eve], preset: .adminsOnly)
        // endregion
        let theirs = try await other.joined(group)
        show("a member removes somebody: \(try await failure { try await theirs.remove(clients: [eve]) })")
        // region: roles
        try await group.setRole(person: bob, role: .admin)
        try await group.setRole(person: eve, role: .banned)
        try await group.setPreset(preset: .everybody)
        if let roles = try await group.roles() {
            show("admins: \(roles.admins.joined(separator: ", ")); banned: \(roles.banned.joined(separator: ", "))")
        }
        // endregion
        try await theirs.sync()
        show("members: \(try await theirs.state().members.joined(separator: ", "))")
        show("inviting a banned person: \(try await failure { try await theirs.invite(clients: [eve]) })")
    }

    func messages() async throws {
        let (client, _, group, theirs) = try await pair()
        // region: post
        let lunch = try await group.post(text: "Lunch at noon?")
        let reply = try await group.post(text: "Or later", replyTo: lunch)
        try await group.post(text: "Where?", thread: lunch)
        try await group.flush()  // Optional: waits until all three are sent.
        // endregion
        // region: change-message
        try await group.react(id: lunch, emoji: "👍")
        try await group.react(id: lunch, emoji: "🍕")
        try await group.unreact(id: lunch, emoji: "🍕")
        try await group.edit(id: lunch, text: "Lunch at one?")
        try await group.deleteMessage(id: reply)
        // endregion
        // region: expire
        try await group.post(text: "The door code is 4711", expiresInSeconds: 3600)
        // endregion
        // region: plain
        try await group.sendData(data: Data("any bytes".utf8))
        try await group.sendQuietly(text: "no push notification")
        // endregion
        let brief = try await group.post(text: "Soon gone", expiresInSeconds: 1)
        try await theirs.arrived(group.post(text: "Agreed", replyTo: lunch))
        try await until { try await theirs.item(id: brief) == nil }
        for item in try await theirs.timeline().items { show(describe(item)) }
        show("editing another's message: \(try await failure { try await theirs.edit(id: lunch, text: "No lunch") })")
        try await listen(shown("bob is typing")) { [self, group = theirs] in
            // region: transient
            try await group.sendTransient(text: "typing")
            // At another member:
            for await event in client.events() {
                if case let .transient(_, person, _, _, _, text) = event.kind { show("\(person) is \(text)") }
            }
            // endregion
        }
    }

    func timeline() async throws {
        let (_, _, group, theirs) = try await pair()
        let first = try await theirs.post(text: "one")
        let id = try await theirs.post(text: "two")
        try await group.arrived(theirs.post(text: "three", thread: first))
        // region: timeline
        let page = try await group.timeline(limit: 2)
        for item in page.items { show("\(item.person): \(item.text)") }
        if page.hasOlder {
            let older = try await group.timeline(before: page.items.first?.id)
            show("\(older.items.count) older")
        }
        // endregion
        // region: thread
        let replies = try await group.timeline(thread: first)
        // endregion
        show("thread: \(replies.texts)")
        let own = try await group.post(text: "four")
        try await until { try await group.item(id: own)?.delivery == .sent }
        try await theirs.arrived(own)
        try await show("ann: \(group.texts()); bob: \(theirs.texts())")
        try await group.markRead(upTo: first)
        // region: jump
        let middle = try await group.load(around: id, limit: 3)
        let newer = try await group.load(after: id)
        let unread = try await group.load(firstUnread: true)
        // endregion
        show("around: \(middle.texts); has newer: \(middle.hasNewer); after: \(newer.texts)")
        show("first unread: \(unread.items.first(where: \.isUnread)!.text)")
        try await group.rename(name: "Lighthouse")
        try await group.sendQuietly(text: "a receipt")
        try await group.remove(clients: [bob])
        // region: timeline-changes
        for item in try await group.load(limit: 3, quiet: false, changes: true).items {
            show(item.change.map { "\(item.person) \($0.kind) \($0.subject)" } ?? "\(item.person): \(item.text)")
        }
        // endregion
    }

    func search() async throws {
        let (client, _, group, theirs) = try await pair()
        try await client.createWith(members: [], name: "Notes").send(text: "Buy coffee")
        try await theirs.post(text: "Lunch at the café?")
        let last = try await theirs.post(text: "The CAFETERIA is closed for lunch")
        try await group.arrived(last)
        // region: search
        let found = try await client.search(text: "cafe lunch", limit: 1)
        for hit in found.hits { show("\(try await client.group(id: hit.groupId).name() ?? ""): \(hit.item.text)") }
        if let cursor = found.next {
            let more = try await client.search(text: "cafe lunch", cursor: cursor)
            show("\(more.hits.count) more")
        }
        let here = try await group.search(text: "coffee")
        // endregion
        show("coffee here: \(here.hits.count); anywhere: \(try await client.search(text: "coffee").hits.count)")
        try await theirs.deleteMessage(id: last)
        try await until { try await group.item(id: last)?.isDeleted == true }
        show("after a deletion: \(try await client.search(text: "cafeteria").hits.count)")
    }

    func conversations() async throws {
        let (client, _, group, theirs) = try await pair("laptop")
        let phone = try await meet(ann, "phone")
        let onPhone = try await phone.joined(group)
        try await theirs.sync()
        try await theirs.post(text: "Good morning")
        let last = try await theirs.post(text: "Anybody there?")
        try await group.arrived(last)
        try await onPhone.arrived(last)
        // region: conversations
        for conversation in try await client.conversations() {
            show("\(conversation.name ?? conversation.peer ?? "") (\(conversation.unread)): \(conversation.lastMessage?.text ?? "")")
        }
        // endregion
        // region: mark-read
        try await group.markRead()
        // endregion
        show("unread: \(try await client.conversations()[0].unread)")
        try await until { try await phone.conversations().map(\.unread) == [0] }
        show("the phone has followed")
    }

    func directConversations() async throws {
        let (client, other) = try await (meet(ann), meet(bob))
        // region: direct
        let chat = try await client.direct(person: bob)
        try await chat.post(text: "Do you have a minute?")
        // endregion
        try await chat.flush()
        try await other.joined(chat)
        try await chat.arrived(other.direct(person: ann).post(text: "Yes"))
        for one in [client, other] {
            show("\(one.person()) talks to \(try await one.conversations().map { $0.peer! }.joined(separator: ", "))")
        }
        show(try await client.direct(person: bob).texts())
    }

    func attachments() async throws {
        let (client, _, group, theirs) = try await pair()
        let (token, file) = ("a token of the store", Data(repeating: 7, count: 200_000))
        let (percents, reports) = AsyncStream.makeStream(of: UInt64.self, bufferingPolicy: .bufferingNewest(1))
        @Sendable nonisolated func setProgress(_ percent: UInt64) { reports.yield(percent) }
        // region: upload
        let store = try AttachmentStore(url: storeUrl, token: token)
        let attachment = try await store.upload(data: file, filename: "map.png", contentType: "image/png") { done, total in
            setProgress(100 * done / total)
        }
        let id = try await group.post(text: "The way to the harbour", attachments: [attachment])
        // endregion
        reports.finish()
        for await percent in percents { show("uploaded: \(percent)%") }
        let item = try await theirs.arrived(id)
        for attached in item.attachments {
            let bytes = try await store.download(attachment: attached)
            show("\(attached.filename), \(attached.contentType), \(bytes.count) bytes")
        }
        var wrong = attachment
        wrong.key = Data(count: 16)
        show("with another key: \(try await failure { try await store.download(attachment: wrong) })")

        let preview = Data(count: 900)
        // region: post-files
        let picture = Picture(width: 1600, height: 900, preview: preview, previewType: "image/jpeg")
        let photo = NewFile(data: file, filename: "harbour.jpg", contentType: "image/jpeg", picture: picture)
        let posted = try await group.postFiles(text: "The harbour", files: [photo])
        // endregion
        let received = try await theirs.arrived(posted)
        // region: download
        for (attached, layout) in zip(received.attachments, received.pictures) {
            show("\(layout?.width ?? 0) pixels wide")
            let bytes = try await client.attachmentStore().download(attachment: attached)
            show("\(attached.filename), \(bytes.count) bytes")
        }
        // endregion
    }

    func devices() async throws {
        let (client, other, group, theirs) = try await pair("laptop")
        let phone = try await meet(ann, "phone")
        try await phone.joined(group)
        for one in [group, theirs] { try await one.reached(members: 3) }
        // region: devices
        for device in try await client.devices() { show("\(device.name ?? device.id)\(device.isThis ? " (this device)" : "")") }
        try await client.revokeDevice(id: "phone")
        // endregion
        try await until { phone.connection() == .signedOut }
        try await theirs.reached(members: 2)
        show("the phone: \(try await failure { try await phone.devices() })")
        // region: sign-out
        try await client.signOut()
        try await client.stop()
        // endregion
        try await theirs.reached(members: 1)
        try await other.deleteAccount()
        show("groups of a deleted account: \(try await other.groups().count)")
    }

    func history() async throws {
        let (laptop, _, group, theirs) = try await pair("laptop")
        try await group.arrived(theirs.post(text: "Before the phone"))
        let phone = try await meet(ann, "phone")
        let onPhone = try await phone.joined(group)
        show("messages on the phone: \(try await onPhone.timeline().items.count)")
        // region: history
        // On the old device:
        let key = Data((0..<32).map { _ in UInt8.random(in: 0...255) })
        let archive = try await laptop.exportHistory(key: key)
        // On the new device:
        let added = try await phone.importHistory(archive: archive, key: key)
        // endregion
        show("imported \(added): \(try await onPhone.texts())")
        show("imported again: \(try await phone.importHistory(archive: archive, key: key))")
        show("with another key: \(try await failure { try await phone.importHistory(archive: archive, key: Data(count: 32)) })")
    }

    func events() async throws {
        let (client, _, _, theirs) = try await pair()
        try await theirs.post(text: "Goodbye")
        try await theirs.flush()
        try await theirs.remove(clients: [ann])
        try await listen(shown("removed by bob")) { [self] in
            // region: events
            for await event in client.events() {
                switch event.kind {
                case .message(let message, _): show("\(message.person): \(message.text)")
                case .left(_, let by): show("removed by \(by)")
                case .notice(let message): show(message)
                case .problem(let error): show(error.message)
                default: break
                }
            }
            // endregion
        }
    }

    func connection() async throws {
        let (before, _, _, theirs) = try await pair()
        try await before.stop()
        let client = try await meet(ann, at: unreachable)
        try await until { client.connection() == .offline }
        let group = try await client.joined(theirs)
        // region: outbox
        if client.connection() == .offline { show("You are offline") }
        let id = try await group.post(text: "Sent when the network is back")
        if try await group.item(id: id)?.delivery == .sending { show("\(try await group.waiting().count) in the outbox") }
        // endregion
        let blocking = Task { try await client.block(person: eve) }
        try await until { try await !client.waitingChanges().isEmpty }
        // region: changes
        for change in try await client.waitingChanges() {
            if try await client.cancelChange(change: change) { show("cancelled: \(change.kind) \(change.subject)") }
        }
        // endregion
        try await client.stop()
        _ = await blocking.result
        let after = try await meet(ann)
        try await until { after.connection() == .online }
        try await show("\(theirs.arrived(id).text); blocked: \(after.blocked().count)")
    }

    func verifyKeys() async throws {
        let (client, _, group, theirs) = try await pair()
        let scanned = try await theirs.keys()[0].safetyNumber
        if try await !group.isVerified(person: bob) { show("\(bob) is not verified") }
        // region: verify
        for key in try await group.keys() where key.member == bob && key.safetyNumber == scanned {
            try await client.setVerified(key: key)
        }
        if try await group.isVerified(person: bob) { show("\(bob) is verified") }
        // endregion
    }

    func errors() async throws {
        let (client, _, group, theirs) = try await pair()
        // region: errors
        do {
            try await group.invite(clients: ["nobody"])
        } catch let error as ConcordatError where error.reason == .keyPackagesExhausted {
            show("This person cannot be invited")
        } catch ConcordatError.unavailable {
            show("The invitation is queued")
        } catch {
            show(error.localizedDescription)
        }
        // endregion
        show("an empty post: \(try await failure { try await group.post(text: "") })")
        show("an unknown message: \(try await failure { try await group.react(id: String(repeating: "00", count: 32), emoji: "👍") })")
        show("forgetting too early: \(try await failure { try await group.forget() })")
        try await client.stop()
        let offline = try await meet(ann, at: unreachable)
        let stale = try await offline.joined(theirs)
        let (wanted, unwanted) = try await (stale.post(text: "Still true"), stale.post(text: "Too late"))
        try await offline.stop()
        try await theirs.remove(clients: [ann])
        let back = try await meet(ann)
        try await found { try await back.group(id: theirs.id()).item(id: unwanted)?.failure }
        try await theirs.invite(clients: [ann])
        do {
            let group = try await back.joined(theirs)
            try await group.accept()
            // region: failures
            for item in try await group.timeline().items {
                guard let failure = item.failure else { continue }
                show("\(item.text): \(describe(failure.reason))")
                if item.id == wanted { try await group.retry(id: item.id) } else { try await group.discard(id: item.id) }
            }
            // endregion
            try await theirs.arrived(wanted)
            try await show("ann: \(group.texts()); bob: \(theirs.texts())")
        }
    }

    func pushNotifications() async throws {
        let (client, _, _, theirs) = try await pair()
        try await theirs.post(text: "Wake up")
        try await theirs.flush()
        // The public key is the base point of P-256.
        let p256dh = Data(base64Encoded: "BGsX0fLhLEJH+Lzm5WOkQPJ3A32BLeszoPShOUXYmMKWT+NC4v4af5uO5+tKfA+eFivOM1drMV7Oy7ZAaDe/UfU=")!
        let (endpoint, auth) = ("https://push.invalid/ann", Data(count: 16))
        // region: push
        try await client.registerWakeup(endpoint: endpoint, publicKey: p256dh, authSecret: auth)
        // When a push message arrives:
        try await client.sync()
        for found in try await client.takeNotifications() { show("\(found.item.person): \(found.item.text)") }
        // endregion
        show("taken again: \(try await client.takeNotifications().count)")
        try await client.forgetWakeup()
        let refused = try await failure { try await client.registerWakeup(endpoint: "https://other.invalid/", publicKey: p256dh, authSecret: auth) }
        show("another push service: \(refused)")
    }

    func bots() async throws {
        let (client, _, _, theirs) = try await pair()
        let ping = try await theirs.post(text: "ping")
        let pong = try await listen({ try await theirs.timeline().items.first { $0.replyTo == ping } }) {
            // region: bot
            for await event in client.events() {
                if case .message(let message, _) = event.kind, !message.isOwn, message.text == "ping" {
                    try await event.group?.post(text: "pong", replyTo: message.messageId)
                }
            }
            // endregion
        }
        show(describe(pong))
    }
}

let scenarios: KeyValuePairs<String, @MainActor (World) -> @MainActor () async throws -> Void> = [
    "sign-in": World.signIn,
    "groups": World.groups,
    "invitations": World.invitations,
    "roles": World.roles,
    "messages": World.messages,
    "timeline": World.timeline,
    "search": World.search,
    "conversations": World.conversations,
    "direct-conversations": World.directConversations,
    "attachments": World.attachments,
    "devices": World.devices,
    "history": World.history,
    "events": World.events,
    "connection": World.connection,
    "verify-keys": World.verifyKeys,
    "errors": World.errors,
    "push-notifications": World.pushNotifications,
    "bots": World.bots,
]

let only = CommandLine.arguments.dropFirst(7)
for (index, (name, scenario)) in scenarios.enumerated() where only.isEmpty || only.contains(name) {
    let world = World(suffix: "-sw\(index)")
    world.show("# \(name)")
    try await scenario(world)()
    for client in world.clients { try await client.stop() }
}
