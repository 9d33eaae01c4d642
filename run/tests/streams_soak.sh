#!/usr/bin/env bash
# Soak test of streams: twelve tenants with the same names share one home. tests/soak/streams.py is the load and the checker.
#
# tier: long
# needs: python openssl
# priority: 10
# release: parallel
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/postgres.sh
source "$REPO/run/lib/postgres.sh"

usage() {
    cat <<'END'
usage: run/tests/streams_soak.sh [--minutes N | --short] [--cell [--takeover-seconds N]]

Twelve tenants offer 70 messages/s each in region-a, for N minutes: 2 by default, at least 0.5. The global broker stores them, and
three workers of each tenant process them in region-b. Two tenants are limited to 20 messages/s, and one to 768 KiB.

The verdict is PASS if no answered message is lost, no refused one is delivered, no tenant sees another's message, the limits
hold, each tenant reaches 80 % of its rate, and the home's usage and 'glocal usage' equal the load's own counts. The latencies
are those that the load sees, with its own delays and with the takeovers.

--short runs seven of the tenants for 15 seconds, and demands no least rate.

--cell stores the streams on PostgreSQL, with two global brokers, and all clients use HTTP. The active broker is killed and started
again every 300 seconds, or as --takeover-seconds says; with --short, once.

MESH_BIN names another binary than target/release/glocal.
END
}

MINUTES=2
TENANTS=(tenant{01..12})
CELL=false
TAKEOVER_S=300
while [ $# -gt 0 ]; do
    case $1 in
        --minutes)
            MINUTES=${2:-}
            [[ $MINUTES =~ ^([1-9][0-9]*(\.[0-9]+)?|0\.[5-9][0-9]*)$ ]] || { usage >&2 && exit 2; }
            shift
            ;;
        --short)
            MINUTES=0.25 TAKEOVER_S=8
            # Five tenants for the planted faults, one with a limited rate, and one with a quota.
            TENANTS=(tenant{01..05} tenant11 tenant12)
            export CHECK_BOUNDS=0
            ;;
        --cell) CELL=true ;;
        --takeover-seconds)
            TAKEOVER_S=${2:-}
            [[ $TAKEOVER_S =~ ^[1-9][0-9]*$ ]] || { usage >&2 && exit 2; }
            shift
            ;;
        -h | --help) usage && exit 0 ;;
        *) usage >&2 && exit 2 ;;
    esac
    shift
done

REGIONS=(global region-a region-b)
NODES=("${REGIONS[@]/%/-broker}")
HOMES=(broker) HOME_KEY='"global/broker"' PORT_KEY=nats_port LOAD_OPTIONS=()
if $CELL; then
    HOMES=(broker second) HOME_KEY='["global/broker", "global/second"]' PORT_KEY=http_port LOAD_OPTIONS=(--http --cell)
    NODES+=(global-second)
fi

# plan_node REGION NAME
plan_node() { printf '[[node]]\nname = "%s/%s"\nrole = "%s"\nhosts = ["127.0.0.1"]\n%s = 0\n' "$1" "$2" "${1%-*}" "$PORT_KEY"; }

plan() {
    local region tenant home
    printf 'fabric = "soak"\noperator = "operator"\n'
    printf '[[region]]\nname = "%s"\n' "${REGIONS[@]}"
    for home in "${HOMES[@]}"; do
        plan_node global "$home"
        if $CELL; then
            postgres_keys "$MESH_DIR/db"
            say "stream_key_file = \"$MESH_DIR/stream-key\""
        fi
    done
    for region in region-a region-b; do
        plan_node "$region" broker
        for home in "${HOMES[@]}"; do
            printf '[[edge]]\nname = "%s-%s"\ndial = "%s/broker"\naccept = "global/%s"\ntenants = ["*"]\n' "$region" "$home" "$region" "$home"
        done
    done
    for tenant in "${TENANTS[@]}"; do
        printf '[[tenant]]\nid = "%s"\nregions = ["global", "region-a", "region-b"]\nhome = %s\n' "$tenant" "$HOME_KEY"
        case $tenant in
            tenant10 | tenant11) say 'messages_per_s = 20' ;;
            tenant12) say "stream_bytes = $((768 * 1024))" ;;
        esac
        for region in "${REGIONS[@]}"; do
            printf '[[agent]]\nname = "agent"\nregion = "%s"\ntenant = "%s"\n' "$region" "$tenant"
        done
    done
}

