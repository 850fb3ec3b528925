#!/usr/bin/env bash
# Makes the packages for apps: `build.sh FOLDER` puts a wheel for Python, a jar for Kotlin and Java, and sources for Swift there. They are for
# machines like this one. PROFILE=dev takes the profile of daily work, which is compiled sooner. Needs what `make` needs, Python 3.10 with pip,
# and Maven with a JDK.
set -euo pipefail
out=$(mkdir -p "${1:?which folder?}" && realpath "$1")
cd "$(dirname "${BASH_SOURCE[0]}")"
profile=${PROFILE:-release}
target=${CARGO_TARGET_DIR:-../../target}

case $(uname -sm) in
  "Linux x86_64") library=libconcordat.so jna=linux-x86-64 ;;
  "Linux aarch64") library=libconcordat.so jna=linux-aarch64 ;;
  "Darwin x86_64") library=libconcordat.dylib jna=darwin-x86-64 ;;
  "Darwin arm64") library=libconcordat.dylib jna=darwin-aarch64 ;;
  *) echo "no packages are made on $(uname -sm)" >&2; exit 1 ;;
esac

if [ "$profile" = dev ]; then
  # With the features and the RocksDB that everything else is compiled with, so that next to nothing is compiled again.
  rocksdb=$(../../scripts/rocksdb.sh)
  ROCKSDB_LIB_DIR=$rocksdb ROCKSDB_STATIC=1 cargo build --locked --workspace --bins --lib
  built=$target/debug/$library
else
  cargo build --locked --profile "$profile" -p concordat-apps
  built=$target/$profile/$library
fi

# What writes the code of each language has to be as new as what was compiled in.
version=$(cargo pkgid --locked uniffi | sed 's/.*[#@]//')
tools=${XDG_CACHE_HOME:-$HOME/.cache}/concordat/uniffi-$version
[ -x "$tools/bin/uniffi-bindgen" ] ||
  CARGO_TARGET_DIR=$tools/target cargo install -q --locked --debug --root "$tools" "uniffi@$version" --features cli --bin uniffi-bindgen
rm -rf "$tools/target"
generate() { "$tools/bin/uniffi-bindgen" generate --no-format "$built" --language "$1" --out-dir "$2"; }
add_library() { mkdir -p "$1" && cp "$built" "$1" && strip -x "$1/$library"; }

rm -rf python/concordat python/build python/notices kotlin/made "$out/swift"
generate python python/concordat
mv python/concordat/concordat.py python/concordat/_native.py
cp python/package.py python/concordat/__init__.py
add_library python/concordat
../../scripts/notices.py python/notices concordat-apps
cp ../../LICENSE-* python/notices
cp README.md python
platform=$(python3 -c 'import sysconfig; print(sysconfig.get_platform().replace("-", "_").replace(".", "_"))')
python3 -m pip wheel -q --no-deps --wheel-dir "$out" --config-settings "--build-option=--plat-name=$platform" ./python

generate kotlin kotlin/made/sources
python3 kotlin/adapt.py kotlin/made/sources/concordat/concordat.kt
cp kotlin/Extensions.kt kotlin/made/sources/concordat
add_library "kotlin/made/resources/$jna"
cp -r python/notices kotlin/made/resources/META-INF
mvn -q -B -f kotlin/pom.xml clean package
cp kotlin/target/concordat-client-0.1.0.jar "$out"
cp kotlin/pom.xml "$out/concordat-client-0.1.0.pom"

generate swift "$out/swift"
ls -l "$out"
