#!/usr/bin/env bash
# Starts a mesh on this machine: its certificates and signed bundle when they are missing, then one process per broker.
set -euo pipefail
CHOSEN_BIN=${MESH_BIN:-}
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"
if [ -z "$CHOSEN_BIN" ] && [ ! -x "$MESH_BIN" ]; then MESH_BIN=$TARGET_DIR/debug/glocal; fi

usage() {
    cat <<'END'
usage: run/mesh-up.sh [NAME] [--dir DIR] [--plan FILE] [--dynamic]

  NAME         a plan in mesh-configs:
                 two-region   a global and two regions (the default)
                 single       one broker
                 two-global   two globals, each with a region
                 ring         five brokers in a ring
                 tiers        two globals, a relay and two sites (docs/start/tiers.md)
  --dir DIR    where certificates, state, logs and pid files go (run/.state/NAME)
  --plan FILE  a plan of your own
  --dynamic    free ports instead of the plan's

The directory keeps a copy of the plan, DIR/fabric.toml. Edit that copy to change the mesh.
MESH_BIN names another binary than target/release/glocal or, without it, target/debug/glocal.
run/mesh-down.sh ends the mesh.
END
}

NAME=
PLAN=
DYNAMIC=false
MESH_DIR=
while [ $# -gt 0 ]; do
    case $1 in
        --dir) MESH_DIR=${2:?--dir needs a directory} && shift ;;
        --plan) PLAN=${2:?--plan needs a file} && shift ;;
        --dynamic) DYNAMIC=true ;;
        -h | --help) usage && exit 0 ;;
        -* | */* | .*) usage >&2 && exit 2 ;;
        *) NAME=$1 ;;
    esac
    shift
done
# Without a name or a plan, a used directory starts whichever mesh it has.
IS_PLAN_CHOSEN=false
[ -z "$NAME$PLAN" ] || IS_PLAN_CHOSEN=true
NAME=${NAME:-two-region}
if [ -z "$PLAN" ]; then
    case $NAME in
        single) PLAN=$REPO/mesh-configs/single.fabric.toml ;;
        cell) die "the plan 'cell' needs your PostgreSQL database" 'adapt a copy as docs/operate/cell.md describes, and pass it with --plan' ;;
        *) PLAN=$REPO/mesh-configs/$NAME/fabric.toml ;;
    esac
fi
[ -f "$PLAN" ] || die "there is no plan '$PLAN'" "'run/mesh-up.sh --help' lists the examples"
MESH_DIR=${MESH_DIR:-$REPO/run/.state/$NAME}
need_binary
mkdir -p "$MESH_DIR/run"
MESH_DIR=$(cd "$MESH_DIR" && pwd)

for file in "$MESH_DIR"/run/*.pid; do
    if [ -e "$file" ] && alive "$file" && is_node "$file"; then
        die "the mesh in '$MESH_DIR' is running already" "run/mesh-down.sh --dir '$MESH_DIR'"
    fi
done

# The plan is kept with what was made of it, so that the next start finds the same ports.
KEPT=$MESH_DIR/fabric.toml
# The plan as it was given, before other ports or edits.
ORIGINAL=$MESH_DIR/run/original.toml
DYNAMIC_MARK=$MESH_DIR/run/has-free-ports
is_another_plan() { $IS_PLAN_CHOSEN && ! cmp -s "$PLAN" "$KEPT" && ! cmp -s "$PLAN" "$ORIGINAL"; }
was_never_applied() { [ -e "$ORIGINAL" ] && [ ! -d "$MESH_DIR/nodes" ]; }

if [ ! -e "$KEPT" ] || { is_another_plan && was_never_applied; }; then
    cat "$PLAN" >"$ORIGINAL"
    cp "$ORIGINAL" "$KEPT"
    rm -f "$DYNAMIC_MARK"
elif is_another_plan; then
    die "the mesh in '$MESH_DIR' was made from another plan than '$PLAN'" \
        "choose a new --dir, or delete this one; to change this mesh, edit '$KEPT' and pass only --dir"
else
    say "Starting the existing mesh from '$KEPT'."
fi
if $DYNAMIC && [ ! -e "$DYNAMIC_MARK" ]; then
    plan_with_free_ports "$KEPT" >"$KEPT.new"
    mv "$KEPT.new" "$KEPT"
    touch "$DYNAMIC_MARK"
fi
make_fabric

mapfile -t NODES < <(nodes)
for node in "${NODES[@]}"; do start_node "$node"; done
for node in "${NODES[@]}"; do
    if ! await_node "$node"; then
        stop_mesh >&2
        die "$node did not start; its last lines are above" "the whole log: $(log_file "$node")"
    fi
done
for node in "${NODES[@]}"; do
    wait_for 20 bridged "$node" || say "warning: an edge of $node is not up yet; see $(log_file "$node")"
done

printf '\n%-24s %-8s %-22s %-22s %-22s %s\n' NODE PID CLIENTS NATS METRICS LOG
for node in "${NODES[@]}"; do
    address=$(node_key "$node" listen_address)
    nats=$(node_key "$node" nats_port)
    printf '%-24s %-8s %-22s %-22s %-22s %s\n' "$node" "$(cat "$(pid_file "$node")")" \
        "$address:$(node_key "$node" broker_port)" "${nats:+$address:$nats}" "$(node_key "$node" ops_listen)" "$(log_file "$node")"
done

# A context for each agent, at the broker of its region, so that no certificate need be typed.
node_of() {
    local node
    for node in "${NODES[@]}"; do
        [ "$(node_key "$node" regionname)" = "$1" ] && printf '%s' "$node" && return
    done
    printf '%s' "${NODES[0]}"
}

# context_name TENANT NAME REGION: the client's name. If several clients have it, the region is added, and then the tenant.
context_name() {
    local same_name=("$MESH_DIR"/agents/*/"$2"@*.pem) same_region=("$MESH_DIR"/agents/*/"$2@$3.pem")
    if [ ${#same_name[@]} -eq 1 ]; then
        say "$2"
    elif [ ${#same_region[@]} -eq 1 ]; then
        say "$2-$3"
    else
        say "$2-$3-$1"
    fi
}

export GLOCAL_CONFIG_DIR=$MESH_DIR/contexts
declare -A IS_TAKEN=()
TRY=
context=
for certificate in "$MESH_DIR"/agents/*/*@*.pem; do
    [ -e "$certificate" ] || continue
    who=$(basename "$certificate" .pem)
    tenant=$(basename "$(dirname "$certificate")")
    context=$(context_name "$tenant" "${who%%@*}" "${who##*@}")
    # Names may contain hyphens, so a composed name can equal that of another client.
    while [ -n "${IS_TAKEN[$context]:-}" ]; do context+=-2; done
    IS_TAKEN[$context]=true
    "$MESH_BIN" context add "$context" --force --server "127.0.0.1:$(node_key "$(node_of "${who##*@}")" broker_port)" \
        --root "$(dirname "$certificate")/root.pem" --cert "$certificate" --key "${certificate%.pem}.key"
    # The first agent that is no superuser is the one to try.
    grep -q "^superusers.*\"$tenant\"" "$KEPT" || TRY=${TRY:-$context}
done
TRY=${TRY:-$context}

cat <<END

Prepare each terminal:
  export GLOCAL_CONFIG_DIR='$GLOCAL_CONFIG_DIR'
  alias glocal="'$MESH_BIN'"
END
if [ -z "$TRY" ]; then
    say 'The plan has no [[agent]], so there are no contexts for clients.'
else
    cat <<END
Send a message:
  glocal context list
  glocal whoami --context $TRY
  glocal sub --context $TRY 'orders.>'
  glocal pub --context $TRY orders.new hello
END
fi
# Without --dir, these commands look for the broker of 'glocal init'.
STATE=$MESH_DIR/nodes/${NODES[0]}/state
cat <<END
Watch the broker ${NODES[0]}, or put another NODE into the path:
  glocal status --dir '$STATE'
  glocal top --dir '$STATE'
  glocal page --dir '$STATE'
Stop the mesh:
  '$REPO/run/mesh-down.sh' --dir '$MESH_DIR'
END
