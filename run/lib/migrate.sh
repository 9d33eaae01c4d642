#!/usr/bin/env bash
# Helpers for moves from a nats-server. Sourced after lib/join.sh, never run. end_hosts ends the processes that they start.

PYTHON=$REPO/tests/clients/python/.venv/bin/python

# Installs nats-py and nats-server 2.15, and sets NATS_SERVER.
need_nats() {
    local version
    "$REPO/tests/clients/install.sh" python >/dev/null
    IFS=$'\t' read -r _ version NATS_SERVER < <("$REPO/run/bench/peers/install.sh" nats-2.15)
    [ "$version" != - ] || die "nats-server 2.15 is missing: $NATS_SERVER"
}

# spawn NAME COMMAND…: as in_background, for any program.
spawn() {
    local base=$MESH_DIR/run/$1
    "${@:2}" >"$base.out" 2>"$base.err" </dev/null &
    say "$!" >"$base.sub"
    disown
}

# start_nats NAME PORT CONFIGURATION [SETTINGS_OF_JETSTREAM]: starts a nats-server on loopback. Its store is MESH_DIR/NAME.
start_nats() {
    local config=$MESH_DIR/run/$1.conf
    printf 'listen: "127.0.0.1:%s"\njetstream { store_dir: "%s"\n%s }\n%s\n' "$2" "$MESH_DIR/$1" "${4:-}" "$3" >"$config"
    : >"$MESH_DIR/run/$1.err"
    spawn "$1" "$NATS_SERVER" -c "$config"
    eventually 20 has_said "$1" 'Server is ready'
}

# The clients. Their usage is in this file.
CLIENTS=("$PYTHON" -B "$REPO/tests/clients/python/migrate.py")
clients() { timeout "$CLIENT_SECONDS_MAX" "${CLIENTS[@]}" "$@"; }

# used HOST FIELD: prints a figure of 'stream usage' for the tenant of the host's agent. Closed streams count, too.
used() { on "$1" stream usage --json | jq ".$2"; }
