#!/usr/bin/env bash
# Helpers of .ci/run, run/test.sh and run/long.sh: jobs that run beside each other, their times, and the tests of the workspace.
# Sourced after lib.sh, never run.

export CARGO_TERM_COLOR=${CARGO_TERM_COLOR:-never}
unset GLOCAL_GUARDS_BUILD GLOCAL_GUARDS_OFF
# Without these, proptest takes its cases, and Python the order of its sets, from the system's randomness.
export PROPTEST_RNG_SEED=$TEST_SEED PYTHONHASHSEED=$TEST_SEED
# Tests put sockets for Chromium and systemd there, whose paths must be short, and libraries for LD_PRELOAD, which takes no spaces.
if ! [[ ${TMPDIR:-/tmp} =~ ^/[A-Za-z0-9/._-]{1,40}$ ]]; then
    say "note: the tests use /tmp, because TMPDIR is no short and plain path" >&2
    unset TMPDIR
fi

# Variables for the unoptimised build. Debug information and incremental data only pay off in later builds. The cryptography seeds
# itself from the system, because seeding from the processor's jitter costs each of some thousand processes 70 ms.
LEAN_BUILD=(CARGO_INCREMENTAL=0 CARGO_PROFILE_TEST_DEBUG=0 AWS_LC_SYS_NO_JITTER_ENTROPY=1)

# Exports these variables, unless 'cargo test' has left a build that can be used as it is. No release of the broker may be built with them.
choose_lean_build() {
    if compgen -G "$TARGET_DIR/debug/incremental/*" >/dev/null; then return 0; fi
    export "${LEAN_BUILD[@]}"
    # 'cargo run' has compiled the cryptography with jitter. Compiling it and all its dependants again would cost more than it saves.
    if compgen -G "$TARGET_DIR/debug/build/aws-lc-sys-*/out/*jitterentropy*.o" >/dev/null; then unset AWS_LC_SYS_NO_JITTER_ENTROPY; fi
}

# Most jobs at a time.
JOBS_MAX=4
JOBS_DIR=$(mktemp -d "${TMPDIR:-/tmp}/glocal-jobs.XXXXXX")
# Names of the running jobs, by process id.
declare -A JOB_NAMES=()
# Names of the jobs that have failed since the last finish_jobs, by process id.
declare -A FAILED_JOBS=()
# Lines of the report.
TIMES=()

end_jobs() {
    end_children "${!JOB_NAMES[@]}"
    rm -rf "$JOBS_DIR"
}
trap end_jobs EXIT

# note_time NAME SECONDS [REMARK]
note_time() { TIMES+=("$(printf '%-52s %4d s%s' "$1" "$2" "${3:+  $3}")"); }

# start_group COMMAND…: starts it in the background, in a process group of its own. $! is the id of both.
start_group() {
    set -m
    "$@" </dev/null &
    set +m
}

group_is_empty() { ! kill -0 -- "-$1"; }

# end_group ID: ends the first process, which may clean up, and then whatever it has left behind.
end_group() {
    end_children "$1"
    kill -- "-$1" 2>/dev/null || return 0
    poll_for "$STOP_GRACE_S" group_is_empty "$1" || kill -KILL -- "-$1" 2>/dev/null || true
}

# run_job COMMAND…: the subshell of one job. It writes the exit code and the seconds to a file that has its process id as the name.
run_job() {
    local began=$SECONDS status=0 base=$JOBS_DIR/$BASHPID
    start_group "$@" >"$base.log" 2>&1
    # shellcheck disable=SC2064 # the process id is meant as it is now
    trap "trap '' HUP INT TERM; end_group $!; exit 1" HUP INT TERM
    wait "$!" || status=$?
    say "$status $((SECONDS - began))" >"$base.result"
}

# Prints the output of the jobs that have ended, and notes their times.
collect_jobs() {
    local pid name status seconds
    for pid in "${!JOB_NAMES[@]}"; do
        ! kill -0 "$pid" 2>/dev/null || continue
        name=${JOB_NAMES[$pid]}
        unset "JOB_NAMES[$pid]"
        read -r status seconds <"$JOBS_DIR/$pid.result" || status=1 seconds=0
        printf '\n-- %s: %d s\n' "$name" "$seconds"
        cat "$JOBS_DIR/$pid.log"
        if [ "$status" -eq 0 ]; then
            note_time "  $name" "$seconds"
        else
            note_time "  $name" "$seconds" FAILED
            FAILED_JOBS[$pid]=$name
        fi
    done
}

# await_jobs COUNT: until at most so many jobs run.
await_jobs() {
    while collect_jobs && [ ${#JOB_NAMES[@]} -gt "$1" ]; do sleep 0.2; done
}

# start_job COMMAND…: starts a program in the background, as soon as fewer than JOBS_MAX run.
start_job() {
    await_jobs "$((JOBS_MAX - 1))"
    run_job "$@" &
    JOB_NAMES[$!]=$*
}

# Waits for all jobs. Fails if one of them has failed since the last call.
# It repeats the errors of these jobs, because a CI service may keep only the end of a long log.
finish_jobs() {
    local pid
    await_jobs 0
    [ ${#FAILED_JOBS[@]} -gt 0 ] || return 0
    for pid in "${!FAILED_JOBS[@]}"; do
        printf '\nfailed: %s\n' "${FAILED_JOBS[$pid]}"
        sed -e '/^ok /d' -e 's/^/  /' "$JOBS_DIR/$pid.log" | tail -n 40
    done
    FAILED_JOBS=()
    return 1
}

# Builds the tests, target/debug/glocal and the examples that scripts run, with the guards that tests may switch off. Clippy compiles
# the other examples.
build_tests() { GLOCAL_GUARDS_BUILD=1 cargo build --profile test --workspace --locked --quiet --tests --example hop --example agent; }

has_nextest() { cargo nextest --version >/dev/null 2>&1; }

# run_tests THREADS FILTERSET [FILTER | --skip FILTER]…: only nextest knows filtersets, so without it the set must be 'all()'.
# Tests are not retried, because one that fails now and then has found something.
run_tests() {
    local threads=$1 filterset=$2
    shift 2
    if has_nextest; then
        GLOCAL_GUARDS_BUILD=1 cargo nextest run --workspace --locked --tests --test-threads "$threads" --filterset "$filterset" -- "$@"
    else
        say 'note: cargo-nextest is not installed; cargo test takes longer'
        GLOCAL_GUARDS_BUILD=1 cargo test --workspace --locked --lib --bins --tests -- --test-threads "$threads" "$@"
    fi
}
