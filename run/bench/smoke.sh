#!/usr/bin/env bash
# Counts the instructions of a message with callgrind, and compares them with run/bench/smoke.txt. A live message passes a load
# without I/O (tests/bench/steps.rs), and its cost must not grow with tenants, subscriptions or sessions. A stored one passes a real
# broker (tests/bench/stored.py). So does a single one, for which misses of the caches, system calls and wake-ups count, too
# (tests/bench/single.py). It also reports the size of the stripped binary.
# Ends with lines "goal <name> <measured> <bound> ok|short"; fails when one is short.
set -euo pipefail
# A binary that is named is taken as it is.
BUILD=true
[ -z "${STEPS_BIN:-}" ] || BUILD=false
BUILD_BROKER=true
[ -z "${MESH_BIN:-}" ] || BUILD_BROKER=false
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

usage() {
    cat <<'END'
usage: run/bench/smoke.sh [--large] [--write]

  --large   a million subscriptions instead of a hundred thousand; takes some minutes and a gigabyte of memory
  --write   writes what is measured to run/bench/smoke.txt: after a change that is worth it, or for another compiler. The bounds
            are 5 % higher, and 10 % for real brokers, whose commits and cipher depend on the machine

Needs valgrind and python3, which are installed by apt-get when this runs as root on Debian. STEPS_BIN and MESH_BIN name other
builds than those that this script makes in target/release. 'tests/bench/stored.py --help' says how to get a profile.
END
}

SUBSCRIPTIONS=100000
WRITE=false
while [ $# -gt 0 ]; do
    case $1 in
        --large) SUBSCRIPTIONS=1000000 ;;
        --write) WRITE=true ;;
        -h | --help) usage && exit 0 ;;
        *) usage >&2 && exit 2 ;;
    esac
    shift
done

need_tool valgrind
need_tool python3
STEPS_BIN=${STEPS_BIN:-$TARGET_DIR/release/examples/steps}
# Cargo builds the dependencies of the simulator's tests for an example, too. The load does not link them, so they are not optimised.
UNUSED=(--config=profile.release.package.{proptest,regex-syntax,glocal-stream}.opt-level=0)
if $BUILD; then (cd "$REPO" && cargo build --release --locked --quiet -p glocal-sim --example steps "${UNUSED[@]}"); fi
[ -x "$STEPS_BIN" ] || die "'$STEPS_BIN' is not built" "cargo build --release -p glocal-sim --example steps"
if $BUILD_BROKER; then (cd "$REPO" && cargo build --release --locked --quiet --bin glocal); fi
need_binary

TABLE=$REPO/run/bench/smoke.txt
OUT=$(mktemp -d "${TMPDIR:-/tmp}/glocal-smoke.XXXXXX")
trap 'rm -rf "$OUT"' EXIT

# count BINARY NAME CASE…: runs the cases one after another in one process, and writes a line "CASE INSTRUCTIONS" each, of one
# message, to NAME.counts.
count() {
    local binary=$1 name=$2 number=0 word case messages
    shift 2
    # Freed memory is merged at once, and not in a later case. Counted byte by byte, large copies would weigh more than they cost.
    GLIBC_TUNABLES=glibc.malloc.mxfast=0:glibc.cpu.x86_rep_movsb_threshold=1073741824 \
        valgrind --tool=callgrind --callgrind-out-file="$OUT/$name.dump" --toggle-collect='steps::counted*' \
        --dump-after='steps::finished*' "$binary" "$@" >"$OUT/$name.cases" 2>"$OUT/$name.log" || {
        cat "$OUT/$name.log" >&2
        return 1
    }
    while read -r word case messages; do
        [ "$word" = case ] || continue
        number=$((number + 1))
        awk -v case="$case" -v messages="$messages" '
            /^summary:/ { found = $2 }
            END { if (found == 0) exit 1; printf "%s %.1f\n", case, found / messages }' "$OUT/$name.dump.$number" ||
            die "callgrind has counted nothing of '$case'" "are functions called 'counted' and 'finished' in $binary?"
    done <"$OUT/$name.cases" >"$OUT/$name.counts"
}

# What a message costs: these have bounds in the table.
COSTS=()
for what in native nats native,far; do
    for bytes in 16 256 1024; do COSTS+=("$what,bytes=$bytes"); done
done
STORED=("publish,bytes="{100,4096}",subjects="{100,100000} "job,bytes=100")
SINGLE=(nats "mqtt,qos="{0,1})
SINGLE_COUNTS=()
for case in "${SINGLE[@]}"; do SINGLE_COUNTS+=("single,$case,"{instructions,misses,calls}); done
# What must not grow, in turns: name, the case, and what it is compared with. Names that were never seen before are matched
# each; a thousand names are known, and a subscription makes all decisions on them anew.
SESSIONS=messages=64000
CHANGES=changes=200
# At a million messages a second, two fifths of what a core carries, that is a thousand changes a second.
CHANGES_AND_COST=changes=1000,all
GROWTH=(
    tenants "native,tenants=10000" "native"
    tenants_across "native,far,tenants=10000" "native,far"
    subscriptions "native,subscriptions=$SUBSCRIPTIONS" "native,subscriptions=10"
    subscriptions_new_names "native,names=20480,messages=20480,subscriptions=$SUBSCRIPTIONS" "native,names=20480,messages=20480,subscriptions=10"
    sessions "native,pairs=500,$SESSIONS" "native"
    sessions_nats "nats,pairs=500,$SESSIONS" "nats"
    changes "native,$CHANGES" "native"
    changes_and_their_own_cost "native,$CHANGES_AND_COST" "native"
)
GROWTH_MOST=1.1
# What a rule with a prefix and {agent} costs beside a literal one: name, and the case without its rules. A decision is cached, so only
# new names ask the rules each time.
FLEET=(known_names native new_names "native,names=20480,messages=20480")
FLEET_MOST=1.02
# What sealing from edge to edge adds: name, and the clear case. These have no bound, because the load has no TLS and no sockets,
# and the instructions of AES depend on the processor. run/bench/sealed.sh measures whole brokers.
SEALING=(origin "native,far,bytes=1024,origin" both_ends "native,far,bytes=1024")

