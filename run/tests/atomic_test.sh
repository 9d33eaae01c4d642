#!/usr/bin/env bash
# Atomic batches with Glocal-Acks, while the home is killed. tests/clients/atomic.py has the workers and the checks.
#
# tier: complete
# needs: python
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/postgres.sh
source "$REPO/run/lib/postgres.sh"

usage() {
    cat <<'END_OF_USAGE'
usage: run/tests/atomic_test.sh [--cell] [--rounds N]

Workers take jobs, and store their results as atomic batches with Glocal-Acks, over NATS and over HTTP. Each round ends with a kill -9
of the home. Afterwards each batch is stored whole and contiguous or not at all, each confirmed batch is stored, and a job is gone
exactly if its batch is stored.

  --cell    the home is a cell on PostgreSQL, so each restart is a takeover
  --rounds  number of kills (default: 5)

Example: TEST_SEED=7 run/tests/atomic_test.sh --cell --rounds 50

TEST_SEED chooses the batches and the moments of the kills. MESH_BIN names another binary than target/release/glocal.
END_OF_USAGE
}

IS_CELL=
ROUNDS=5
while [ $# -gt 0 ]; do
    case $1 in
        -h | --help) usage && exit 0 ;;
        --cell) IS_CELL=1 ;;
        --rounds)
            [[ ${2:-} =~ ^[1-9][0-9]*$ ]] || { usage >&2 && exit 2; }
            ROUNDS=$2
            shift
            ;;
        *) usage >&2 && exit 2 ;;
    esac
    shift
done
need_binary

temporary_mesh atomic
HOME_IN_PLAN='"global/broker"'
STORE_KEYS=
if [ -n "$IS_CELL" ]; then
    need_tool openssl
    trap 'end_test postgres_stop "$MESH_DIR/db" immediate' EXIT
    # Only the broker is killed, so the database needs no syncs.
    postgres_create "$MESH_DIR/db" 'fsync = off'
    HOME_IN_PLAN="[$HOME_IN_PLAN]"
    STORE_KEYS=$(postgres_keys "$MESH_DIR/db")
fi
cat >"$MESH_DIR/plan.toml" <<END_OF_PLAN
fabric = "atomic"
operator = "operator"
[[region]]
name = "global"
[[node]]
name = "global/broker"
role = "global"
hosts = ["127.0.0.1"]
nats_port = 0
http_port = 0
$STORE_KEYS
[[tenant]]
id = "tenantA"
regions = ["global"]
home = $HOME_IN_PLAN
[[agent]]
name = "alice"
region = "global"
tenant = "tenantA"
END_OF_PLAN
plan_with_free_ports "$MESH_DIR/plan.toml" >"$MESH_DIR/fabric.toml"
make_fabric
NODE=$MESH_DIR/nodes/global-broker/node.toml
if [ -n "$IS_CELL" ]; then check 'the cell is set up' "$MESH_BIN" stream init -c "$NODE"; fi

checks python3 -B "$REPO/tests/clients/atomic.py" --glocal "$MESH_BIN" --node "$NODE" --log "$MESH_DIR/glocal.log" \
    --nats-port "$(node_key global-broker nats_port)" --http-port "$(node_key global-broker http_port)" \
    --agent "$MESH_DIR/agents/tenantA/alice@global" --rounds "$ROUNDS" --seed "$TEST_SEED"
summary
