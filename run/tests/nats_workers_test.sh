#!/usr/bin/env bash
# Workers of nats.js, nats-py and async-nats with their default settings. They finish a backlog that takes five times the lease in at
# most 1.2 times the runs that they need on nats-server, and resume within 2 s after a restart of the home. The home is the global
# broker, so the regions must dial it again.
#
# tier: complete
# needs: python node openssl
# release: skip
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
need_binary

CLIENTS=$REPO/tests/clients
temporary_mesh workers
plan_with_free_ports "$REPO/mesh-configs/two-region/fabric.toml" |
    sed -e '/^home *=/d' -e '/^id = "tenantA"/a home = "global/broker-g"' >"$MESH_DIR/fabric.toml"
printf '\n[[agent]]\nname = "gina"\nregion = "global"\ntenant = "tenantA"\n' >>"$MESH_DIR/fabric.toml"
sed -i '/^id = "tenantA"/,/^regions/ s/^regions = \[/&"global", /' "$MESH_DIR/fabric.toml"
make_fabric
HOME_NODE=global-broker-g
FAR=region-b-broker-b
start_node $FAR

"$CLIENTS/install.sh" python javascript
LIBRARIES=(nats.js nats-py)
if tests_all_clients; then
    "$CLIENTS/install.sh" rust
    LIBRARIES+=(async-nats)
fi
IFS=$'\t' read -r _ version NATS_SERVER < <("$REPO/run/bench/peers/install.sh" nats-2.15)
[ "$version" != - ] || die "nats-server 2.15 is missing: $NATS_SERVER"
await_node $FAR

AGENTS=$MESH_DIR/agents/tenantA
if "$CLIENTS/python/.venv/bin/python" -B "$CLIENTS/workers.py" --home "$MESH_BIN" "$MESH_DIR/nodes/$HOME_NODE/node.toml" \
    --near "tls://127.0.0.1:$(node_key $HOME_NODE nats_port)" "$AGENTS/root.pem" "$AGENTS/gina@global".{pem,key} \
    --far "tls://127.0.0.1:$(node_key $FAR nats_port)" "$AGENTS/root.pem" "$AGENTS/anna@region-b".{pem,key} \
    --nats-server "$NATS_SERVER" --directory "$MESH_DIR" --library "${LIBRARIES[@]}"; then
    pass 'workers with default settings'
else
    fail 'workers with default settings'
fi
summary
