#!/usr/bin/env bash
# `build.sh FOLDER` builds the Swift package FOLDER/concordat-ios, with an XCFramework for phones and simulators, and checks it.
# Needs a Mac with Xcode 16 or newer, rustup and Python 3.15.
set -euo pipefail
xcrun --sdk iphoneos --show-sdk-path >/dev/null 2>&1 || { echo "The XCFramework needs a Mac with Xcode and its SDK for iOS" >&2; exit 1; }
out=$(mkdir -p "${1:?which folder?}" && realpath "$1")
cd "$(dirname "${BASH_SOURCE[0]}")/.."
source ./bindings.sh
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
package=$work/concordat-ios
oldest=$(sed -n 's/.*\.iOS("\(.*\)").*/\1/p' ios/Package.swift)

for target in aarch64-apple-ios-sim aarch64-apple-ios; do
  rustup target add "$target"
  IPHONEOS_DEPLOYMENT_TARGET=$oldest cargo rustc --locked --release -p concordat-apps --lib --target "$target" \
    -- -C link-arg=-Wl,-install_name,@rpath/ConcordatFFI.framework/ConcordatFFI
  built=${CARGO_TARGET_DIR:-../../target}/$target/release/libconcordat.dylib
  xcrun strip -S -x -o "$work/$target" "$built"
done

write_swift "$built" "$package"
TARGET=$target write_notices "$package/notices"
python3 ios/xcframework.py "$package" "$work/aarch64-apple-ios" "$work/aarch64-apple-ios-sim"
python3 ios/check_xcframework.py "$package"
rm -rf "$out/concordat-ios"
mv "$package" "$out"
echo "$out/concordat-ios"
