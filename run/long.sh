#!/usr/bin/env bash
# Tests that take too long for continuous integration, in named parts. Each part is a function 'part_<name>' with a line in the usage.
# shellcheck disable=SC2317 # parts are called by their names
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

usage() {
    cat <<'END'
usage: run/long.sh [PART…]

Runs the named parts, or all of them, and ends with a line for each. The exit code is the number of parts that failed.

  failover   dead, frozen and cut brokers are detected within 2 s while 50, 500 and 5,000 messages/s cross the edge
             (run/tests/federation_failover_test.sh; 20 faults of each kind and load; 20 min, needs root)
  turns      a search for the input that makes one turn of a broker cost most finds none above 2 million instructions
             (run/bench/turns.sh; searches for 10 min)
  power      the store opens with every answered commit after each of more than 3,000 simulated power cuts (2 min)
  kills      no answered publish or acknowledgement is lost when a home is killed 1,000 times under load (10 min)
  timing     the response times for 100,000 names of other tenants and of missing ones do not differ
             (Welch's t-test; 5 min)
  modes      mesh tests also pass with brokers in transition and in strict mode (20 min)
  matrix     no message leaks and none is refused without a reason, in all 68,000 cells of the isolation matrix
             (run/tests/isolation_matrix_test.sh)
  models     streams keep their guarantees for 2,000 seeds of the simulator and 10,000 random histories
  soak       twelve tenants use streams of the same names for an hour: nothing is lost, limits hold, and usage is exact
             (run/tests/streams_soak.sh)
END
}

PARTS=(failover turns power kills timing modes matrix models soak)

# Parts are called by their names.
# shellcheck disable=SC2329
part_failover() {
    local load failed=0
    for load in 50 500 5000; do
        run/tests/federation_failover_test.sh --cycles 20 --load "$load" || failed=1
    done
    return "$failed"
}

# shellcheck disable=SC2329
part_turns() { run/bench/turns.sh 600; }

# shellcheck disable=SC2329
part_power() { GLOCAL_POWER_SEEDS=25 cargo test -p glocal-store --lib power -- --nocapture; }

# shellcheck disable=SC2329
part_kills() { GLOCAL_KILLS=1000 cargo test --workspace --test it stream_store::crashes -- --nocapture; }

# shellcheck disable=SC2329
part_timing() {
    GLOCAL_TIMING_TRIES=100000 cargo test --test it mesh_timing -- --nocapture
}

# shellcheck disable=SC2329
part_modes() {
    local setting skipped name failed=0
    # These tests choose a mode themselves, or compare the whole list of changes after a reload.
    skipped=(mesh_cresco a_dialogue_is_polled_for the_largest_tenant_gives_way a_configuration_is_taken_as_a_whole
        a_certificate_that_is_not_the_brokers_own)
    for name in "${skipped[@]}"; do set -- "$@" --skip "$name"; done
    for setting in transition strict; do
        MESH_NAMING_MODE=$setting cargo test --test it mesh_ -- "$@" || failed=1
    done
    return "$failed"
}

# shellcheck disable=SC2329
part_matrix() { run/tests/isolation_matrix_test.sh --cells all; }

# shellcheck disable=SC2329
part_models() {
    GLOCAL_STREAM_SEEDS=0..2000 cargo test -p glocal-sim --lib streams -- --nocapture &&
        PROPTEST_CASES=10000 cargo test -p glocal-stream --lib
}

# shellcheck disable=SC2329
part_soak() { run/tests/streams_soak.sh --minutes 60; }

WANTED=()
for argument in "$@"; do
    case $argument in
        -h | --help) usage && exit 0 ;;
        *)
            declare -F "part_$argument" >/dev/null || { usage >&2 && exit 2; }
            WANTED+=("$argument")
            ;;
    esac
done
[ ${#WANTED[@]} -gt 0 ] || WANTED=("${PARTS[@]}")

RESULTS=()
FAILURES=0
for part in "${WANTED[@]}"; do
    began=$SECONDS
    printf '\n== %s\n' "$part"
    if "part_$part"; then word=passed; else word=failed FAILURES=$((FAILURES + 1)); fi
    RESULTS+=("$(printf '%-12s %s after %d s' "$part" "$word" "$((SECONDS - began))")")
done
printf '\n'
printf '%s\n' "${RESULTS[@]}"
exit "$FAILURES"
