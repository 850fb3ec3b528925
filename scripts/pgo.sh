#!/usr/bin/env bash
# Builds ordering-service and mls-gateway with profile-guided optimization, into target/pgo: `make pgo`.
# They are built with counters, put to work by the bench and the demos, and built again by what was counted. docs/internals/performance.md has the gain.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
host=$(rustc --print host-tuple)
built=$target/$host/pgo
profdata=$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata
[[ -x $profdata ]] || rustup component add llvm-tools
ROCKSDB_LIB_DIR=$(scripts/rocksdb.sh --release)
export ROCKSDB_LIB_DIR ROCKSDB_STATIC=1
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# With --target the flags leave build scripts and macros alone. Values are not profiled: they are written only by a process that ends well.
build() {
  RUSTFLAGS="${RUSTFLAGS:-} -Cllvm-args=-disable-vp $*" \
    cargo build --locked --profile pgo --target "$host" -p ordering-service -p mls-gateway
}

# With %c the counters are in a mapped file, and outlive a process that is killed.
train() {
  CONCORDAT_BIN_DIR=$built LLVM_PROFILE_FILE=$work/%m%c.profraw "$target/debug/$1" "${@:2}" >/dev/null
}

echo "=== 1 of 3: building with counters"
cargo build --locked --workspace --bins
build -Cprofile-generate -Cllvm-args=-runtime-counter-relocation

echo "=== 2 of 3: counting"
# The path that clients take: real commits and messages, with TLS, tokens, validation and access control.
real=concordat-commits,concordat-messages,concordat-messages-stream
train bench peers --out "$work" --systems $real --levels 1,16,256 --sizes 4,128 --rounds 1 --prepared 20000
train bench scale --out "$work" --quick
train concordat-demo --quick
# Sparse: what did not run, such as other cipher suites, is optimized as usual, and not for its size.
"$profdata" merge --sparse --output "$work/counted" "$work"/*.profraw
# Named for its content, so that cargo builds everything again with another one.
profile=$built/$(cksum <"$work/counted" | cut -d' ' -f1).profdata
mv "$work/counted" "$profile"

echo "=== 3 of 3: building by what was counted"
build "-Cprofile-use=$profile"
install -D -t "$target/pgo" "$built/ordering-service" "$built/mls-gateway"
echo "The programs are in $target/pgo."
