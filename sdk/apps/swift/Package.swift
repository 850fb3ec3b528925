// swift-tools-version: 6.0
// The package for the machine that has built it. build.sh adds the sources and the library.
import PackageDescription

let libraries = Context.packageDirectory + "/lib"

let package = Package(
    name: "Concordat",
    platforms: [.macOS(.v13)],
    products: [.library(name: "Concordat", targets: ["Concordat"])],
    targets: [
        .systemLibrary(name: "ConcordatFFI"),
        .target(
            name: "Concordat",
            dependencies: ["ConcordatFFI"],
            linkerSettings: [.unsafeFlags(["-L", libraries, "-Xlinker", "-rpath", "-Xlinker", libraries])]
        ),
    ]
)
