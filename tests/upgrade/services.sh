#!/usr/bin/env bash
# Grants for requests and true senders beside brokers of a release that knows neither. tests/upgrade/run.sh calls it.
#
#   tests/upgrade/services.sh EARLIER_BINARY      MESH_BIN names today's
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../run/lib.sh"

EARLIER=${1:?'usage: tests/upgrade/services.sh EARLIER_BINARY'}
GLOBAL=global-broker-g
A=region-a-broker-a
B=region-b-broker-b
OWNER=tenantA/anna@region-b
CALLER=tenantB/bob@region-a

need_binary
temporary_mesh services
plan_with_free_ports "$REPO/mesh-configs/two-region/fabric.toml" |
    sed 's|^home = "global/broker-g"|home = "region-b/broker-b"|' >"$MESH_DIR/fabric.toml"
printf '\n[[grant]]\nname = "svc"\nfrom = "tenantA"\nto = "tenantB"\naccess = "request"\nfilter = "svc.>"\n' >>"$MESH_DIR/fabric.toml"
make_fabric

# start_with BINARY_AT_A BINARY_AT_B
start_with() {
    stop_mesh >/dev/null
    NODE_BIN=$EARLIER start_node $GLOBAL
    NODE_BIN=$1 start_node $A
    NODE_BIN=$2 start_node $B
    await_bridges $GLOBAL $A $B
}

put() { client "$1" $A stream put T.tenantA.bulk.svc.orders x -H Glocal-Sender=forged --timeout 2s; }
senders() { client $OWNER $B stream get orders --json | grep -oE 'forged|tenant./region-./[a-z]+' | sort -u | xargs; }
has_senders() { senders | tee /dev/stderr | grep -qx -- "$1"; }
is_refused() { client $CALLER $A "$@" 2>&1 | tee /dev/stderr | grep -F cross-tenant; }

start_with "$MESH_BIN" "$EARLIER"
check 'an earlier home has a stream' wait_for 20 client $OWNER $B stream create orders --subject svc.orders
check 'it confirms a message under the grant' wait_for 20 put $CALLER
client $OWNER $B reply svc.echo --echo --count 1 >/dev/null 2>&1 &
check 'a responder at an earlier broker answers' wait_for 20 client $CALLER $A request T.tenantA.ctrl.svc.echo x --timeout 3s

start_with "$EARLIER" "$EARLIER"
set +o pipefail
check "an earlier broker refuses the caller's request" is_refused request T.tenantA.live.svc.echo x
check 'it gives no right to read' is_refused sub 'T.tenantA.*.svc.>'
set -o pipefail
check 'earlier brokers store a forged sender' wait_for 20 put tenantA/alice@region-a
check 'and show it' has_senders forged

start_with "$EARLIER" "$MESH_BIN"
check 'the upgraded home begins to store senders' wait_for 20 client $OWNER $B stream create orders --sender --update
check 'it takes a forged sender from an earlier broker' wait_for 20 put tenantA/alice@region-a
check 'and shows only the true one' has_senders tenantA/region-a/alice

start_with "$EARLIER" "$EARLIER"
check 'the earlier release reads these messages' wait_for 20 has_senders 'forged tenantA/region-a/alice'
summary
