#!/usr/bin/env bash
# The tests for every commit: the workspace's tests and the scripts. The linters are in .ci/run.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

usage() {
    cat <<'END'
usage: run/test.sh [--quick] [--complete]

Runs these steps, and stops after the first that fails:
  machine      finds the programs that the tests need; as root on Debian, installs the missing ones
  build        one unoptimised build for all tests and scripts, with the guards that tests may switch off
  downloads    the client libraries of the tests, which were fetched during the build
  tests        the tests of the workspace. With cargo-nextest, those that only compute run in the background, until the last step ends
  scripts      run/tests/*.sh with real brokers, four or five at a time

  --quick      leaves out the scripts
  --complete   also runs the doc tests and the tier 'complete', and fails at once if the machine lacks a prerequisite.
               Without it, a test whose prerequisite is missing is skipped and listed.

Each test declares its tier and its prerequisites; see tests/README.md.
.ci/run runs --complete and the linters.

Each run has the same random cases; TEST_SEED=N chooses others.
No step has a bound on latency, speed, memory or instructions. 'run/long.sh release' checks these, and 'run/long.sh clients' tests the clients
of NATS in Rust, Go, C and Chromium.
END
}

QUICK=false
COMPLETE=false
for argument in "$@"; do
    case $argument in
        --quick) QUICK=true ;;
        --complete) COMPLETE=true ;;
        -h | --help) usage && exit 0 ;;
        *) usage >&2 && exit 2 ;;
    esac
done

# shellcheck source=run/lib.sh
source run/lib.sh
# shellcheck source=run/lib/declarations.sh
source run/lib/declarations.sh
# shellcheck source=run/lib/machine.sh
source run/lib/machine.sh
# shellcheck source=run/lib/steps.sh
source run/lib/steps.sh
choose_lean_build
export CHECK_BOUNDS=0 ALL_CLIENTS=0 REVOCATION_STEPS=3
# The same cases in each run find little that is new. 'run/long.sh models' tries all of them, with a new seed.
export PROPTEST_CASES=${PROPTEST_CASES:-24}
BEGAN=$SECONDS
STEPS=0
LEFT_OUT=()

TIERS=(default)
if $COMPLETE; then TIERS+=(complete); fi
# These assignments end the script if a declaration is invalid.
RUST_TESTS=$(declared_rust_tests)
SCRIPT_LINES=$(scripts_of "${TIERS[@]}")
mapfile -t SCRIPTS <<<"$SCRIPT_LINES"

# step NAME COMMAND…
step() {
    local name=$1 began=$SECONDS
    shift
    printf '\n== %s\n' "$name"
    # .ci/run follows the steps in this file.
    [ -z "${STEP_FILE:-}" ] || say "$name" >>"$STEP_FILE"
    if ! "$@"; then
        note_time "$name" "$((SECONDS - began))" FAILED
        report
        printf '\nstep %s failed after %d s\nsteps: %d passed, 1 failed\n' "$name" "$((SECONDS - began))" "$STEPS"
        exit 1
    fi
    STEPS=$((STEPS + 1))
    note_time "$name" "$((SECONDS - began))"
}

report() {
    note_time 'in all' "$((SECONDS - BEGAN))"
    printf '\n== time of each script and step\n'
    printf '%s\n' "${TIMES[@]}"
    [ ${#LEFT_OUT[@]} -gt 0 ] || return 0
    printf '\n== left out\n'
    printf '  %s\n' "${LEFT_OUT[@]}"
    say 'This machine lacks:'
    name_missing
}

# can_run NAME 'NEED…': succeeds if the machine has all of it. Otherwise notes that NAME is left out.
can_run() {
    local name=$1 need
    for need in $2; do
        is_missing "$need" || continue
        LEFT_OUT+=("$name: needs $need")
        return 1
    done
}

is_chosen() { [[ " ${TIERS[*]} " == *" $1 "* ]]; }

# Prints the prerequisites of the chosen tests, one a line.
chosen_needs() {
    local tier needs
    {
        $QUICK || declared needs "${SCRIPTS[@]}"
        while read -r tier _ needs; do
            if is_chosen "$tier"; then say "$needs"; fi
        done <<<"$RUST_TESTS"
    } | grep -o '[^ ]\+' | sort -u
}

machine() {
    local essential=(cargo cc make flock prlimit kill openssl) others
    mapfile -t others < <(chosen_needs)
    set_up_machine "${essential[@]}" "${others[@]}"
    require "${essential[@]}"
    if $COMPLETE; then require "${others[@]}"; fi
    if [ ${#MISSING[@]} -eq 0 ]; then
        say 'nothing is missing'
    else
        say 'Some tests will be left out, because this machine lacks:'
        name_missing
    fi
}

start_downloads() {
    # None of them may wait for a free place, because the build would wait, too.
    local JOBS_MAX=9
    if is_missing python || { $QUICK && ! $COMPLETE; }; then return 0; fi
    start_job tests/clients/install.sh python
    ! $QUICK || return 0
    ! is_missing node || return 0
    start_job tests/clients/install.sh javascript
    $COMPLETE || return 0
    start_job tests/clients/install.sh http
    start_job tests/clients/install.sh mqtt
    start_job run/bench/peers/install.sh nats-2.15
    start_job tests/clients/browser/install.sh --no-chromium
}

doc_tests() { GLOCAL_GUARDS_BUILD=1 cargo test --workspace --locked --doc --quiet; }

# The tests of these crates have no sockets and no short deadlines, so they pass at a low priority.
COMPUTING='package(glocal-core) | package(glocal-wire) | package(glocal-engine) | package(glocal-stream) | package(glocal-host) | package(glocal-sim)'
# These check nothing but a bound, so 'run/long.sh release' runs them.
SKIPPED=(--skip _by_measurement)

# They use the time in which the other tests and the scripts wait. At a still lower priority, the longest ones get so little time on a
# busy machine that nextest ends them as hung.
computing_tests() {
    renice -n 2 -p "$BASHPID" >/dev/null
    run_tests "$(nproc)" "$COMPUTING" "${SKIPPED[@]}"
}

tests() {
    local filterset='all()' tier name needs
    while read -r tier name needs; do
        if ! is_chosen "$tier" || ! can_run "$name" "$needs"; then SKIPPED+=(--skip "::$name"); fi
    done <<<"$RUST_TESTS"
    if $COMPLETE; then start_job doc_tests; fi
    if has_nextest; then
        start_job computing_tests
        filterset="not ($COMPUTING)"
    fi
    # Most tests with brokers wait more than they compute.
    run_tests "$(($(nproc) + 3))" "$filterset" "${SKIPPED[@]}"
}

scripts() {
    local script options JOBS_MAX=5
    export MESH_BIN=$TARGET_DIR/debug/glocal GUARDS_BIN=$TARGET_DIR/debug/glocal
    export HOP_BIN=$TARGET_DIR/debug/examples/hop AGENT_BIN=$TARGET_DIR/debug/examples/agent
    for script in "${SCRIPTS[@]}"; do
        read -ra options <<<"$(declared options "$script")"
        if can_run "$script" "$(declared needs "$script")"; then start_job "$script" "${options[@]}"; fi
    done
    finish_jobs
}

step machine machine
start_downloads
step build build_tests
step downloads finish_jobs
step tests tests
if $QUICK; then step background finish_jobs; else step scripts scripts; fi
report
$COMPLETE || printf '\nThis was the default tier. --complete runs all tests of continuous integration.\n'
if [ ${#LEFT_OUT[@]} -eq 0 ]; then
    printf '\nsteps: %d passed, 0 failed\n' "$STEPS"
else
    printf '\nsteps: %d passed, 0 failed; %d tests left out\n' "$STEPS" "${#LEFT_OUT[@]}"
fi
