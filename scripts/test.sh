#!/usr/bin/env bash
# `make test`. Without arguments: the Rust tests, the doc tests and the checks of the chart. The slow tests that .config/nextest.toml lists
# are left out unless SLOW is set. Arguments go to `cargo nextest run`, and select among all tests; `--doc` selects the doc tests.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
source scripts/run.sh
trap report EXIT
read -ra cargo <<<"${CARGO:-cargo}"
words=" $* "

# With concordat-features, dependencies have the same features as in the whole workspace, and are not compiled again.
if [[ $words =~ \ (-p|--package)[\ =] ]]; then packages=(-p concordat-features); else packages=(--workspace); fi
read -ra settings <<<"${QUICK:+$UNOPTIMIZED}"
packages+=("${settings[@]}")

doc_tests=("${cargo[@]}" test --locked --no-fail-fast "${packages[@]}")
if [[ $words == *" --doc "* ]]; then
  "${doc_tests[@]}" "$@"
  exit
fi

# Cargo does not know that the tests in `processes` and `real` start the programs of other packages.
if [[ ! $words =~ \ (-p|--package|--lib|--test)[\ =] || (($words != *" --lib "* || $words =~ \ --test[\ =]) &&
  $words =~ testbed|integration|processes|real) ]]; then
  "${cargo[@]}" build --locked --workspace "${settings[@]}" --bin ordering-service --bin mls-gateway --bin mls-client --bin concordat-certs
fi

# Where that fails, the tests that need a proxy say so.
if proxies=$(scripts/proxies.sh); then PATH=$PATH:$proxies; fi
nextest=$(scripts/nextest.sh)
TEST_VECTORS=$(scripts/vectors.sh)
export TEST_VECTORS
old=$(scripts/old-programs.sh --print)
[[ ! -d $old ]] || export CONCORDAT_OLD_BIN_DIR=${CONCORDAT_OLD_BIN_DIR:-$old}
# More than there are cores, because most tests wait for servers of their own.
export NEXTEST_TEST_THREADS=${NEXTEST_TEST_THREADS:-$((3 * $(getconf _NPROCESSORS_ONLN) + 2))}

profile=default options=()
[[ $words =~ \ (--lib|--test|--bin|--bins|--tests)[\ =] ]] || options+=(--tests)
if (($# > 0)) || [[ -n ${SLOW:-} ]]; then profile=slow options+=(--ignore-default-filter); fi
results=target/nextest/$profile/junit.xml
rm -f "$results"

if (($# == 0)); then
  # It has no deadlines, so it takes what the tests leave of the processors.
  chart_log=$(mktemp)
  nice -n 19 scripts/attempt.sh chart 90 helm/test.sh >"$chart_log" 2>&1 &
  chart=$!
  trap 'kill "$chart" 2>/dev/null || true; rm -f "$chart_log"; report' EXIT
fi

failed=0
"$nextest" nextest run --locked --profile "$profile" "${packages[@]}" "${options[@]}" "$@" || failed=1
# A failed build leaves no results, and neither does a run that only builds or explains.
[[ ! -f $results && ($failed == 1 || $words =~ \ (--no-run|--help|-h)\ ) ]] || scripts/junit.py "$results" || failed=1
if (($# == 0)); then
  scripts/attempt.sh "doc tests" 30 "${doc_tests[@]}" --doc || failed=1
  tail -n +1 -f --pid "$chart" "$chart_log"
  wait "$chart" || failed=1
fi
exit "$failed"
