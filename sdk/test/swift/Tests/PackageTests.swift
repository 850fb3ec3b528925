// test_swift.py runs these tests, and phone_app.py describes their settings.
import Concordat
import Foundation
import XCTest

@testable import Messenger

func setting(_ name: String) -> String { ProcessInfo.processInfo.environment["PHONE_\(name)"]! }

/// Its token comes from the main actor, as in many apps.
func account(_ person: String, token: TokenProvider? = nil) -> Account {
    Account(
        person: person, device: "phone", gateway: setting("GATEWAY"), state: "\(setting("FOLDER"))/\(person).state",
        stateKey: Data(repeating: 7, count: 32), ca: setting("CA"), token: token ?? { await MainActor.run { setting("TOKEN_\(person)") } })
}

struct TimedOut: Error {}

struct SignInIsDown: Error {}

func until(_ isDone: () async throws -> Bool) async throws {
    let deadline = ContinuousClock.now + .seconds(30)
    while try await !isDone() {
        guard ContinuousClock.now < deadline else { throw TimedOut() }
        try await Task.sleep(for: .milliseconds(20))
    }
}

final class PackageTests: XCTestCase {
    func connect(_ account: Account) async throws -> Client {
        let client = try await account.connect()
        addTeardownBlock { try await client.stop() }
        return client
    }

    func testAPausedAppShowsAPushAndThenHasTheMessageOnce() async throws {
        let (ann, bob) = try await (connect(account("ann")), connect(account("bob")))
        let events = ann.events()
        let group = try await ann.createWith(members: ["bob"], name: "Harbour")
        let theirs = try bob.group(id: group.id())
        try await until { try await !bob.invitations().isEmpty }
        try await theirs.accept()
        try await register(ann, deviceToken: Data(0..<32))
        try await ann.pause()
        XCTAssertTrue(ann.isPaused())

        let id = try await theirs.post(text: "Lunch?")
        try await theirs.flush()
        try await until { FileManager.default.fileExists(atPath: setting("PUSH")) }
        let push = try String(contentsOfFile: setting("PUSH"), encoding: .utf8)
        let shown = await account("ann").read(push: push)
        XCTAssertEqual([shown.sender, shown.conversation, shown.text, shown.messageId], ["bob", "Harbour", "Lunch?", id])
        let withoutToken = await account("ann") { throw SignInIsDown() }.read(push: push)
        XCTAssertEqual(withoutToken.kind, .unknown)

        try await ann.resume()
        try await ann.networkChanged()
        try await theirs.post(text: "At one")
        var texts: [String] = []
        for await event in events {
            if case .message(let message, _) = event.kind { texts.append(message.text) }
            if texts.count == 2 { break }
        }
        XCTAssertEqual(texts, ["Lunch?", "At one"])
    }

    func testMutingHasAnEnd() async throws {
        let group = try await connect(account("cy")).create()
        try await group.mute(seconds: 3600)
        let end = try await group.mutedUntil()
        XCTAssertEqual(Double(try XCTUnwrap(end)) / 1000, Date().timeIntervalSince1970 + 3600, accuracy: 120)
        try await group.unmute()
        let none = try await group.mutedUntil()
        XCTAssertNil(none)
    }

    func testCancellingATaskEndsItsLoopAndItsCallButNotTheOperation() async throws {
        try await account("cy").connect().stop()
        let offline = try await connect(account("cy") { throw SignInIsDown() })
        let loop = Task { for await _ in offline.events() {} }
        let call = Task { try await offline.block(person: "eve") }
        try await until { try await !offline.waitingChanges().isEmpty }
        loop.cancel()
        call.cancel()
        await loop.value
        let result = await call.result
        XCTAssertThrowsError(try result.get()) { XCTAssert($0 is CancellationError, "\($0)") }
        let waiting = try await offline.waitingChanges()
        XCTAssertEqual(waiting.map(\.subject), ["eve"])
    }

    func testStoppingEndsTheEventsAndCallsThrowATypedError() async throws {
        let client = try await connect(account("cy"))
        let events = client.events()
        try await client.stop()
        for sequence in [events, client.events()] { for await _ in sequence {} }
        do {
            try await client.sync()
            XCTFail("a stopped client has synced")
        } catch let error as ConcordatError {
            XCTAssertEqual(error, .stopped(message: error.localizedDescription))
            XCTAssertEqual(error.reason, .canceled)
        }
    }
}
