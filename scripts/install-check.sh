#!/usr/bin/env bash
# Installs the committed product outside the checkout, in every way that the README names, and holds a first conversation with each.
#
#   scripts/install-check.sh [programs] [crate] [deb] [apps]      without a name: all of them, in this order
#
#   programs   cargo install --git, from a local URL
#   crate      mls-client as a git dependency of an empty crate
#   deb        the Debian package, unpacked into a folder
#   apps       the wheel, the jar and the npm packages, as docs/apps/getting-started.md says
#
# crate and apps talk to the programs that were installed before them, or else to those in CONCORDAT_BIN. PROFILE=dev compiles sooner, and
# takes RocksDB from scripts/rocksdb.sh.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
export PROFILE=${PROFILE:-release}
work=$(mktemp -d)
gateway=
trap '[[ -z $gateway ]] || kill "$gateway"; wait; rm -rf "$work"' EXIT
# Apart from the checkout's builds, because cargo would take the clone's crates for the checkout's.
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$root/target}/install-check
if [[ $PROFILE == dev ]]; then
  ROCKSDB_LIB_DIR=$("$root/scripts/rocksdb.sh")
  export ROCKSDB_LIB_DIR ROCKSDB_STATIC=1
else
  unset ROCKSDB_LIB_DIR ROCKSDB_STATIC
fi
# A clone has nothing that was forgotten in a commit.
git clone -q "$root" "$work/clone"
url=file://$work/clone
cd "$work"

fail() {
  echo "FAILED: $*" >&2
  exit 1
}

# Runs a command while `mls-gateway dev` of the programs in a folder serves at CONCORDAT_GATEWAY.
with_gateway() {
  local log=$work/gateway.log deadline=$((SECONDS + 120))
  : >"$log"
  "$1/mls-gateway" dev --listen 127.0.0.1:0 >"$log" 2>&1 &
  gateway=$!
  until grep -q '^Ctrl-C' "$log"; do
    kill -0 "$gateway" && ((SECONDS < deadline)) || fail "mls-gateway dev does not start: $(<"$log")"
    sleep 0.2
  done
  CONCORDAT_GATEWAY=$(awk '$1 == "gateway" { print $2; exit }' "$log") "${@:2}"
  kill "$gateway"
  wait "$gateway" || true
  gateway=
}

# The README's conversation, with the programs in a folder.
talk() {
  local bin=$1 states
  states=$(mktemp -d -p "$work")
  as() { timeout 120 "$bin/mls-client" --state "$states/$1.state" "${@:2}"; }
  "$bin/ordering-service" --version
  "$bin/concordat-certs" init "$states/certs" >/dev/null
  as ann identity ann
  as bob identity bob
  as ann create
  as ann invite bob
  as bob join --wait 30
  as ann send 'hello, bob'
  # `watch` never ends by itself.
  local watch heard=0
  exec 3< <(exec timeout 120 "$bin/mls-client" --state "$states/bob.state" watch)
  watch=$!
  grep -m 1 'ann: hello, bob' <&3 || heard=$?
  kill "$watch" 2>/dev/null || true
  exec 3<&-
  ((heard == 0)) || fail "bob has not read ann's message"
}

programs() {
  # Without a folder that they share, cargo compiles all dependencies for each program, and RocksDB twice.
  cargo install --locked --profile "$PROFILE" --root "$work/cargo" --target-dir "$CARGO_TARGET_DIR" --git "$url" ordering-service mls-gateway mls-client concordat-certs
  export CONCORDAT_BIN=$work/cargo/bin
  with_gateway "$CONCORDAT_BIN" talk "$CONCORDAT_BIN"
}

# Without our lock file, as for any user of a library.
crate() {
  cargo new -q --vcs none chat
  cp clone/sdk/rust/examples/first_conversation.rs chat/src/main.rs
  cargo add -q --manifest-path chat/Cargo.toml mls-client --git "$url" --no-default-features
  cargo add -q --manifest-path chat/Cargo.toml tokio --features macros,rt-multi-thread,sync
  cargo build --manifest-path chat/Cargo.toml
  with_gateway "${CONCORDAT_BIN:?name the folder of the programs}" timeout 120 "$CARGO_TARGET_DIR/debug/chat"
}

deb() {
  make -C clone deb PROFILE="$PROFILE" ARGS="--output $work/concordat.deb"
  dpkg-deb --extract concordat.deb deb
  with_gateway "$work/deb/usr/bin" talk "$work/deb/usr/bin"
}

apps() {
  CONCORDAT_BIN=${CONCORDAT_BIN:?name the folder of the programs} clone/sdk/test.sh --page
}

(($# > 0)) || set -- programs crate deb apps
for part in "$@"; do
  [[ $part =~ ^(programs|crate|deb|apps)$ ]] || fail "$part is none of programs, crate, deb, apps"
done
for part in "$@"; do
  printf '\n=== Installing: %s\n' "$part"
  "$part"
done
printf '\nInstalled, and held a conversation with each: %s\n' "$*"
