#!/usr/bin/env bash
# Runs the agents in docs/examples against a broker: the worker of each language must get readings from the sensors of all.
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
need_binary

CLIENTS=$REPO/tests/clients
NODE=region-a-broker
LANGUAGES=(rust python javascript)
"$CLIENTS/install.sh" python javascript
if [ -z "${AGENT_BIN:-}" ]; then
    # With these settings, the tests of the workspace have already built it.
    (cd "$REPO" && GLOCAL_GUARDS_BUILD=1 cargo build --quiet --locked --profile test --workspace --example agent)
    AGENT_BIN=$TARGET_DIR/debug/examples/agent
fi

temporary_mesh examples
sed '/^role/a nats_port = 4222' "$REPO/mesh-configs/single.fabric.toml" >"$MESH_DIR/plan.toml"
plan_with_free_ports "$MESH_DIR/plan.toml" >"$MESH_DIR/fabric.toml"
make_fabric
start_node $NODE
await_bridges $NODE
# Node.js looks for libraries beside the program.
cp "$REPO/docs/examples/agent.mjs" "$MESH_DIR"
ln -s "$CLIENTS/javascript/node_modules" "$MESH_DIR"

# agent LANGUAGE ROLE: starts it in the background. It ends like a subscriber with the name LANGUAGE-ROLE.
agent() {
    local program port=nats_port
    case $1 in
        rust) program=("$AGENT_BIN") port=broker_port ;;
        python) program=("$CLIENTS/python/.venv/bin/python" "$REPO/docs/examples/agent.py") ;;
        javascript) program=(node "$MESH_DIR/agent.mjs") ;;
    esac
    "${program[@]}" "$2" "tls://localhost:$(node_key $NODE $port)" \
        "$MESH_DIR"/agents/tenantA/{root.pem,alice@region-a.pem,alice@region-a.key} >"$MESH_DIR/run/$1-$2.out" &
    echo "$!" >"$MESH_DIR/run/$1-$2.sub"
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
