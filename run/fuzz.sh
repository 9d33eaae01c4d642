#!/usr/bin/env bash
# Runs the targets of tests/fuzz with libFuzzer, which keeps the inputs that reach new code.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

usage() {
    cat <<'END'
usage: run/fuzz.sh [--seconds N] [--jobs N] [TARGET…]

Runs each target for N seconds (600), as many at a time as there are cores. Needs a C++ compiler; stable Rust is enough.
The targets are the files in tests/fuzz/fuzz_targets. TEST_SEED chooses the mutations.

New inputs stay in target/fuzz/corpus for the next run. An input that fails is saved in target/fuzz/failures.
Repeat it with 'target/fuzz/TARGET FILE', and copy it to tests/fuzz/corpus/TARGET after the repair.
END
}

RUN_SECONDS=600
AT_ONCE=$(nproc)
TARGETS=()
while [ $# -gt 0 ]; do
    case $1 in
        -h | --help) usage && exit 0 ;;
        --seconds) RUN_SECONDS=${2:-} && shift ;;
        --jobs) AT_ONCE=${2:-} && shift ;;
        *)
            [ -f "tests/fuzz/fuzz_targets/$1.rs" ] || { usage >&2 && exit 2; }
            TARGETS+=("$1")
            ;;
    esac
    shift || break
done
[[ "$RUN_SECONDS $AT_ONCE" =~ ^[1-9][0-9]*\ [1-9][0-9]*$ ]] || { usage >&2 && exit 2; }
[ ${#TARGETS[@]} -gt 0 ] || mapfile -t TARGETS < <(basename -s .rs tests/fuzz/fuzz_targets/*.rs)

# shellcheck source=run/lib.sh
source run/lib.sh
# shellcheck source=run/lib/steps.sh
source run/lib/steps.sh
FUZZ=$TARGET_DIR/fuzz

# The flags are those of cargo-fuzz without a sanitizer, which would find nothing in safe Rust.
build() {
    local host flags=(--cfg fuzzing -C passes=sancov-module)
    for flag in level=4 inline-8bit-counters pc-table trace-compares; do flags+=(-C "llvm-args=-sanitizer-coverage-$flag"); done
    host=$(rustc --print host-tuple)
    # The fuzzer tests the versions that Glocal ships with.
    cp Cargo.lock tests/fuzz/
    # With --target, the flags do not apply to build scripts.
    RUSTFLAGS=${flags[*]} cargo build --quiet --release --manifest-path tests/fuzz/Cargo.toml --target "$host" --target-dir "$FUZZ/build"
    for target in "${TARGETS[@]}"; do ln -f "$FUZZ/build/$host/release/$target" "$FUZZ/$target"; done
}

# fuzz TARGET
# shellcheck disable=SC2329
fuzz() {
    local log=$FUZZ/$1.log
    mkdir -p "$FUZZ/corpus/$1" "$FUZZ/failures"
    if "$FUZZ/$1" "$FUZZ/corpus/$1" "tests/fuzz/corpus/$1" -max_total_time="$RUN_SECONDS" -seed="$((TEST_SEED + 1))" -max_len=8192 \
        -timeout=30 -artifact_prefix="$FUZZ/failures/$1-" 2>"$log"; then
        say "$1: $(grep DONE "$log")"
    else
        grep -A 2 'panicked at\|ERROR' "$log"
        grep 'Test unit written' "$log"
        return 1
    fi
}

build
JOBS_MAX=$AT_ONCE
for target in "${TARGETS[@]}"; do start_job fuzz "$target"; done
finish_jobs
