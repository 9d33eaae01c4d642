#!/usr/bin/env bash
# Programs of FastStream, taskiq, Moleculer and NestJS with their default settings, against nats-server 2.15 and against a mesh. The home
# is in region-a and restarts, and the programs are two bridges away in region-b. With ALL_CLIENTS=0, only FastStream runs, and only
# until after the first restart. Arguments go to tests/clients/programs/run.py, such as '--program taskiq'.
#
# tier: long
# needs: python node node_20 openssl
# release: skip
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
need_binary

CLIENTS=$REPO/tests/clients
"$CLIENTS/install.sh" python-programs
CHOICE=(--program faststream --short)
if tests_all_clients; then
    "$CLIENTS/install.sh" javascript-programs
    CHOICE=()
fi
IFS=$'\t' read -r _ version NATS_SERVER < <("$REPO/run/bench/peers/install.sh" nats-2.15)
[ "$version" != - ] || die "nats-server 2.15 is missing: $NATS_SERVER"

temporary_mesh programs
plan_with_free_ports "$REPO/mesh-configs/two-region/fabric.toml" |
    sed -e '/^home *=/d' -e '/^id = "tenantA"/a home = "region-a/broker-a"' >"$MESH_DIR/fabric.toml"
make_fabric
HOME_NODE=region-a-broker-a
FAR=region-b-broker-b
start_node global-broker-g
start_node $FAR
await_bridges $FAR

AGENTS=$MESH_DIR/agents/tenantA
if "$CLIENTS/programs/.venv/bin/python" -B "$CLIENTS/programs/run.py" \
    --home "$MESH_BIN" "$MESH_DIR/nodes/$HOME_NODE/node.toml" "tls://127.0.0.1:$(node_key $HOME_NODE nats_port)" \
    --far "tls://127.0.0.1:$(node_key $FAR nats_port)" "$AGENTS/root.pem" "$AGENTS/anna@region-b".{pem,key} \
    --nats-server "$NATS_SERVER" --directory "$MESH_DIR" "${CHOICE[@]}" "$@"; then
    pass 'programs with default settings'
else
    fail 'programs with default settings'
fi
summary
