// swift-tools-version: 6.0
// The package for iOS. build.sh adds the sources and the XCFramework.
import PackageDescription

let package = Package(
    name: "Concordat",
    platforms: [.iOS("16.0")],
    products: [.library(name: "Concordat", targets: ["Concordat"])],
    targets: [
        .binaryTarget(name: "ConcordatFFI", path: "ConcordatFFI.xcframework"),
        .target(name: "Concordat", dependencies: ["ConcordatFFI"]),
    ]
)
