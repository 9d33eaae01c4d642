#!/usr/bin/env bash
# Soak test of streams: twelve tenants with the same names share one home. tests/soak/streams.py is the load and the checker.
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

usage() {
    cat <<'END'
usage: run/tests/streams_soak.sh [--minutes N | --short]

Twelve tenants offer 70 messages/s each in region-a, for N minutes: 2 by default, at least 0.5. The global broker stores them, and
three workers of each tenant process them in region-b. Two tenants are limited to 20 messages/s, and one to 768 KiB.

The verdict is PASS if no answered message is lost, no refused one is delivered, no tenant sees another's message, the limits
hold, each tenant reaches 80 % of its rate, and reported usage equals the load's own count.

--short runs seven of the tenants for 15 seconds, and demands no least rate.

MESH_BIN names another binary than target/release/glocal.
END
}

MINUTES=2
TENANTS=(tenant{01..12})
case $#:${1:-} in
    0:) ;;
    2:--minutes)
        MINUTES=$2
        [[ $MINUTES =~ ^([1-9][0-9]*(\.[0-9]+)?|0\.[5-9][0-9]*)$ ]] || { usage >&2 && exit 2; }
        ;;
    1:--short)
        MINUTES=0.25
        # Five tenants for the planted faults, one with a limited rate, and one with a quota.
        TENANTS=(tenant{01..05} tenant11 tenant12)
        export CHECK_BOUNDS=0
        ;;
    1:-h | 1:--help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac

REGIONS=(global region-a region-b)
NODES=("${REGIONS[@]/%/-broker}")

plan() {
    local region tenant
    printf 'fabric = "soak"\noperator = "operator"\n'
    for region in "${REGIONS[@]}"; do
        printf '[[region]]\nname = "%s"\n' "$region"
        printf '[[node]]\nname = "%s/broker"\nrole = "%s"\nhosts = ["127.0.0.1"]\nnats_port = 0\n' "$region" "${region%-*}"
        [ "$region" = global ] ||
            printf '[[edge]]\nname = "%s"\ndial = "%s/broker"\naccept = "global/broker"\ntenants = ["*"]\n' "$region" "$region"
    done
    for tenant in "${TENANTS[@]}"; do
        printf '[[tenant]]\nid = "%s"\nregions = ["global", "region-a", "region-b"]\nhome = "global/broker"\n' "$tenant"
        case $tenant in
            tenant10 | tenant11) say 'messages_per_s = 20' ;;
            tenant12) say "stream_bytes = $((768 * 1024))" ;;
        esac
        for region in "${REGIONS[@]}"; do
            printf '[[agent]]\nname = "agent"\nregion = "%s"\ntenant = "%s"\n' "$region" "$tenant"
        done
    done
}

# Ends all processes and prints the verdict, also after an early exit.
finish() {
    FAILED=$?
    [ "$PASSED" -gt 0 ] || FAILED=1
    end_children "${LOAD[@]}"
    end_test true
    if [ "$FAILED" -eq 0 ]; then say 'verdict: PASS'; else say 'verdict: FAIL'; fi
}

need_binary
"$REPO/tests/clients/install.sh" python >/dev/null
temporary_mesh soak
LOAD=()
trap finish EXIT
plan >"$MESH_DIR/plan.toml"
plan_with_free_ports "$MESH_DIR/plan.toml" >"$MESH_DIR/fabric.toml"
make_fabric
PORTS=()
for node in "${NODES[@]}"; do
    start_node "$node"
    PORTS+=("$(node_key "$node" nats_port)")
done
await_bridges "${NODES[@]}"
say "three brokers are up; minutes of load: $MINUTES"

"$REPO/tests/clients/python/.venv/bin/python" -u "$REPO/tests/soak/streams.py" "$MESH_DIR" "$MINUTES" "${PORTS[@]}" &
LOAD=("$!")
wait "$!"
PASSED=1
