// swift-tools-version: 6.0
// test_swift.py copies this folder next to the built packages, and adds manual/Manual.swift.
import PackageDescription

let concordat = Target.Dependency.product(name: "Concordat", package: "concordat-swift")

let package = Package(
    name: "tests",
    platforms: [.macOS(.v13)],
    dependencies: [.package(path: "../packages/concordat-swift")],
    targets: [
        .executableTarget(name: "Manual", dependencies: [concordat], path: "Manual"),
        .target(name: "Messenger", dependencies: [concordat], path: "Messenger"),
        .testTarget(name: "Tests", dependencies: ["Messenger"], path: "Tests"),
    ]
)
