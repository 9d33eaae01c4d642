#!/usr/bin/env bash
# A cell of two brokers on PostgreSQL, with a third broker for its clients. tests/cell injects the faults and checks the history.
#
# tier: default
# needs: python openssl postgres
# options: --short
# priority: 50
# release: skip
set -euo pipefail
HERE=$(dirname "${BASH_SOURCE[0]}")
# shellcheck source=run/lib.sh
source "$HERE/../lib.sh"
# shellcheck source=run/lib/postgres.sh
source "$HERE/../lib/postgres.sh"

usage() {
    cat <<'END'
usage: run/tests/cell_test.sh [--short | --rounds N [--cells N] [--idle N] | --only NAME[,NAME…] | --mqtt]

Without options, it runs one round of each fault, and then each scenario (about 2 min).
  --short      one round, in which the active broker is frozen
  --rounds N   N rounds of about 5 s, with the faults in turn, and no scenarios
  --cells N    divides the rounds among N cells that run side by side
  --idle N     gives the cell N more tenants, which store nothing
  --only       runs these faults and scenarios
  --mqtt       only sends orders with QoS 2 to stored MQTT sessions, through four changes of the active broker

Faults:    kill freeze cut-middle cut-sync cut-answer late-commit handover stop restart crash promote
Scenarios: long-freeze no-database wrong-key restore shrink move late-checkpoint unsynced

Publishes must succeed again within 5 s of a broker's failure, unless CHECK_BOUNDS=0.
END
}

ROUNDS=0 CELLS=1 IDLE=0 FIRST=0 OPTIONS=() CLIENT=python PROGRAM=tests/cell MQTT_EDITS=()
while [ $# -gt 0 ]; do
    case $1 in
        --short) OPTIONS=(--only freeze) && export CHECK_BOUNDS=0 ;;
        --only) OPTIONS=(--only "${2:?}") && shift ;;
        --mqtt)
            CLIENT=mqtt PROGRAM=tests/mqtt/judge/takeovers.py
            MQTT_EDITS=(-e '/^nats_port =/a mqtt_port = 0')
            ;;
        --rounds) ROUNDS=${2:?} && shift ;;
        --cells) CELLS=${2:?} && shift ;;
        --idle) IDLE=${2:?} && shift ;;
        # The number of the first round, so that cells side by side begin with different faults.
        --first) FIRST=${2:?} && shift ;;
        -h | --help) usage && exit 0 ;;
        *) usage >&2 && exit 2 ;;
    esac
    shift
done
[[ $ROUNDS$FIRST$IDLE =~ ^[0-9]+$ && $CELLS =~ ^[1-9][0-9]*$ && ($CELLS -eq 1 || $CELLS -le $ROUNDS) ]] || { usage >&2 && exit 2; }
need_binary
"$REPO/tests/clients/install.sh" "$CLIENT"

if [ "$CELLS" -gt 1 ]; then
    pids=()
    for ((cell = 0; cell < CELLS; cell++)); do
        first=$((ROUNDS * cell / CELLS))
        "${BASH_SOURCE[0]}" --idle "$IDLE" --first "$first" --rounds "$((ROUNDS * (cell + 1) / CELLS - first))" > >(sed -u "s/^/cell $cell: /") 2>&1 &
        pids+=("$!")
    done
    for cell in "${!pids[@]}"; do
        if wait "${pids[$cell]}"; then pass "cell $cell"; else fail "cell $cell"; fi
    done
    summary
    exit
fi
[ "$ROUNDS" -eq 0 ] || OPTIONS=(--rounds "$ROUNDS" --first "$FIRST")

stop_databases() { postgres_stop "$MESH_DIR/db0" immediate && postgres_stop "$MESH_DIR/db1" immediate; }

temporary_mesh cell
trap 'end_test stop_databases' EXIT
postgres_create "$MESH_DIR/db0" 'shared_buffers = 16MB' || die 'PostgreSQL did not start'
postgres_directory "$MESH_DIR/db1"

# Each broker reaches each of the two clusters through a port of the proxy.
mapfile -t PORTS < <(free_ports 4)
sed -e '' "${MQTT_EDITS[@]}" "$REPO/mesh-configs/cell/fabric.toml" >"$MESH_DIR/plan.toml"
plan_with_free_ports "$MESH_DIR/plan.toml" | sed \
    -e "0,/db.example.com/ s/db.example.com/127.0.0.1:${PORTS[0]},127.0.0.1:${PORTS[1]}/" \
    -e "s/db.example.com/127.0.0.1:${PORTS[2]},127.0.0.1:${PORTS[3]}/" \
    -e "s|/etc/glocal/database-ca.pem|$MESH_DIR/db0/ca.pem|" \
    -e "s|/etc/glocal/database-password|$MESH_DIR/db0/password|" \
    -e "s|/etc/glocal|$MESH_DIR|" >"$MESH_DIR/fabric.toml"
for tenant in quiet $(seq --format 'idle%.0f' "$IDLE"); do
    printf '\n[[tenant]]\nid = "%s"\nregions = ["site"]\nhome = ["site/a", "site/b"]\n' "$tenant"
done >>"$MESH_DIR/fabric.toml"
printf '\n[[agent]]\nname = "app"\nregion = "site"\ntenant = "quiet"\n' >>"$MESH_DIR/fabric.toml"
make_fabric

export MESH_BIN MESH_DIR
if "$REPO/tests/clients/$CLIENT/.venv/bin/python" -B "$REPO/$PROGRAM" "${OPTIONS[@]}"; then
    pass 'the cell keeps its promises'
else
    fail 'the cell keeps its promises'
fi
summary
