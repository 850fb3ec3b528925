#!/usr/bin/env bash
# Builds the programs of the last release, once for this machine, and prints their folder. The rolling upgrade starts from them.
# With --print, it only prints the folder.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
release=c455596
dir=${XDG_CACHE_HOME:-$HOME/.cache}/concordat/programs-$release

if [[ ${1:-} != --print && ! -d $dir ]]; then
  git cat-file -e "$release^{commit}" 2>/dev/null || { echo "This clone lacks the commit $release: git fetch --unshallow" >&2; exit 1; }
  echo "Building the programs of $release ..." >&2
  work=$dir.work
  mkdir -p "$work/programs"
  git archive "$release" | tar -x -C "$work"
  CARGO_TARGET_DIR=$work/target make -C "$work" programs >&2
  cp "$work"/target/debug/{ordering-service,mls-gateway,mls-client} "$work/programs"
  mv "$work/programs" "$dir"
  rm -rf "$work"
fi
echo "$dir"
