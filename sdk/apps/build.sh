#!/usr/bin/env bash
# Makes the packages for apps: `build.sh FOLDER` puts a wheel for Python, a jar for Kotlin and Java, and a Swift package there. They are for
# machines like this one. PROFILE=dev takes the profile of daily work, which is compiled sooner. Needs what `make` needs, Python 3.15 with pip,
# and Maven with a JDK. CONCORDAT_LIBRARY is the absolute path of a library that is already built. Phones have android/build.sh and ios/build.sh.
set -euo pipefail
out=$(mkdir -p "${1:?which folder?}" && realpath "$1")
cd "$(dirname "${BASH_SOURCE[0]}")"
source ./bindings.sh
profile=${PROFILE:-release}
target=${CARGO_TARGET_DIR:-../../target}

case $(uname -sm) in
  "Linux x86_64") library=libconcordat.so jna=linux-x86-64 ;;
  "Linux aarch64") library=libconcordat.so jna=linux-aarch64 ;;
  "Darwin x86_64") library=libconcordat.dylib jna=darwin-x86-64 ;;
  "Darwin arm64") library=libconcordat.dylib jna=darwin-aarch64 ;;
  *) echo "no packages are made on $(uname -sm)" >&2; exit 1 ;;
esac

if [ -n "${CONCORDAT_LIBRARY:-}" ]; then
  built=$CONCORDAT_LIBRARY
elif [ "$profile" = dev ]; then
  # With the features and the RocksDB that everything else is compiled with, so that next to nothing is compiled again.
  rocksdb=$(../../scripts/rocksdb.sh)
  ROCKSDB_LIB_DIR=$rocksdb ROCKSDB_STATIC=1 cargo build --locked --workspace --bins --lib
  built=$target/debug/$library
else
  cargo build --locked --profile "$profile" -p concordat-apps
  built=$target/$profile/$library
fi

add_library() { mkdir -p "$1" && cp "$built" "$1/$library" && strip -x "$1/$library"; }

rm -rf python/concordat python/build python/notices kotlin/made "$out/concordat-swift"
generate "$built" python python/concordat
mv python/concordat/concordat.py python/concordat/_native.py
cp python/package.py python/concordat/__init__.py
add_library python/concordat
write_notices python/notices
cp README.md python
platform=$(python3 -c 'import sysconfig; print(sysconfig.get_platform().replace("-", "_").replace(".", "_"))')
python3 -m pip wheel -q --no-deps --wheel-dir "$out" --config-settings "--build-option=--plat-name=$platform" ./python

add_library "kotlin/made/resources/$jna"
cp -r python/notices kotlin/made/resources/META-INF
build_jar "$built" kotlin
cp kotlin/target/concordat-client-0.2.0.jar "$out"
cp kotlin/pom.xml "$out/concordat-client-0.2.0.pom"

swift=$out/concordat-swift
write_swift "$built" "$swift"
cp swift/Package.swift "$swift"
cp swift/module.modulemap "$swift/Sources/ConcordatFFI"
add_library "$swift/lib"
cp -r python/notices "$swift"
# The bare sources, for builds that take them from there.
generate "$built" swift "$out/swift"
ls -l "$out"
