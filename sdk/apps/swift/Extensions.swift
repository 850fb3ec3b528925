// What UniFFI cannot generate. The package compiles this file with the generated one.
import Foundation

extension Client {
    /// All events, until the client stops or the task is cancelled. The first sequence has those since `connect`, and a later one those since this call.
    public func events() -> AsyncStream<ClientEvent> {
        // Only a client that has stopped refuses.
        let stream = try? subscribe()
        return AsyncStream { await stream?.next() }
    }
}

extension ChatGroup {
    /// Puts plain text into the outbox, and returns its number there at once.
    @discardableResult
    public func queue(text: String, isQuiet: Bool = false) async throws -> UInt64 {
        try await queue(data: Data(text.utf8), isQuiet: isQuiet)
    }

    /// Like `send`, without a push notification.
    public func sendQuietly(text: String) async throws {
        try await sendQuietly(data: Data(text.utf8))
    }

    /// Sends text to the members who are online now, such as a typing indicator. It is not stored, and may be lost.
    public func sendTransient(text: String) async throws {
        try await sendTransient(data: Data(text.utf8))
    }
}

extension ConcordatError: LocalizedError {
    /// Why the call has failed. It is more exact than the case.
    public var reason: ErrorReason { reasonOf(text: message) }

    /// The cause and the remedy.
    public var message: String {
        switch self {
        case .unavailable(let text), .unauthenticated(let text), .refused(let text), .notMember(let text),
            .state(let text), .invalid(let text), .stopped(let text), .failed(let text):
            text
        }
    }

    public var errorDescription: String? { message }
}

extension TimelineItem: Identifiable {}

extension Device: Identifiable {}

extension Conversation: Identifiable {
    public var id: String { groupId }
}

/// Receives the progress of an upload or download in bytes, on a thread of the library.
public typealias ProgressHandler = @Sendable (_ done: UInt64, _ total: UInt64) -> Void

final class ProgressHandlerAdapter: ProgressListener {
    private let handler: ProgressHandler

    init(_ handler: @escaping ProgressHandler) { self.handler = handler }

    func update(done: UInt64, total: UInt64) { handler(done, total) }
}

/// Returns a valid token. It is called before every call to the gateway, so cache the token. While it throws, the client is offline.
public typealias TokenProvider = @Sendable () async throws -> String

final class TokenProviderAdapter: TokenSource {
    /// The semaphore orders the write before the read.
    private final class Answer: @unchecked Sendable {
        var result: Result<String, TokenError>!
        let isReady = DispatchSemaphore(value: 0)
    }

    private let provider: TokenProvider

    init(_ provider: @escaping TokenProvider) { self.provider = provider }

    /// Blocks a thread of the library, never one of Swift's.
    func token() throws -> String {
        let answer = Answer()
        Task {
            do {
                answer.result = .success(try await provider())
            } catch {
                answer.result = .failure(.unavailable(reason: String(describing: error)))
            }
            answer.isReady.signal()
        }
        answer.isReady.wait()
        return try answer.result.get()
    }
}
