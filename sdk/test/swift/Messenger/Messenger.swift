// The app of docs/apps/ios.md. The tests run what needs none of Apple's frameworks. Only a Mac compiles the rest.
import Concordat
import Foundation

// region: ios-account
struct Account: Sendable {
    let person, device, gateway, state: String
    let stateKey: Data
    var ca: String?  // A PEM file, if the gateway has a private CA.
    let token: TokenProvider  // An `async throws` closure.

    func connect() async throws -> Client {
        try await Client.connect(id: person, state: state, gateway: gateway, ca: ca, device: device, stateKey: stateKey, tokenSource: token)
    }
}
// endregion

// region: ios-register
func register(_ client: Client, deviceToken: Data) async throws {
    try await client.registerPush(service: .apns, token: deviceToken.map { String(format: "%02x", $0) }.joined())
}
// endregion

// region: ios-push
extension Account {
    func read(push: String) async -> PushNotification {
        await readNotification(push: push, state: state, gateway: gateway, ca: ca, stateKey: stateKey, tokenSource: token)
    }
}
// endregion

#if os(iOS)
import Security
import UIKit
import UserNotifications

// region: ios-state
func statePath(appGroup: String) throws -> String {
    var folder = FileManager.default.containerURL(forSecurityApplicationGroupIdentifier: appGroup)!.appending(path: "concordat")
    try FileManager.default.createDirectory(at: folder, withIntermediateDirectories: true)
    var values = URLResourceValues()
    values.isExcludedFromBackup = true
    try folder.setResourceValues(values)
    return folder.appending(path: "state").path(percentEncoded: false)
}
// endregion

// region: ios-key
func stateKey(appGroup: String) throws -> Data {
    var item: [CFString: Any] = [kSecClass: kSecClassGenericPassword, kSecAttrService: "concordat", kSecAttrAccessGroup: appGroup]
    var new = item
    new[kSecAttrAccessible] = kSecAttrAccessibleAfterFirstUnlockThisDeviceOnly
    new[kSecValueData] = Data((0..<32).map { _ in UInt8.random(in: 0...255) })
    var status = SecItemAdd(new as CFDictionary, nil)  // It never replaces a key.
    var found: CFTypeRef?
    item[kSecReturnData] = true
    if status == errSecSuccess || status == errSecDuplicateItem { status = SecItemCopyMatching(item as CFDictionary, &found) }
    guard let key = found as? Data else { throw NSError(domain: NSOSStatusErrorDomain, code: Int(status)) }
    return key
}
// endregion

// region: ios-background
@MainActor final class Lifecycle {
    private var last: Task<Void, Error>?

    func update(_ client: Client, isBackground: Bool) -> Task<Void, Error> {
        let time = UIApplication.shared.beginBackgroundTask()
        let change = Task { [last] in
            defer { UIApplication.shared.endBackgroundTask(time) }
            _ = await last?.result  // Keeps the changes in order.
            if isBackground { try await client.pause() } else { try await client.resume() }
        }
        last = change
        return change
    }
}
// endregion

// region: ios-push
func content(for request: UNNotificationRequest, account: Account) async -> UNNotificationContent {
    let shown = await account.read(push: request.content.userInfo["concordat"] as? String ?? "")
    let content = request.content.mutableCopy() as! UNMutableNotificationContent
    content.title = shown.sender ?? ""
    content.subtitle = shown.conversation ?? ""
    content.body = shown.text
    content.threadIdentifier = shown.groupId ?? ""
    return content
}
// endregion
#endif
