#!/usr/bin/env bash
# An export and an import change nothing that a client can observe, after a random life of the tenant.
#
# tier: complete
# needs: python jq
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

usage() { say 'usage: run/tests/round_trip_test.sh [SEED…]    by default the seed 1'; }

case $* in
    '') set -- 1 ;;
    -h | --help) usage && exit 0 ;;
    *[!0-9\ ]*) usage >&2 && exit 2 ;;
esac
"$REPO/tests/clients/install.sh" mqtt >/dev/null
temporary_hosts round-trip

# start_fabric HOST: adds its ports and its contexts to FABRICS.
start_fabric() {
    local port
    port=$(free_broker_port)
    FABRICS+=("$((port + 2)):$((port + 5)):$(home_of "$1")/contexts")
    start_broker "$1" init --host 127.0.0.1 --tenant acme --port "$port" --nats-port $((port + 2)) --enroll-port $((port + 3)) --mqtt-port $((port + 5))
}

for seed in "$@"; do
    say "── seed $seed"
    FABRICS=()
    for host in old new; do must "the $host fabric starts" start_fabric "$host-$seed"; done
    checks env "MESH_BIN=$MESH_BIN" "$REPO/tests/clients/mqtt/.venv/bin/python" -B -P "$REPO/tests/export/round_trip.py" "$seed" \
        "$MESH_DIR/run/export-$seed" "${FABRICS[@]}"
    for host in old new; do stop_broker "$host-$seed"; done
done
summary
