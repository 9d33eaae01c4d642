#!/usr/bin/env bash
# Runs the agents in docs/examples against a broker: the worker of each language must get readings from the sensors of all.
#
# tier: default
# needs: python node
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/examples.sh
source "$REPO/run/lib/examples.sh"
need_binary

NODE=region-a-broker

temporary_mesh examples
sed '/^role/a nats_port = 4222' "$REPO/mesh-configs/single.fabric.toml" >"$MESH_DIR/plan.toml"
plan_with_free_ports "$MESH_DIR/plan.toml" >"$MESH_DIR/fabric.toml"
make_fabric
start_node $NODE
await_bridges $NODE

# agent LANGUAGE ROLE
agent() {
    start_example "$@" "$(node_key $NODE broker_port)" "$(node_key $NODE nats_port)" \
        "$MESH_DIR"/agents/tenantA/{root.pem,alice@region-a.pem,alice@region-a.key}
}

has_all() {
    local language
    for language in "${LANGUAGES[@]}"; do grep -q "readings.$language 2[0-4]$" "$MESH_DIR/run/$1.out" || return 1; done
}

subscriber tele tenantA/alice@region-a $NODE 'T.tenantA.tele.>'
for language in "${LANGUAGES[@]}"; do agent "$language" sensor; done
check 'all sensors publish in the class tele' wait_for 30 has_all tele
for language in "${LANGUAGES[@]}"; do
    agent "$language" worker
    check "the worker in $language gets readings of all sensors" wait_for 30 has_all "$language-worker"
    stop_subscriber "$language-worker"
done
summary
