#!/usr/bin/env bash
# Runs a check once, under a time limit: scripts/attempt.sh NAME MINUTES COMMAND...
#
# Lines with the word SKIPPED are added to the file that TEST_REPORT names; the last lines of a check that has failed, to the one that
# TEST_FAILURES names; and its seconds, to the one that TEST_TIMES names.
set -uo pipefail
name=$1 minutes=$2
shift 2
log=$(mktemp)
trap 'rm -f "$log"; echo "$SECONDS $name" >>"${TEST_TIMES:-/dev/null}"' EXIT

# In the background, so that Ctrl-C can be passed on: timeout ends the whole process group, servers included.
env --default-signal=INT timeout --kill-after 30 "${minutes}m" "$@" >"$log" 2>&1 </dev/null &
check=$! status=0
trap 'kill "$check"; exit 130' INT TERM
tail -n +1 -s 0.05 -f --pid "$check" "$log" &
wait "$check" || status=$?
wait
((status != 124)) || echo "$name: no result after $minutes minutes" | tee -a "$log"
grep -aw SKIPPED "$log" >>"${TEST_REPORT:-/dev/null}"
((status != 0)) || exit 0

{
  printf '\n%s failed:\n' "$name"
  {
    # Rust's panics, the findings of demos and scripts, the exceptions of Python and JavaScript.
    sed -nE '/panicked at /{n;p;d}; /^(WRONG|FAILED): |NOT TRUE|^ *[A-Za-z_.]*(Error|Exception)\b/p' "$log" | head -n 5
    echo ...
    tail -n 25 "$log"
  } | cut -c 1-300 | sed 's/^/  /'
} >>"${TEST_FAILURES:-/dev/null}"
exit 1
