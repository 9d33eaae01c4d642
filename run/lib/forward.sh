#!/usr/bin/env bash
# Helpers for the test and the benchmark of 'glocal forward'. Sourced after lib/join.sh, never run.
#
# Each fabric comes from its own 'init', on the host of its name, where the current context is that of its administrator. The forwards
# run on the host GATE, which has a context for each fabric.

GATE=gate
# The binary of the forwards. MESH_BIN is that of the brokers and all other commands.
FORWARD_BIN=$(realpath -m "${FORWARD_BIN:-$MESH_BIN}")
# Port of the native clients of each fabric. MQTT has the fourth after it.
declare -A PORT=()

# start_fabric HOST ADDRESS TENANT…: the first tenant has the agent 'gate', whose context on the host GATE has the name HOST.
start_fabric() {
    local host=$1 port tenant options=()
    port=$(free_broker_port)
    # shellcheck disable=SC2034 # the test uses it
    PORT[$host]=$port
    for tenant in "${@:3}"; do options+=(--tenant "$tenant"); done
    start_broker "$host" init --host "$2" --port "$port" --nats-port "$((port + 2))" --enroll-port "$((port + 3))" \
        --mqtt-port "$((port + 4))" "${options[@]}" && join_gate "$host" "$3/hq/gate" "$host"
}

# join_gate HOST TENANT/REGION/AGENT CONTEXT
join_gate() {
    local token
    token=$(new_token "$1" --agent "$2") && join_with "$token" "$GATE" --name "$3" &&
        { [ "$GATE" = "$3" ] || cp "$MESH_DIR/run/$GATE.joined" "$MESH_DIR/run/$3.joined"; }
}

# start_forward NAME OPTION…: runs until stop_subscriber NAME.
start_forward() { MESH_BIN=$FORWARD_BIN in_background "$1" "$GATE" forward "${@:2}"; }

# forward_all OPTION…: ends when no message is left.
forward_all() { MESH_BIN=$FORWARD_BIN on "$GATE" forward --until-empty "$@"; }

# stored HOST STREAM [OPTION…]: prints the number of messages.
stored() { on "$1" stream info "${@:2}" --json | head -n 1 | jq '.state.messages'; }

# has_stored COUNT HOST STREAM [OPTION…]
has_stored() { same "$(stored "${@:2}")" "$1"; }
