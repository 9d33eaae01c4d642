#!/usr/bin/env bash
# Brokers of a release without tunnels keep their bridges beside tunnels, and route over them. tests/upgrade/run.sh calls it.
#
#   tests/upgrade/tunnels.sh EARLIER_BINARY      MESH_BIN names today's
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../run/lib.sh"

EARLIER=${1:?'usage: tests/upgrade/tunnels.sh EARLIER_BINARY'}
GLOBAL=global-broker-g
A=region-a-broker-a
B=region-b-broker-b

need_binary
temporary_mesh tunnels
plan_with_free_ports "$REPO/mesh-configs/two-region/fabric.toml" >"$MESH_DIR/fabric.toml"
make_fabric
SINGLE_PORT=$(free_ports 1)

# dial NODE ENTRIES: sets the addresses of its edge.
dial() { sed -i "s|^addresses = .*|addresses = [$2]|" "$MESH_DIR/nodes/$1/node.toml"; }

# shows BINARY NODE PATTERN: the table of edges has a line that matches.
shows() { "$1" edges --state-dir "$MESH_DIR/nodes/$2/state" | tr '\t' ' ' | tee /dev/stderr | grep -E -- "$3"; }

check_both_directions() {
    subscriber at_a tenantA/alice@region-a $A 'orders.>'
    subscriber at_b tenantA/anna@region-b $B 'orders.>'
    check "$1: a message crosses from a to b" wait_for 20 across at_b tenantA/alice@region-a $A
    check "$1: a message crosses from b to a" wait_for 20 across at_a tenantA/anna@region-b $B
    stop_subscribers
}

dial $B "\"tcp://127.0.0.1:$SINGLE_PORT\""
start_node $GLOBAL "GLOCAL_SINGLE_PORT=$SINGLE_PORT"
NODE_BIN=$EARLIER start_node $A
start_node $B
await_bridges $GLOBAL $A $B
check_both_directions 'an earlier broker at a, and a tunnel at b'
check 'the hub shows the tunnel' shows "$MESH_BIN" $GLOBAL '^global-region-b .* up .* tcp '
check "today's command shows UDP for the earlier broker" shows "$MESH_BIN" $A '^global-region-a .* up .* udp '
check 'the earlier command shows the edge of the tunnel' shows "$EARLIER" $B '^global-region-b .* up '

# The earlier hub answers TCP only at the port of its clients.
stop_mesh >/dev/null
dial $B "\"tcp://127.0.0.1:$(node_key $GLOBAL broker_port)\", \"127.0.0.1:$(node_key $GLOBAL bridge_port)\""
rm -rf "$MESH_DIR/nodes/$GLOBAL/state"
NODE_BIN=$EARLIER start_node $GLOBAL
start_node $A
start_node $B
await_bridges $GLOBAL $A $B
check_both_directions 'an earlier hub'
check 'a broker with both addresses uses UDP' shows "$MESH_BIN" $B '^global-region-b .* up .* udp '
summary
