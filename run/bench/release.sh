#!/usr/bin/env bash
# Compares the CPU time of real brokers with that of the last release, in turns and under the same load. smoke.sh has no sockets,
# so only this script sees the cost of buffers, TLS and the allocator. Ends with lines "goal <name> <measured> <bound> ok|short";
# fails when one is short.
set -euo pipefail
UNBUILT=()
[ -n "${MESH_BIN:-}" ] || UNBUILT+=(--bin glocal)
[ -n "${RAW_LOAD_BIN:-}" ] || UNBUILT+=(--example raw-load)
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=run/lib.sh
source "$HERE/../lib.sh"
# shellcheck source=run/bench/peers/brokers-lib.sh
source "$HERE/peers/brokers-lib.sh"

ROWS=nats-256-1,nats-256-100,native-256-1
usage() {
    cat <<END
usage: run/bench/release.sh [--commit COMMIT | --binary FILE] [--rounds N] [--count N] [--rows ROW,…]

  --commit COMMIT  compares with a release build of this commit; the last one in tests/samples/releases.txt
  --binary FILE    compares with this binary
  --rounds N       rounds of each row; 21
  --count N        messages of each broker in a round; 1000000
  --rows ROW,…     each is PROTOCOL-BYTES-SUBJECTS; $ROWS

examples:
  run/bench/release.sh
  run/bench/release.sh --commit 5abe148
  run/bench/release.sh --binary /usr/bin/glocal --rows nats-16-1,native-1024-100

Each round starts both brokers afresh, and has one ratio of their CPU times. The median of these ratios may be at most 1.05.
Builds of commits stay in target/releases. MESH_BIN and RAW_LOAD_BIN name other binaries than those that this script builds.
END
}

RATIO_MAX=1.05
ROUNDS=21 COUNT=1000000 COMMIT=$(tail -n 1 "$REPO/tests/samples/releases.txt") EARLIER_BIN=
while [ $# -gt 0 ]; do
    case $1 in
        --commit) COMMIT=${2:?--commit needs a commit} && shift ;;
        --binary) EARLIER_BIN=${2:?--binary needs a file} && shift ;;
        --rounds) ROUNDS=${2:?--rounds needs a number} && shift ;;
        --count) COUNT=${2:?--count needs a number} && shift ;;
        --rows) ROWS=${2:?--rows needs names} && shift ;;
        -h | --help) usage && exit 0 ;;
        *) usage >&2 && exit 2 ;;
    esac
    shift
done
[[ $ROUNDS =~ ^[1-9][0-9]*$ && $COUNT =~ ^[1-9][0-9]*$ ]] || die '--rounds and --count need numbers above 0'
for row in ${ROWS//,/ }; do
    [[ $row =~ ^(nats|native)-[0-9]+-[1-9][0-9]*$ ]] || die "there is no row '$row'" 'write nats or native, bytes and subjects: nats-256-100'
done

WORK=$(mktemp -d "${TMPDIR:-/tmp}/glocal-release.XXXXXX")
trap 'stop_brokers; rm -rf "$WORK"' EXIT

# Sets EARLIER_BIN to a release build of COMMIT. All commits share the builds of their dependencies.
build_commit() {
    local cache=$TARGET_DIR/releases id
    id=$(git -C "$REPO" rev-parse --quiet --verify --short=8 "$COMMIT^{commit}") ||
        die "the commit $COMMIT is not in this clone" 'git fetch --unshallow'
    EARLIER_BIN=$cache/glocal-$id
    [ ! -x "$EARLIER_BIN" ] || return 0
    say "building $id"
    rm -rf "$cache/source"
    mkdir -p "$cache/source"
    # Files get the present time, or cargo would reuse the build of another commit.
    git -C "$REPO" archive "$id" | tar -xm -C "$cache/source"
    (cd "$cache/source" && BUILD_COMMIT=$id cargo build --release --quiet --locked --bin glocal --target-dir "$cache/build")
    cp "$cache/build/release/glocal" "$EARLIER_BIN"
}

RAW_LOAD_BIN=${RAW_LOAD_BIN:-$TARGET_DIR/release/examples/raw-load}
[ ${#UNBUILT[@]} -eq 0 ] || (cd "$REPO" && cargo build --release --quiet --locked "${UNBUILT[@]}")
need_binary
[ -x "$RAW_LOAD_BIN" ] || die "'$RAW_LOAD_BIN' is not built" 'cargo build --release --example raw-load'
[ -n "$EARLIER_BIN" ] || build_commit
[ -x "$EARLIER_BIN" ] || die "'$EARLIER_BIN' is not a program" 'name a release build of glocal with --binary'
declare -A BINARY=([earlier]=$EARLIER_BIN [today]=$MESH_BIN) COST=()

# Each binary makes its own fabric, because an earlier one may not read today's files.
for side in earlier today; do
    "${BINARY[$side]}" fabric apply "$REPO/mesh-configs/single.fabric.toml" --out "$WORK/$side" >"$WORK/apply.log"
    say "$side: $("${BINARY[$side]}" --version)"
done

# load SIDE ROW COUNT: prints the broker's CPU time for one message, in microseconds.
load() {
    local protocol bytes subjects name=glocal agent=$WORK/$1/agents/tenantA/alice@region-a
    IFS=- read -r protocol bytes subjects <<<"$2"
    [ "$protocol" = native ] || name=glocal-nats
    (on 1 "$RAW_LOAD_BIN" pair --protocol "$protocol" --server "${AT[$name]}" --broker "broker=${PID[$name]}" \
        --cert "$agent.pem" --key "$agent.key" --size "$bytes" --subjects "$subjects" --count "$3") |
        grep -oP '"broker_cpu_s_per_million":\K[^,}]+'
}

# measure SIDE ROW: sets COST. The place of a process in memory changes its speed, so every round has a new one.
measure() {
    MESH_BIN=${BINARY[$1]} NODE=$WORK/$1/nodes/region-a-broker start_glocal glocal glocal-nats
    load "$1" "$2" $((COUNT / 10 + 1)) >/dev/null
    COST[$1]=$(load "$1" "$2" "$COUNT")
    stop_broker glocal
}

# median ROW COLUMN
median() { cut -d ' ' -f "$2" "$WORK/$1" | sort -g | awk '{ all[NR] = $1 } END { printf "%.3f", (all[int((NR + 1) / 2)] + all[int(NR / 2) + 1]) / 2 }'; }

for row in ${ROWS//,/ }; do
    sides=(earlier today)
    for _ in $(seq "$ROUNDS"); do
        for side in "${sides[@]}"; do measure "$side" "$row"; done
        awk -v earlier="${COST[earlier]}" -v today="${COST[today]}" 'BEGIN { print earlier, today, today / earlier }' >>"$WORK/$row"
        sides=("${sides[1]}" "${sides[0]}")
    done
    say "$row: $(median "$row" 1) µs earlier, $(median "$row" 2) µs today"
    awk -v row="$row" -v ratio="$(median "$row" 3)" -v most=$RATIO_MAX \
        'BEGIN { print "goal", "cpu-ratio-" row, ratio, most, (ratio <= most ? "ok" : "short") }' >>"$WORK/goals"
done
cat "$WORK/goals"
! grep -q ' short$' "$WORK/goals"