# Two processes at a time. Those that take long come first in one of them.
LONG=() SHORT_ONES=("${COSTS[@]}" "${SEALING[1]}" "${SEALING[1]},sealed" "${SEALING[3]},sealed")
for ((at = 0; at < ${#GROWTH[@]}; at += 3)); do
    for case in "${GROWTH[at + 1]}" "${GROWTH[at + 2]}"; do
        case $case in
            *"subscriptions=$SUBSCRIPTIONS"*) LONG+=("$case") ;;
            *) [[ " ${SHORT_ONES[*]} " == *" $case "* ]] || SHORT_ONES+=("$case") ;;
        esac
    done
done
for ((at = 0; at < ${#FLEET[@]}; at += 2)); do SHORT_ONES+=("${FLEET[at + 1]},"{literal,fleet}); done
count "$STEPS_BIN" long "${LONG[@]}" &
LONG_PID=$!
count "$STEPS_BIN" short "${SHORT_ONES[@]}" || { wait "$LONG_PID" || true; die 'the load failed'; }
wait "$LONG_PID" || die 'the load failed'
python3 "$REPO/tests/bench/stored.py" "$MESH_BIN" "$OUT" "${STORED[@]}" >"$OUT/stored.counts" || die 'the load of the broker failed'
python3 "$REPO/tests/bench/single.py" "$MESH_BIN" "$OUT" "${SINGLE[@]}" >"$OUT/single.counts" || die 'the single messages have failed'
strip -o "$OUT/program" "$MESH_BIN"
say "the stripped binary: $(stat -c %s "$OUT/program") bytes"

# instructions CASE: prints the instructions that one message costs.
instructions() {
    awk -v case="$1" '$1 == case { print $2; found = 1; exit } END { exit !found }' "$OUT"/*.counts ||
        die "nothing was counted of '$1'"
}

# print_bounds FACTOR CASE…
print_bounds() {
    local case measured
    for case in "${@:2}"; do
        measured=$(instructions "$case")
        awk -v case="$case" -v count="$measured" -v factor="$1" 'BEGIN { printf "%s %.0f %.0f\n", case, count, count * factor }'
    done
}

if $WRITE; then
    {
        echo '# Instructions that a message costs, or what its line says, and the most it may: written by run/bench/smoke.sh --write.'
        print_bounds 1.05 "${COSTS[@]}"
        print_bounds 1.1 "${STORED[@]}" "${SINGLE_COUNTS[@]}"
    } >"$TABLE"
fi
{
    for case in "${SINGLE[@]}"; do say "a single message, $case: $(instructions "single,$case,wakes") wake-ups"; done
    for case in "${COSTS[@]}" "${STORED[@]}" "${SINGLE_COUNTS[@]}"; do
        bound=$(awk -v case="$case" '$1 == case { print $3 }' "$TABLE")
        [ -n "$bound" ] || die "'$TABLE' has no bound of '$case'" 'run/bench/smoke.sh --write'
        measured=$(instructions "$case")
        goal "instructions.$case" "$measured" most "$bound"
    done
    for ((at = 0; at < ${#GROWTH[@]}; at += 3)); do
        more=$(instructions "${GROWTH[at + 1]}")
        less=$(instructions "${GROWTH[at + 2]}")
        say "${GROWTH[at + 1]}: $more, ${GROWTH[at + 2]}: $less"
        goal "growth.${GROWTH[at]}" "$(awk -v a="$more" -v b="$less" 'BEGIN { printf "%.3f", a / b }')" most "$GROWTH_MOST"
    done
    for ((at = 0; at < ${#FLEET[@]}; at += 2)); do
        less=$(instructions "${FLEET[at + 1]},literal")
        more=$(instructions "${FLEET[at + 1]},fleet")
        say "${FLEET[at + 1]}: literal rule $less, rule for a fleet $more"
        goal "fleet.${FLEET[at]}" "$(awk -v a="$more" -v b="$less" 'BEGIN { printf "%.3f", a / b }')" most "$FLEET_MOST"
    done
    for ((at = 0; at < ${#SEALING[@]}; at += 2)); do
        less=$(instructions "${SEALING[at + 1]}")
        more=$(instructions "${SEALING[at + 1]},sealed")
        say "1 KiB, ${SEALING[at]}: clear $less, sealed $more, ratio $(awk -v a="$more" -v b="$less" 'BEGIN { printf "%.2f", a / b }')"
    done
} >"$OUT/goals"
grep -v '^goal ' "$OUT/goals"
grep '^goal ' "$OUT/goals"
! grep -q ' short$' "$OUT/goals"
