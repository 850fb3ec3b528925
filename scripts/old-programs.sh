#!/usr/bin/env bash
# Builds the programs of the last release, once for this machine, and prints their folder. The rolling upgrade starts from them.
#
#   --print      only prints the folder
#   --packages   also builds the release's wheel, jar and Swift package, into its subfolder `packages`
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
release=$(scripts/last-release.sh commit)
dir=${XDG_CACHE_HOME:-$HOME/.cache}/concordat/programs-$release
[[ ${1:-} == --packages ]] && wanted=$dir/packages || wanted=$dir

if [[ ${1:-} != --print && ! -d $wanted ]]; then
  echo "Building the programs of $release ..." >&2
  work=$dir.work
  rm -rf "$work"
  scripts/last-release.sh unpack "$work"
  ROCKSDB_LIB_DIR=$("$work/scripts/rocksdb.sh")
  # The release shares the compiled dependencies of this checkout. Its own crates get a setting that no other build has, so that cargo never
  # takes them for the checkout's. It makes the compiler do as little as possible.
  CARGO_BUILD_BUILD_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}")
  export ROCKSDB_LIB_DIR ROCKSDB_STATIC=1 CARGO_BUILD_BUILD_DIR CARGO_TARGET_DIR=$work/target CARGO_PROFILE_DEV_DEBUG=0
  (
    cd "$work"
    cargo tree --locked --workspace --depth 0 --prefix none |
      awk 'NF { printf "[profile.dev.package.%s]\nincremental = false\ncodegen-units = 15\nopt-level = 0\n", $1 }' >>.cargo/config.toml
    if [[ ! -d $dir ]]; then
      cargo build --locked --workspace --bin ordering-service --bin mls-gateway --bin mls-client
      mkdir programs
      cp target/debug/{ordering-service,mls-gateway,mls-client} programs
      mv programs "$dir"
    fi
    if [[ ! -d $wanted ]]; then
      cargo build --locked --workspace --lib
      CONCORDAT_LIBRARY=$(compgen -G "$work/target/debug/libconcordat.[sd][oy]*") PROFILE=dev sdk/apps/build.sh "$work/packages"
      mv packages "$wanted"
    fi
  ) >&2
  rm -rf "$work"
fi
echo "$dir"
