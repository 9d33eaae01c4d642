#!/usr/bin/env bash
# What sealing from edge to edge costs: processor time of the origin broker for a message of 1 KiB, clear and sealed in turns.
# Ends with a line "goal <name> <measured> <bound> ok|short"; fails when it is short.
set -euo pipefail
BUILD=true
[ -z "${MESH_BIN:-}" ] || BUILD=false
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

usage() {
    cat <<'END'
usage: run/bench/sealed.sh

Measures the processor time of the origin broker for a message of 1 KiB, clear and sealed in turns.

MESSAGES (200000), RATE (50000 per second) and ROUNDS (3) change the load. MESH_BIN names another binary than the one that this script
builds in target/release.
END
}

case ${1:-} in
    '') ;;
    -h | --help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac

MESSAGES=${MESSAGES:-200000}
RATE=${RATE:-50000}
ROUNDS=${ROUNDS:-3}
if $BUILD; then
    (cd "$REPO" && cargo build --release --quiet --bin glocal)
    MESH_BIN=$TARGET_DIR/release/glocal
fi
temporary_hosts sealed-bench

must 'hq starts' start_controller acme
must 'plant/b1 joins' join_broker plant/b1 acme
must 'an agent joins' join_agent acme/plant/press press
head -c 1024 /dev/zero | tr '\0' x >"$MESH_DIR/run/payload"

# Prints the time that all threads of the origin have run, in nanoseconds.
busy() { cat "/proc/$(<"$(broker_file b1)")"/task/*/schedstat | awk '{ sum += $1 } END { printf "%.0f\n", sum }'; }

# measure NAME: appends the nanoseconds per relayed message to the file NAME.
measure() {
    local began relayed
    ln -sf /dev/null "$MESH_DIR/run/sink.out"
    must 'a subscriber starts' listen sink hq sub load --raw
    relayed=$(metric b1 glocal_relayed_out_total)
    began=$(busy)
    must 'the load runs' on press pub load --file "$MESH_DIR/run/payload" --count "$MESSAGES" --rate "$RATE"
    relayed=$(($(metric b1 glocal_relayed_out_total) - relayed))
    [ "$relayed" -gt $((MESSAGES * 9 / 10)) ] || die "only $relayed of $MESSAGES messages were relayed" 'lower RATE'
    say $((($(busy) - began) / relayed)) >>"$MESH_DIR/run/$1"
    stop_subscriber sink
}

for ((round = 0; round < ROUNDS; round++)); do
    measure clear
    must 'acme is sealed' on hq fabric seal acme --at hq/broker,plant/b1
    measure sealed
    must 'sealing is switched off' on hq fabric seal acme --off --yes
done
CLEAR=$(median <"$MESH_DIR/run/clear")
SEALED=$(median <"$MESH_DIR/run/sealed")
say "nanoseconds per message at the origin: clear $CLEAR, sealed $SEALED"
goal sealed.origin "$(awk -v a="$SEALED" -v b="$CLEAR" 'BEGIN { printf "%.2f", a / b }')" most 1.5
exit "$SHORT"
