#!/usr/bin/env bash
# The star of lib/star.sh as leaf nodes of nats-server, with the same ports and certificates. Each tenant is an account, and
# so has a TCP connection of its own on each edge. nats-server has no weights. Sourced after lib/star.sh, never run.

LEAF_ACCOUNTS=(heavy light quiet)
LEAF_PIDS=()

# Needs an open line.
start_leaves() {
    local node via
    mkdir -p "$MESH_DIR/run"
    for node in $HUB $(nodes | grep -vx "$HUB"); do
        leaf_config "$node" >"$MESH_DIR/nodes/$node/nats.conf"
        set_via "$node"
        "${via[@]}" setsid "$NATS_SERVER_BIN" --config "$MESH_DIR/nodes/$node/nats.conf" >"$(log_file "$node")" 2>&1 </dev/null &
        LEAF_PIDS+=("$!")
        echo "$!" >"$(pid_file "$node")"
        wait_for 20 logged "$node" 'Server is ready' || die "nats-server does not start: $(tail -n 3 "$(log_file "$node")")"
    done
    wait_for 120 has_all_leaves || die 'the leaf nodes do not connect'
}

# leaf_config NODE
leaf_config() {
    local folder=$MESH_DIR/nodes/$1 account files options
    files="cert_file: \"$folder/node.pem\", key_file: \"$folder/node.key\", ca_file: \"$folder/root.pem\""
    # Many handshakes at once outlast the default timeouts on a slow line.
    options="compression: off, tls: { $files, timeout: 60 }"
    say "server_name: $1"
    say "listen: \"127.0.0.1:$(node_key "$1" nats_port)\""
    say "http: \"$(node_key "$1" ops_listen)\""
    say "tls: { $files, verify_and_map: true }"
    say 'accounts: {'
    for account in "${LEAF_ACCOUNTS[@]}"; do
        say "  $account: { users: [{ user: \"CN=app,OU=hub,O=$account\" }, { user: $account, password: $account }] }"
    done
    say '}'
    if [ "$1" = "$HUB" ]; then
        say "leafnodes: { port: $(node_key "$1" bridge_port), no_advertise: true, authorization: { timeout: 60 }, $options }"
        return
    fi
    say 'leafnodes: { remotes: ['
    for account in "${LEAF_ACCOUNTS[@]}"; do
        say "  { account: $account, url: \"tls://$account:$account@${LINE_HOST[inside]}:$(node_key "$HUB" bridge_port)\","
        say "    first_info_timeout: \"60s\", $options }"
    done
    say '] }'
}

has_all_leaves() {
    # shellcheck disable=SC2034 # http_get reads it
    local HTTP_VIA=(in_netns line-inside) count=$(((${#LEAF_PIDS[@]} - 1) * ${#LEAF_ACCOUNTS[@]}))
    grep -E "\"leafnodes\": *$count," <<<"$(http_get "$(node_key "$HUB" ops_listen)" /leafz)"
}

# Prints the number of connections that the hub has closed or lost.
leaf_ends() { grep -c 'Leafnode connection closed' "$(log_file "$HUB")" || true; }

kill_leaves() {
    local pid
    for pid in "${LEAF_PIDS[@]}"; do { kill -KILL "$pid" && wait "$pid"; } 2>/dev/null || true; done
    LEAF_PIDS=()
}
