# Sourced by what runs tests. The outermost script of a run picks its seed, and lists at the end what failed, was skipped or needed a second try.
# shellcheck shell=bash

export CONCORDAT_SEED=${CONCORDAT_SEED:-$((RANDOM << 15 | RANDOM))}
export PROPTEST_RNG_SEED=$CONCORDAT_SEED

if [[ -z ${TEST_REPORT:-} ]]; then
  TEST_REPORT=$(mktemp) TEST_FAILURES=$(mktemp)
  export TEST_REPORT TEST_FAILURES
  echo "The seed of this run is $CONCORDAT_SEED."
  report() {
    cat "$TEST_FAILURES"
    printf '\nRepeat this run with CONCORDAT_SEED=%s. ' "$CONCORDAT_SEED"
    if [[ -s $TEST_REPORT ]]; then
      echo "Skipped, or passed only at the second try:"
      sort -u "$TEST_REPORT" | sed 's/^ */  /'
    else
      echo "Nothing was skipped or passed only at the second try."
    fi
    rm -f "$TEST_REPORT" "$TEST_FAILURES"
  }
else
  report() { :; }
fi
