#!/usr/bin/env bash
# Fails if two builds of daily work would compile a dependency with different features, and so compile it and all that depends on it twice.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

crates() { cargo tree --locked --prefix none --format '{p} [{f}]' "$@" | sed 's/ (\*)$//'; }
failed=0

# compare BUILD CRATES KNOWN-CRATES
compare() {
  local other
  other=$(grep -vxFf <(echo "$3") <<<"$2" | sort -u) || return 0
  printf '%s\n' "In $1, these crates have other features than in the tests of the workspace:" "$other" ""
  failed=1
}

programs=$(crates --workspace -e normal,no-proc-macro)
tests=$(crates --workspace -e normal,dev,no-proc-macro)
compare "the programs" "$programs" "$tests"
# cargo tree shows the dependencies of a crate once, even if build scripts use it with other ones. Together, the two trees have both.
workspace=$(crates --workspace -e normal,build && crates --workspace -e normal,build,dev)
for package in mls-client concordat-gateway ordering-service group-log; do
  tests=$(crates -p "$package" -p concordat-features -e normal,build,dev)
  compare "the tests of $package" "$tests" "$workspace"
done
((!failed)) || echo "Enable the missing features in testing/features/Cargo.toml."
exit "$failed"
