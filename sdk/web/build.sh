#!/usr/bin/env bash
# build.sh FOLDER: compiles the client to WebAssembly, and leaves core.wasm.zst and core.js in FOLDER. `npm run core` in sdk/typescript calls it.
# build.sh --lint: checks the same code with clippy.
# Installs Rust's target and, as root on Debian or Ubuntu, clang; elsewhere it says what is missing.
set -euo pipefail
out=${1:?usage: build.sh FOLDER | --lint}
[[ $out == --lint ]] || { mkdir -p "$out" && out=$(cd "$out" && pwd); }
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
wasm=wasm32-unknown-unknown

fail() { echo "$1" >&2; exit 1; }
command -v cargo >/dev/null || fail "Rust is missing: scripts/doctor.sh says how to install it."
[[ -d $(rustc --print target-libdir --target $wasm) ]] || rustup target add $wasm ||
  fail "Rust's target $wasm is missing. Without rustup: conda-forge has \`rust\` and \`rust-std-$wasm\`."

# SQLite and ring are C, and GCC does not compile to WebAssembly.
newest() { compgen -c "$1" | grep -E "^$1(-[0-9]+)?$" | sort -V | tail -n 1 || true; }
if [[ -z $(newest clang) || -z $(newest llvm-ar) ]]; then
  as_root=(env DEBIAN_FRONTEND=noninteractive)
  [[ $EUID == 0 ]] || as_root=(sudo -n "${as_root[@]}")
  { command -v apt-get && "${as_root[@]}" apt-get -qq update && "${as_root[@]}" apt-get -qqy install --no-install-recommends clang llvm; } >&2 </dev/null ||
    fail "clang and llvm-ar are missing. On Debian or Ubuntu: sudo apt-get install clang llvm. On macOS: brew install llvm, and put it on the PATH."
fi
export CC_wasm32_unknown_unknown=${CC_wasm32_unknown_unknown:-$(newest clang)} AR_wasm32_unknown_unknown=${AR_wasm32_unknown_unknown:-$(newest llvm-ar)}

# The pages are those of the store (sdk/typescript/src/core/layout.ts). The rest leaves out what the client does not use.
SQLITE_WASM_RS_FLAGS="-USQLITE_DEFAULT_PAGE_SIZE -DSQLITE_DEFAULT_PAGE_SIZE=2048 -DSQLITE_MAX_DEFAULT_PAGE_SIZE=2048"
SQLITE_WASM_RS_FLAGS+=" -USQLITE_DEFAULT_CACHE_SIZE -DSQLITE_DEFAULT_CACHE_SIZE=-4096 -DSQLITE_DEFAULT_MEMSTATUS=0 -DSQLITE_UNTESTABLE"
for unused in API_ARMOR COLUMN_METADATA DBSTAT_VTAB MATH_FUNCTIONS PREUPDATE_HOOK RTREE SESSION UNLOCK_NOTIFY; do
  SQLITE_WASM_RS_FLAGS+=" -USQLITE_ENABLE_$unused"
done
for unused in AUTHORIZATION AUTOVACUUM COMPILEOPTION_DIAGS DESERIALIZE EXPLAIN INTEGRITY_CHECK INTROSPECTION_PRAGMAS LOCALTIME \
  PROGRESS_CALLBACK SCHEMA_PRAGMAS TRACE UTF16 WAL; do
  SQLITE_WASM_RS_FLAGS+=" -DSQLITE_OMIT_$unused"
done
export SQLITE_WASM_RS_FLAGS

# Sizes differ where pointers are shorter.
[[ $out != --lint ]] || exec cargo clippy --locked -p concordat-web --lib --profile web --target $wasm -- -D warnings -A clippy::large_enum_variant
cargo build --locked -p concordat-web --lib --profile web --target $wasm
module=${CARGO_TARGET_DIR:-target}/$wasm/web/concordat_web.wasm
[[ $out/core.wasm.zst -nt $module && $out/core.wasm.zst -nt sdk/web/src/bin/bindings.rs ]] ||
  cargo run --locked --quiet -p concordat-web --features bindings --profile tool -- "$module" "$out"