# Sets ACTIVE to the broker of the cell that answers.
find_active() {
    for ACTIVE in "${HOMES[@]/#/global-}"; do
        if metric_is "$ACTIVE" 1 glocal_cell_answers >/dev/null; then return 0; fi
    done
    return 1
}

# Kills the active broker again and again, until the time of the load is over.
take_over() {
    local round rounds pid
    rounds=$(awk "BEGIN { print int(($MINUTES * 60 - 1) / $TAKEOVER_S) }")
    local began=$SECONDS
    for ((round = 1; round <= rounds; round++)); do
        while [ "$SECONDS" -lt "$((began + round * TAKEOVER_S))" ]; do
            kill -0 "${LOAD[0]}" 2>/dev/null || return 0
            sleep 1
        done
        wait_for 10 find_active || die 'no broker of the cell is active'
        local killed=$ACTIVE
        pid=$(pid_file "$killed")
        kill -KILL "$(<"$pid")"
        wait_for 10 not_alive "$pid"
        wait_for 10 find_active || die 'no broker has taken over'
        say "takeover $round: $killed was killed, and $ACTIVE is active"
        start_node "$killed"
        await_node "$killed"
    done
}

stop_database() { postgres_stop "$MESH_DIR/db"; }

# Ends all processes and prints the verdict, also after an early exit.
finish() {
    FAILED=$?
    [ "$PASSED" -gt 0 ] || FAILED=1
    end_children "${LOAD[@]}"
    end_test stop_database
    if [ "$FAILED" -eq 0 ]; then say 'verdict: PASS'; else say 'verdict: FAIL'; fi
}

need_binary
"$REPO/tests/clients/install.sh" python >/dev/null
temporary_mesh soak
LOAD=()
trap finish EXIT
if $CELL; then postgres_create "$MESH_DIR/db"; fi
plan >"$MESH_DIR/plan.toml"
plan_with_free_ports "$MESH_DIR/plan.toml" >"$MESH_DIR/fabric.toml"
make_fabric
if $CELL; then "$MESH_BIN" stream init --config "$MESH_DIR/nodes/global-broker/node.toml" >/dev/null; fi
PORTS=()
for node in "${NODES[@]}"; do
    start_node "$node"
    PORTS+=("$(node_key "$node" "$PORT_KEY")")
done
await_bridges "${NODES[@]}"
if $CELL; then wait_for 10 find_active; fi
say "${#NODES[@]} brokers are up; minutes of load: $MINUTES"

"$REPO/tests/clients/python/.venv/bin/python" -u "$REPO/tests/soak/streams.py" "$MESH_DIR" "$MINUTES" "${PORTS[@]:0:3}" \
    "${LOAD_OPTIONS[@]}" &
LOAD=("$!")
if $CELL; then take_over; fi
wait "${LOAD[0]}"

# A broker that stops writes its last counts.
SERVING=(region-a-broker region-b-broker) DIRECTORIES=()
$CELL || SERVING+=(global-broker)
for node in "${SERVING[@]}"; do
    stop_node "$node" >/dev/null
    DIRECTORIES+=("$MESH_DIR/nodes/$node")
done
"$REPO/tests/clients/python/.venv/bin/python" "$REPO/tests/soak/usage.py" "$MESH_BIN" "$MESH_DIR/counted.json" "${DIRECTORIES[@]}"
PASSED=1
