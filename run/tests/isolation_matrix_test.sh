#!/usr/bin/env bash
# The isolation matrix: every operation, with own, foreign, granted and malformed names, in all roles, protocols and naming modes, over
# 0 to 3 hops. Each cell has a message that must arrive or must not. The program is tests/it/isolation_matrix.rs, the expected results are
# in oracle.rs beside it. effects.rs tries each header, as the holder of a grant and as an agent with narrow rules.
# Then a broker without the check of foreign names shows that leaks are found. Ends with totals; the exit code
# is the number of failures.
#
# tier: long
# needs: python openssl
# release: parallel
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

usage() {
    cat <<'END'
usage: run/tests/isolation_matrix_test.sh [--cells N|all] [--seed S]
       run/tests/isolation_matrix_test.sh --cell NUMBER

Tries N of the cells (500), chosen by a seed (TEST_SEED, or 0), or all of them, or only one.
From 500 cells on, it also tries all cells for headers, which are part of the Rust tests, too.
END
}

CELLS=500
SEED=$TEST_SEED
CELL=0
while [ $# -gt 0 ]; do
    case $1 in
        --cells) CELLS=${2:?'--cells needs a number, or all'} && shift ;;
        --seed) SEED=${2:?'--seed needs a number'} && shift ;;
        --cell) CELL=${2:?'--cell needs a number'} && shift ;;
        -h | --help) usage && exit 0 ;;
        *) usage >&2 && exit 2 ;;
    esac
    shift
done
[ "$CELLS" != all ] || CELLS=1000000
need_binary

LOG=$(mktemp "${TMPDIR:-/tmp}/glocal-matrix.XXXXXX")
trap 'rm -f "$LOG"' EXIT

# matrix CELLS VARIABLE=VALUE…: tries the cells, and shows the lines with results.
matrix() {
    (cd "$REPO" && env GLOCAL_GUARDS_BUILD=1 MATRIX_CELLS="$1" MATRIX_SEED="$SEED" "${@:2}" \
        cargo test --quiet --locked --workspace --test it -- --nocapture --exact \
        isolation_matrix::no_message_leaks_and_none_is_refused_without_reason) >"$LOG" 2>&1
}

say "seed $SEED"
if matrix "$CELLS" MATRIX_CELL="$CELL" MESH_BIN="$MESH_BIN" && grep -q '1 passed' "$LOG"; then
    grep ' cells, ' "$LOG"
    pass 'no message leaks, and none is refused without a reason'
else
    fail 'no message leaks, and none is refused without a reason' "$(grep -E '^FAIL| cells, |--cell |panicked' -A 1 "$LOG" || tail -n 20 "$LOG")"
fi

if [ "$CELL" -eq 0 ] && [ "$CELLS" -ge 500 ]; then
    if (cd "$REPO" && env GLOCAL_GUARDS_BUILD=1 MESH_BIN="$MESH_BIN" \
        cargo test --quiet --locked --workspace --test it -- --nocapture isolation_matrix::effects::) >"$LOG" 2>&1 &&
        grep -oE '(Effects|Site) .*' "$LOG"; then
        pass 'no header and no request reaches further than the rights of its sender'
    else
        fail 'no header and no request reaches further than the rights of its sender' "$(tail -n 40 "$LOG")"
    fi
fi

if [ "$CELL" -eq 0 ] && [ -n "${GUARDS_BIN:-}" ]; then
    matrix 100 MATRIX_GUARDS_OFF=cross-tenant MESH_BIN="$GUARDS_BIN" || true
    check 'without the check of foreign names, the matrix finds leaks' grep -F 'leaked ["T.' "$LOG"
fi

summary || exit "$FAILED"
