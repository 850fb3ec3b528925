#!/usr/bin/env bash
# Runs one check under a time limit: scripts/attempt.sh NAME MINUTES COMMAND...
#
# A check that fails is final, unless .config/depends-on-load.txt names it and explains every failure in its output: then it gets one more
# try. Second tries, and lines with the word SKIPPED, are added to the file that TEST_REPORT names; the last lines of a check that has failed,
# to the one that TEST_FAILURES names; and its seconds, to the one that TEST_TIMES names. With FAIL_ON_FLAKY, as in the nightly run, a check
# that passes only at the second try fails.
set -uo pipefail
list=$(dirname "${BASH_SOURCE[0]}")/../.config/depends-on-load.txt
name=$1 minutes=$2
shift 2
log=$(mktemp)
trap 'rm -f "$log"; echo "$SECONDS $name" >>"${TEST_TIMES:-/dev/null}"' EXIT

try() {
  # In the background, so that Ctrl-C can be passed on: timeout ends the whole process group, servers included.
  env --default-signal=INT timeout --kill-after 30 "${minutes}m" "$@" >"$log" 2>&1 </dev/null &
  local check=$! status=0
  trap 'kill "$check"; exit 130' INT TERM
  # Of what passed tests have printed, only skips are shown.
  tail -n +1 -s 0.05 -f --pid "$check" "$log" |
    sed -uE '/^successes:$/,/^(failures:$|test result:)/{/SKIPPED|^failures:$|^test result:/!d}' &
  wait "$check" || status=$?
  wait
  trap - INT TERM
  ((status != 124)) || echo "$name: no result after $minutes minutes" | tee -a "$log"
  return "$status"
}

# What went wrong, a line each: Rust's panics, the findings of demos and scripts, the exceptions of Python and JavaScript.
failures() {
  sed -nE '/panicked at /{n;p;d}; /^(WRONG|FAILED): |NOT TRUE|^ *[A-Za-z_.]*(Error|Exception)\b/p' "$log"
}

is_explained_by_load() {
  local listed explained
  while read -r listed explained; do
    [[ -n $explained && $listed != \#* && $name == *"$listed"* ]] || continue
    [[ -n $(failures) && -z $(failures | grep -vE -- "$explained") ]] && return 0
  done <"$list"
  return 1
}

fail() {
  {
    printf '\n%s failed:\n' "$name"
    { failures | head -n 5; echo ...; tail -n 25 "$log"; } | cut -c 1-300 | sed 's/^/  /'
  } >>"${TEST_FAILURES:-/dev/null}"
  exit 1
}

if ! try "$@"; then
  is_explained_by_load || fail
  printf '\n%s failed in a way that load explains. Second and last try:\n' "$name"
  first=$(failures | head -n 1 | cut -c 1-200)
  try "$@" || fail
  echo "FLAKY: $name passed at the second try, after: $first" | tee -a "${TEST_REPORT:-/dev/null}"
  if [[ -n ${FAIL_ON_FLAKY:-} ]]; then
    printf '\n%s failed: it is flaky, and FAIL_ON_FLAKY is set.\n' "$name" | tee -a "${TEST_FAILURES:-/dev/null}"
    exit 1
  fi
fi
grep -aw SKIPPED "$log" >>"${TEST_REPORT:-/dev/null}" || true
