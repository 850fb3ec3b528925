#!/usr/bin/env bash
# Prints the path of cargo-nextest. If it is not on the PATH, it is installed into the cache: conda-forge's build if micromamba is there,
# and otherwise from crates.io, which takes some minutes.
set -euo pipefail
version=0.9.132
dir=${XDG_CACHE_HOME:-$HOME/.cache}/concordat/tools/nextest-$version

command -v cargo-nextest && exit
if [[ ! -x $dir/bin/cargo-nextest ]]; then
  echo "Installing cargo-nextest $version, once for this machine ..." >&2
  rm -rf "$dir"
  { command -v micromamba >/dev/null && micromamba create --quiet --yes --prefix "$dir" -c conda-forge "cargo-nextest=$version"; } >&2 ||
    env -u CARGO_TARGET_DIR cargo install --locked --debug --root "$dir" "cargo-nextest@$version" >&2 ||
    { echo "cargo-nextest is missing, and could not be installed. See https://nexte.st/docs/installation/" >&2; exit 1; }
fi
echo "$dir/bin/cargo-nextest"
