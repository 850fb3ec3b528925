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
  scripts/last-release.sh unpack "$work"
  export CARGO_TARGET_DIR=$work/target
  make -C "$work" programs >&2
  if [[ ! -d $dir ]]; then
    mkdir -p "$work/programs"
    cp "$work"/target/debug/{ordering-service,mls-gateway,mls-client} "$work/programs"
    mv "$work/programs" "$dir"
  fi
  if [[ ! -d $wanted ]]; then
    PROFILE=dev "$work/sdk/apps/build.sh" "$work/packages" >&2
    mv "$work/packages" "$wanted"
  fi
  rm -rf "$work"
fi
echo "$dir"
