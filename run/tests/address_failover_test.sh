#!/usr/bin/env bash
# Two brokers of a region have IP addresses as hosts. When the first one stops, nats-py and nats.js move to the other.
#
# tier: complete
# needs: python node jq openssl
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

usage() { say 'usage: run/tests/address_failover_test.sh'; }

case $* in
    '') ;;
    -h | --help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac
"$REPO/tests/clients/install.sh" python
"$REPO/tests/clients/install.sh" javascript
temporary_hosts address-failover
RUN=$MESH_DIR/run
FIRST=127.0.0.2
SECOND=127.0.0.3

# names HOST ADDRESS: the broker's certificate is valid for the address.
names() { openssl x509 -in "$(find "$(state_of "$1")" -name node.pem)" -noout -checkip "$2" | grep -q 'does match'; }

start_python() {
    timeout "$CLIENT_SECONDS_MAX" "$REPO/tests/clients/python/.venv/bin/python" "$REPO/tests/join/nats_failover.py" \
        "$(joined press nats)" "$(joined press root)" "$(joined press cert)" "$(joined press key)" >"$RUN/python.out" 2>&1 &
    wait_for 20 grep -qxF "$FIRST" "$RUN/python.out"
}

# Runs the lines that 'join' has printed for Node.js.
start_node_js() {
    local program
    program="import { connect } from '@nats-io/transport-node';
        $(grep -A2 '^Node.js:' "$RUN/join.out" | tail -n 2)
        await nc.flush();
        console.log(nc.getServer());
        for await (const status of nc.status()) if (status.type === 'reconnect') break;
        console.log(nc.getServer());
        await nc.close();"
    (cd "$REPO/tests/clients/javascript" && exec timeout "$CLIENT_SECONDS_MAX" node --input-type=module -e "$program") \
        >"$RUN/node.out" 2>&1 &
    wait_for 20 grep -qF "$FIRST" "$RUN/node.out"
}

PORT=$(free_broker_port)
must 'hq: init' start_broker hq init --host "$FIRST" --port "$PORT" --nats-port "$((PORT + 2))" --enroll-port "$((PORT + 3))" --tenant acme
PORT=$(free_broker_port)
TOKEN=$(new_token hq --broker hq/second --host "$SECOND" --tenants acme --port "$PORT" --nats-port "$((PORT + 2))")
must 'a second broker joins the region' start_broker second join "$TOKEN"
must 'its edge comes up' eventually 20 has_edges_up second 1
check "the second broker's certificate names the first address" names second "$FIRST"
check 'the first broker renews its certificate for the second address' eventually 60 names hq "$SECOND"
check 'and keeps its bridge' metric_is second 1 glocal_edge_ups_total

must 'a client joins' join_agent acme/hq/press press
on script join "$(agent_token acme/hq/script)" >"$RUN/join.out"
must 'nats-py connects' start_python
must 'nats.js connects' start_node_js
stop_broker hq
check 'nats-py moves' wait_for 30 grep -qxF "$SECOND" "$RUN/python.out"
check 'nats.js moves' wait_for 30 grep -qF "$SECOND" "$RUN/node.out"
summary
