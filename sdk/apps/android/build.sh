#!/usr/bin/env bash
# `build.sh FOLDER` builds the AAR for phones and emulators, checks it, and puts it into the Maven repository FOLDER/concordat-android.
# Needs the NDK in ANDROID_NDK_HOME, rustup, Python 3.15, and Maven with a JDK.
set -euo pipefail
tools=$(echo "${ANDROID_NDK_HOME:?set it to the folder of the Android NDK}"/toolchains/llvm/prebuilt/*/bin)
[ -x "$tools/clang" ] || { echo "$ANDROID_NDK_HOME is not an Android NDK" >&2; exit 1; }
out=$(mkdir -p "${1:?which folder?}" && realpath "$1")
cd "$(dirname "${BASH_SOURCE[0]}")/.."
source ./bindings.sh
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
api=$(sed -n 's/.*minSdkVersion="\([0-9]*\)".*/\1/p' android/AndroidManifest.xml)

for pair in x86_64:x86_64-linux-android arm64-v8a:aarch64-linux-android; do
  abi=${pair%:*} target=${pair#*:}
  rustup target add "$target"
  clang=$tools/$target$api-clang
  # NDKs before r28 align to 4 KB by default.
  TARGET_CC=$clang TARGET_AR=$tools/llvm-ar cargo rustc --locked --release -p concordat-apps --lib --target "$target" \
    --config "target.$target.linker='$clang'" -- -C link-arg=-Wl,-z,max-page-size=16384,-z,common-page-size=16384,-soname,libconcordat.so
  built=${CARGO_TARGET_DIR:-../../target}/$target/release/libconcordat.so
  mkdir -p "$work/jni/$abi"
  "$tools/llvm-strip" --strip-unneeded -o "$work/jni/$abi/libconcordat.so" "$built"
done

cp kotlin/pom.xml "$work"
build_jar "$built" "$work"
TARGET=$target write_notices "$work/notices"
aar=$(python3 android/aar.py "$work"/target/*.jar "$work/jni" "$work/notices" "$work/concordat-android")
PATH=$PATH:$tools python3 android/check_aar.py "$aar"
cp -R "$work/concordat-android" "$out"
echo "$out/concordat-android"
