#!/usr/bin/env bash
# One measurement of run/bench/links.sh, in namespaces of its own. Prints one line of figures; '-' stands for a missing one.
#
#   measure.sh victim|stay|tcp BROKER SECONDS WARM_UP_SECONDS OPTION-OF-spoil_link…
#
#   victim, stay   the flood's Mbit/s, the victim's p99 alone and beside it in ms, its lost messages, and the number of bridges
#   tcp            the flood's Mbit/s, and that of a TCP flow beside it
set -euo pipefail
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=run/lib.sh
source "$HERE/../../lib.sh"
# shellcheck source=run/lib/netns.sh
source "$HERE/../../lib/netns.sh"
# shellcheck source=run/bench/peers/brokers-lib.sh
source "$HERE/../peers/brokers-lib.sh"
# shellcheck source=run/bench/fairness/link-lib.sh
source "$HERE/../fairness/link-lib.sh"
# shellcheck source=run/bench/fairness/pair-lib.sh
source "$HERE/../fairness/pair-lib.sh"

MODE=$1 BROKER=$2 SECONDS_EACH=$3 WARM_UP=$4
shift 4
VIA=netns
TUNNEL_PORT=32443
MESH_DIR=$(mktemp -d "${TMPDIR:-/tmp}/glocal-links.XXXXXX")
WORK=$MESH_DIR NODE=$MESH_DIR/nodes/region-left-broker
CHILDREN=()
finish() {
    stop_mesh >/dev/null
    stop_brokers
    end_children "${CHILDREN[@]}"
    link_close
    if [ -n "${KEEP:-}" ]; then say "logs are kept in $MESH_DIR" >&2; else rm -rf "$MESH_DIR"; fi
}
trap finish EXIT
trap 'exit 130' INT TERM
export GLOCAL_CONFIG_DIR=$MESH_DIR/contexts

broker_in() { BROKER_IN=(exec_in "$1") BROKER_HOST=${HOST[$1]}; }

dial() {
    DIAL_AT=${LINK_HOST[$1]}:$2
    [ "$BROKER" != tunnel ] || DIAL_AT=tcp://${LINK_HOST[$1]}:$TUNNEL_PORT
}

# figure FILE EXPRESSION: of a report in JSON.
figure() { jq --raw-output "try ($2 | . * 100 | round / 100) catch \"-\"" "$MESH_DIR/$1"; }

print_victim() {
    say "$(figure report '.flood.delivered_bytes_per_s / 125000') $(figure report '.alone.p99_us / 1000')" \
        "$(figure report '.beside.p99_us / 1000') $(figure report '.alone.lost + .beside.lost') $1"
}

measure_nats() {
    local agents=$MESH_DIR/agents
    install_peers nats-2.15
    # A leaf compresses on long links, and the flood's payload is one repeated letter.
    NATS_LEAF='compression: off, '
    start_nats_link leaf nats-2.15 leaf
    wait_for 60 grep -q 'Leafnode connection created' "$WORK/leaf.near.log" || die 'the leaf does not connect'
    # The handshake and the subscriptions need some more round trips.
    sleep "$WARM_UP"
    in_place load timeout "$((2 * (SECONDS_EACH + WARM_UP) + 60))" "$RAW_LOAD_BIN" flood-and-victim --protocol nats \
        --server "${AT[leaf]}" --subscribe-at "${FAR_AT[leaf]}" --duration "$SECONDS_EACH" --warm-up "$WARM_UP" \
        --cert "$agents/victim/agent@region-left.pem" --key "$agents/victim/agent@region-left.key" \
        --flood-cert "$agents/flood/agent@region-left.pem" --flood-key "$agents/flood/agent@region-left.key" >"$MESH_DIR/report"
    print_victim "$(grep -c 'Leafnode connection created' "$WORK/leaf.near.log")"
}

measure_victim() {
    local classes=()
    [ "$BROKER" != bulk ] || classes+=(--flood-class bulk)
    [ "$MODE" != stay ] || classes+=(--victim-class ctrl)
    in_place load "$MESH_BIN" bench flood-and-victim --context victim-left --to victim-right --flood flood-left:flood-right \
        --duration "$SECONDS_EACH" --warm-up "$WARM_UP" "${classes[@]}" --json >"$MESH_DIR/report"
    print_victim "$(metric region-left-broker glocal_edge_ups_total)"
}

relayed() { metric region-right-broker glocal_relayed_in_total tenant=flood; }

measure_tcp() {
    local before seconds=$((2 * WARM_UP + SECONDS_EACH + 10))
    exec_in load "$MESH_BIN" bench sub --context flood-right --duration "$seconds" >/dev/null 2>&1 &
    CHILDREN+=("$!")
    exec_in load "$MESH_BIN" bench pub --context flood-left --duration "$seconds" --size 1024 --threads 1 >/dev/null 2>&1 &
    CHILDREN+=("$!")
    exec_in right iperf3 --server --one-off --bind "${LINK_HOST[right]}" >/dev/null &
    CHILDREN+=("$!")
    # The flood has filled the link when TCP begins.
    sleep "$WARM_UP"
    exec_in left iperf3 --client "${LINK_HOST[right]}" --congestion cubic --omit "$WARM_UP" --time "$SECONDS_EACH" --json >"$MESH_DIR/report" &
    CHILDREN+=("$!")
    sleep "$WARM_UP"
    before=$(relayed)
    sleep "$SECONDS_EACH"
    jq --null-input "($(relayed) - $before) * 1024 / $SECONDS_EACH" >"$MESH_DIR/flood"
    wait "${CHILDREN[-1]}"
    say "$(figure flood '. / 125000') $(figure report '.end.sum_received.bits_per_second / 1000000')"
}

link_open
if [ "$BROKER" = nats-bbr ]; then spoil_link bbr "$@"; else spoil_link cubic "$@"; fi
make_pair victim flood
[ "$BROKER" != tunnel ] || sed -i "1i single_port = $TUNNEL_PORT" "$NODE/node.toml"
[[ $BROKER == nats-* ]] || start '' >&2
case $BROKER:$MODE in
    nats-*) measure_nats ;;
    *:tcp) measure_tcp ;;
    *) measure_victim ;;
esac
