#!/usr/bin/env bash
# Streams with five NATS client libraries and without a library, against nats-server 2.15 and against a mesh. The home is in
# region-a, and the clients are two bridges away in region-b. The outcomes must be equal, except for the differences in
# tests/clients/stream-differences.toml. Arguments go to tests/clients/compare.py, such as '--client raw --scenario purge'.
#
# tier: complete
# needs: python node openssl
# priority: 110
# release: skip
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
need_binary

CLIENTS=$REPO/tests/clients
temporary_mesh stream-clients

plan_with_free_ports "$REPO/mesh-configs/two-region/fabric.toml" |
    sed -e '/^home *=/d' -e '/^id = "tenantA"/a home = "region-a/broker-a"' >"$MESH_DIR/fabric.toml"
cat >>"$MESH_DIR/fabric.toml" <<'END'

[[rule]]
tenant = "tenantA"
effect = "deny"
access = "read"
filter = "denied.>"
END
make_fabric
mapfile -t NODES < <(nodes)
for node in "${NODES[@]}"; do start_node "$node"; done

"$CLIENTS/install.sh" python javascript
CHOICE=(--no-compiled)
if tests_all_clients; then
    "$CLIENTS/install.sh" rust c go
    CHOICE=()
fi
IFS=$'\t' read -r _ version NATS_SERVER < <("$REPO/run/bench/peers/install.sh" nats-2.15)
[ "$version" != - ] || die "nats-server 2.15 is missing: $NATS_SERVER"

FAR=region-b-broker-b
ANNA=$MESH_DIR/agents/tenantA/anna@region-b
await_bridges "${NODES[@]}"
# shellcheck disable=SC2016 # a subject
check 'the home answers in region-b' wait_for 20 client tenantA/anna@region-b $FAR request '$JS.API.INFO' '' --timeout 1

if "$CLIENTS/compare.py" --streams --nats-server "$NATS_SERVER" --results "$MESH_DIR/results.json" \
    --other-url "tls://127.0.0.1:$(node_key $FAR nats_port)" --other-ca "${ANNA%/*}/root.pem" \
    --other-cert "$ANNA.pem" --other-key "$ANNA.key" "${CHOICE[@]}" "$@"; then
    pass 'every library and the bare protocol'
else
    fail 'every library and the bare protocol' "the transcripts are in $MESH_DIR/results.json"
fi
if [ $# -eq 0 ]; then
    check 'without the list, the differences are found' \
        grep '^FAIL  raw stale_acknowledgement' <("$CLIENTS/compare.py" --from-results "$MESH_DIR/results.json" --differences /dev/null)
fi
summary
