# Sourced by what runs tests. The outermost script of a run lists at the end what has failed or was skipped.
# shellcheck shell=bash

# Fixed, so that one commit gets one answer. `make nightly` draws new seeds.
export CONCORDAT_SEED=${CONCORDAT_SEED:-1}
export PROPTEST_RNG_SEED=$CONCORDAT_SEED

if [[ -z ${TEST_REPORT:-} ]]; then
  TEST_REPORT=$(mktemp) TEST_FAILURES=$(mktemp)
  export TEST_REPORT TEST_FAILURES
  report() {
    cat "$TEST_FAILURES"
    printf '\nRepeat this run with CONCORDAT_SEED=%s. ' "$CONCORDAT_SEED"
    if [[ -s $TEST_REPORT ]]; then
      echo "Skipped:"
      sort -u "$TEST_REPORT" | sed 's/^ */  /'
    else
      echo "Nothing was skipped."
    fi
    rm -f "$TEST_REPORT" "$TEST_FAILURES"
  }
else
  report() { :; }
fi
