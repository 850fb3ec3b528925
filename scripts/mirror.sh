#!/usr/bin/env bash
# Makes a folder in the cache equal to this checkout, uncommitted changes included, and prints it. Only files that differ are written, so
# cargo, which goes by the times and paths of files, compiles only what has changed since the last clone that was checked.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
mirror=${XDG_CACHE_HOME:-$HOME/.cache}/concordat/checkout

index=$(mktemp)
trap 'rm -f "$index"' EXIT
export GIT_INDEX_FILE=$index
git read-tree HEAD
git add --all
tree=$(git write-tree)
unset GIT_INDEX_FILE
commit=$(git rev-parse HEAD)
[[ $tree == "$(git rev-parse 'HEAD^{tree}')" ]] ||
  commit=$(git -c user.name=mirror -c user.email=mirror@localhost commit-tree -p HEAD -m "Uncommitted changes" "$tree")

[[ -d $mirror/.git ]] || git init --quiet --initial-branch main "$mirror"
git -C "$mirror" fetch --quiet --force --tags --update-shallow "$PWD" "$commit"
git -C "$mirror" checkout --quiet --force --detach "$commit"
# The scripts that fill the first two folders notice when their inputs change. The last has the inputs on which the fuzzer has failed.
git -C "$mirror" clean --quiet -ffdx --exclude /sdk/typescript/node_modules --exclude /sdk/typescript/wasm --exclude '/testing/fuzz/**/artifacts'
echo "$mirror"
