#!/usr/bin/env bash
# Looks for the input that makes one turn of a broker cost most (tests/bench/turns.rs), and has callgrind count the instructions
# of the worst turns that it found, and of those in run/bench/turns.txt. Fails if a turn of a session has more than
# 2 million, or one of a home more than 100 million.
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

usage() {
    cat <<'END'
usage: run/bench/turns.sh [SECONDS [SEED]]

Searches for so many seconds (40), half of them on the paths of the store. The seed is the time unless it is given. Needs valgrind,
which is installed by apt-get when this runs as root on Debian.
To look at one input: target/release/examples/turns replay 'INPUT'.
END
}

case ${1:-} in -h | --help) usage && exit 0 ;; esac
SECONDS_OF_SEARCH=${1:-40}
SEED=${2:-$(date +%s)}
INSTRUCTIONS_MAX=2000000
# One step of a home stores a whole atomic batch, or writes a page of a list.
STORE_INSTRUCTIONS_MAX=100000000

need_tool valgrind
# Freed memory is merged at once, and not in a later turn.
export GLIBC_TUNABLES=glibc.malloc.mxfast=0
(cd "$REPO" && cargo build --release --locked --quiet -p glocal-sim --example turns)
TURNS=$TARGET_DIR/release/examples/turns
OUT=$(mktemp -d "${TMPDIR:-/tmp}/glocal-turns.XXXXXX")
trap 'rm -rf "$OUT"' EXIT

mapfile -t KNOWN < <(grep -v '^#' "$REPO/run/bench/turns.txt")
"$TURNS" search "$SECONDS_OF_SEARCH" "$SEED" | tee "$OUT/found" | grep -v '^worst '
"$TURNS" replay "${KNOWN[@]}" >"$OUT/known"

# counted NAME INPUT…: has callgrind count turns, each given as 'TURN,… INPUT', and writes lines "INSTRUCTIONS TURN INPUT" to
# NAME.counts.
counted() {
    local name=$1 number=0 word kind what
    shift
    valgrind --tool=callgrind --callgrind-out-file="$OUT/$name.dump" --toggle-collect='turns::counted*' \
        --dump-after='turns::finished*' "$TURNS" count "$@" >"$OUT/$name.turns" 2>"$OUT/$name.log" || {
        cat "$OUT/$name.log" >&2
        return 1
    }
    while read -r word kind what; do
        [ "$word" = turn ] || continue
        number=$((number + 1))
        printf '%s %s %s\n' "$(awk '/^summary:/ { print $2 }' "$OUT/$name.dump.$number")" "$kind" "$what"
    done <"$OUT/$name.turns" >"$OUT/$name.counts"
}

PIDS=()
for name in found known; do
    mapfile -t inputs < <(sed -n 's/^worst //p' "$OUT/$name")
    counted "$name" "${inputs[@]}" &
    PIDS+=("$!")
done
for pid in "${PIDS[@]}"; do wait "$pid" || die 'the inputs cannot be replayed'; done

sort -rn "$OUT/found.counts" "$OUT/known.counts" >"$OUT/counts"
say 'instructions, kind and number of the turn, input:'
awk '$4 != "store"' "$OUT/counts" >"$OUT/of-sessions"
awk '$4 == "store"' "$OUT/counts" >"$OUT/of-store"
sed -s -n 1,20p "$OUT/of-sessions" "$OUT/of-store"
# The functions with most of the cost, for the worst turn of each input. Callgrind names them only for the first turn of a process.
awk -v most="$INSTRUCTIONS_MAX" -v most_of_store="$STORE_INSTRUCTIONS_MAX" \
    '$1 > ($4 == "store" ? most_of_store : most) { turn = $3; $1 = $2 = $3 = ""; if (!seen[$0]++) print turn $0 }' "$OUT/counts" |
    sed -n 1,8p >"$OUT/worst"
while read -r worst; do
    counted one "$worst"
    printf '\n%s\n' "$(cat "$OUT/one.counts")"
    callgrind_annotate --threshold=80 "$OUT/one.dump.1" | sed '1,/PROGRAM TOTALS/d' | grep -E '^ *[0-9,]+ \(' |
        sed -n 1,10p | cut -c1-160
done <"$OUT/worst"
goal instructions.turn "$(awk 'NR == 1 { print $1 }' "$OUT/of-sessions")" most "$INSTRUCTIONS_MAX"
goal instructions.store-turn "$(awk 'NR == 1 { print $1 }' "$OUT/of-store")" most "$STORE_INSTRUCTIONS_MAX"
exit "$SHORT"
