#!/usr/bin/env bash
# Cargo's runner for `make test`: runs the tests of one test program side by side, and then those that .config/depends-on-load.txt names,
# each with the machine to itself.
set -euo pipefail
scripts=$(dirname "${BASH_SOURCE[0]}")
program=$1
shift
# A doc test is a plain program.
[[ $program != */rust_out ]] || exec "$program" "$@"
# .ci/run runs these in a step of their own.
name=${program##*/}
[[ " ${WITHOUT_PROGRAMS:-} " != *" ${name%-*} "* ]] || exit 0

if [[ ${program##*/} == processes-* ]]; then
  # Each of these tests runs a whole cluster of processes under load. With more at once, the clusters do little but elect leaders.
  export RUST_TEST_THREADS=$(($(getconf _NPROCESSORS_ONLN) + 1))
  # The tests against the last release run wherever its programs have been built.
  old=$("$scripts/old-programs.sh" --print)
  [[ ! -d $old ]] || export CONCORDAT_OLD_BIN_DIR=${CONCORDAT_OLD_BIN_DIR:-$old}
fi

if [[ -n ${WITHOUT_NIGHTLY_TESTS:-} ]]; then
  mapfile -t nightly < <(awk '/^[^#]/ { print "--skip=" $1 }' "$scripts/../.config/nightly-tests.txt")
  set -- "$@" "${nightly[@]}"
  # Fewer random runs. Each variable is set for its program alone: real nodes warn of unknown settings.
  case ${program##*/} in
    runs-*) export CONCORDAT_TIMINGS=${CONCORDAT_TIMINGS:-1} ;;
    forks-*) export CONCORDAT_WALKS=${CONCORDAT_WALKS:-250} ;;
  esac
fi

tests=$("$program" "$@" --list | sed -n 's/: test$//p')
[[ -n $tests ]] || exit 0
mapfile -t alone < <(grep -Ff <(awk '/^[^#]/ { print $1 }' "$scripts/../.config/depends-on-load.txt") <<<"$tests")

failed=0
if ((${#alone[@]} < $(wc -l <<<"$tests"))); then
  "$scripts/attempt.sh" "${program##*/}" 40 "$program" "$@" --show-output "${alone[@]/#/--skip=}" || failed=1
fi
for test in "${alone[@]}"; do
  "$scripts/attempt.sh" "$test" 10 "$program" --show-output --exact "$test" || failed=1
done
exit "$failed"
