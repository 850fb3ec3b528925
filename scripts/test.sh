#!/usr/bin/env bash
# `make test`: the Rust tests, doc tests included. Arguments go to `cargo test`; without any, the chart is checked as well, and the tests in
# .config/nightly-tests.txt are left out unless SLOW is set.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
source scripts/run.sh
trap report EXIT

# Where that fails, the tests that need a proxy say so.
if proxies=$(scripts/proxies.sh); then PATH=$PATH:$proxies; fi

TEST_VECTORS=$(scripts/vectors.sh)
export TEST_VECTORS

(($# > 0)) || [[ -n ${SLOW:-} ]] || export WITHOUT_NIGHTLY_TESTS=1

# With other packages than the whole workspace, dependencies get other features and are compiled again.
packages=(--workspace)
[[ " $* " != *" -p "* ]] || packages=()
failed=0
${CARGO:-cargo} test --locked --no-fail-fast --config "target.'cfg(all())'.runner = ['$PWD/scripts/test-runner.sh']" "${packages[@]}" "$@" || failed=1
(($# > 0)) || scripts/attempt.sh chart 10 helm/test.sh || failed=1
exit "$failed"
