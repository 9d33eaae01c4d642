#!/usr/bin/env bash
# Streams on a broker of a cell whose edges are never up: a cell of one broker, and a cell whose standby is down.
#
# tier: complete
# needs: openssl postgres
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/postgres.sh
source "$REPO/run/lib/postgres.sh"

usage() {
    cat <<'END'
usage: run/tests/lone_cell_test.sh [--all]

Without options, a push consumer, an object and a worker must get all their messages from a broker whose standby is down.
  --all   does the same after a restart, and runs the suites of NATS libraries and their workers on this broker. Then it runs
          the differential test on a cell of one broker (about 10 min)
END
}

case ${1:-} in
    '') ALL=false ;;
    --all) ALL=true ;;
    -h | --help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac
need_binary
need_tool openssl
temporary_mesh lone-cell
trap 'end_test postgres_stop "$MESH_DIR/db" immediate' EXIT
postgres_create "$MESH_DIR/db" 'fsync = off' 'shared_buffers = 16MB' || die 'PostgreSQL did not start'

NODE=site-a
# A session's window has 4 MiB. Without credit, each further one would take 30 s.
CHUNKS=13
SECONDS_MAX=85

make_cell() {
    local broker
    {
        printf 'fabric = "lone"\noperator = "operator"\n[[region]]\nname = "site"\n'
        for broker in a b; do
            printf '[[node]]\nname = "site/%s"\nrole = "region"\nhosts = ["127.0.0.1", "localhost"]\nnats_port = 0\n' "$broker"
            printf 'stream_key_file = "%s"\n' "$MESH_DIR/stream-key"
            postgres_keys "$MESH_DIR/db"
        done
        printf '[[edge]]\nname = "a-b"\ndial = "site/b"\naccept = "site/a"\ntenants = ["*"]\n'
        printf '[[tenant]]\nid = "tenantA"\nregions = ["site"]\nhome = ["site/a", "site/b"]\n'
        printf '[[agent]]\nname = "anna"\nregion = "site"\ntenant = "tenantA"\n'
        printf '[[rule]]\ntenant = "tenantA"\neffect = "deny"\naccess = "read"\nfilter = "denied.>"\n'
    } >"$MESH_DIR/plan.toml"
    plan_with_free_ports "$MESH_DIR/plan.toml" >"$MESH_DIR/fabric.toml"
    make_fabric
}

anna() { CLIENT_SECONDS_MAX=$SECONDS_MAX client tenantA/anna@site $NODE "$@"; }

start() { start_node $NODE && await_node $NODE && wait_for 30 anna stream list; }

store() {
    head -c $((CHUNKS * 1000000)) /dev/urandom >"$MESH_DIR/file"
    anna object create files && anna object put files "$MESH_DIR/file" --name file &&
        anna stream create log && anna stream put log.a pushed
}

# push NAME
push() {
    local config="{\"config\":{\"durable_name\":\"$1\",\"deliver_subject\":\"out\"}}"
    anna request "\$JS.API.CONSUMER.CREATE.log.$1" "$config" && anna sub out --count 1 --timeout 30 | grep pushed
}

get() { anna object get files file --output - | cmp "$MESH_DIR/file" -; }

# work NAME: pulls the chunks of the object, and acknowledges them.
work() {
    local count=$((CHUNKS * 1000000 / 131072))
    local config="{\"config\":{\"durable_name\":\"$1\",\"ack_policy\":\"explicit\"}}"
    anna request "\$JS.API.CONSUMER.CREATE.OBJ_files.$1" "$config" &&
        [ "$(anna stream pull OBJ_files --consumer "$1" --count "$count" --wait 60s --raw --ack | wc -c)" -ge $((count * 131072)) ]
}

# read_all NAME DESCRIPTION
read_all() {
    check "a push consumer delivers $2" push "$1"
    check "an object is read $2" get
    check "a worker gets more than a window $2" work "$1"
}

make_cell
check 'the cell is set up' "$MESH_BIN" stream init -c "$MESH_DIR/nodes/$NODE/node.toml"
start || die "$NODE does not serve its streams"
check 'the broker stores messages' store
read_all first 'while the standby is down'
$ALL || { summary; exit; }

stop_node $NODE >/dev/null
start || die "$NODE does not serve its streams"
read_all second 'after a restart'

CLIENTS=$REPO/tests/clients
ANNA=("$MESH_DIR"/agents/tenantA/{root.pem,anna@site.pem,anna@site.key})
URL=tls://127.0.0.1:$(node_key $NODE nats_port)
"$CLIENTS/install.sh" python javascript
IFS=$'\t' read -r _ version NATS_SERVER < <("$REPO/run/bench/peers/install.sh" nats-2.15)
[ "$version" != - ] || die "nats-server 2.15 is missing: $NATS_SERVER"
anna object delete files --bucket --yes >/dev/null
anna stream delete log --yes >/dev/null
cat "$CLIENTS/stream-differences.toml" - >"$MESH_DIR/differences.toml" <<'END'

[[difference]]
scenario = "create_stream"
fact = ["replicas: error", "replicas: config.num_replicas"]
reason = "a cell accepts replicas, as a cluster of nats-server does"
END
check 'NATS libraries behave as with nats-server' "$CLIENTS/compare.py" --streams --no-compiled --nats-server "$NATS_SERVER" \
    --differences "$MESH_DIR/differences.toml" \
    --other-url "$URL" --other-ca "${ANNA[0]}" --other-cert "${ANNA[1]}" --other-key "${ANNA[2]}"
stop_node $NODE >/dev/null
check 'their workers finish a backlog, and resume after a restart' "$CLIENTS/python/.venv/bin/python" -B "$CLIENTS/workers.py" \
    --cell --home "$MESH_BIN" "$MESH_DIR/nodes/$NODE/node.toml" --near "$URL" "${ANNA[@]}" --far "$URL" "${ANNA[@]}" \
    --nats-server "$NATS_SERVER" --directory "$MESH_DIR" --library nats.js nats-py
check 'random operations behave as with nats-server' "$REPO/run/tests/streams_differential_test.sh" --cell --lone --seeds 0..8
summary
