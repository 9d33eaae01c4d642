#!/usr/bin/env bash
# Helpers for meshes in network namespaces of their own: each broker in one, each edge a pair of virtual interfaces, and one
# namespace for whoever watches, with a link to every broker. Sourced by lib.sh, never run.

# Prefix of the namespaces; unique for this process, so that what is removed is our own.
NETNS_PREFIX=glocal$$

netns() { printf '%s-%s' "$NETNS_PREFIX" "$1"; }

# need_netns: network namespaces can be made here.
need_netns() {
    if ! command -v ip >/dev/null && [ "$(id -u)" -eq 0 ] && command -v apt-get >/dev/null; then
        say 'iproute2 is missing: apt-get install iproute2'
        { apt-get update -qq && apt-get install -y -qq --no-install-recommends iproute2; } >/dev/null 2>&1 || true
    fi
    command -v ip >/dev/null || die "'ip' is missing" "apt-get install iproute2"
    ip netns add "$(netns probe)" 2>/dev/null || die 'network namespaces cannot be made here' 'run as root, with CAP_SYS_ADMIN and CAP_NET_ADMIN'
    ip netns del "$(netns probe)"
}

# netns_add NAME: a namespace with its loopback up.
netns_add() {
    ip netns add "$(netns "$1")"
    ip -n "$(netns "$1")" link set lo up
}

# netns_join A B INTERFACE NETWORK: a link between two namespaces; A has NETWORK.1, B has NETWORK.2.
netns_join() {
    ip link add "$3" netns "$(netns "$1")" type veth peer name "$3" netns "$(netns "$2")"
    ip -n "$(netns "$1")" addr add "$4.1/30" dev "$3"
    ip -n "$(netns "$2")" addr add "$4.2/30" dev "$3"
    ip -n "$(netns "$1")" link set "$3" up
    ip -n "$(netns "$2")" link set "$3" up
}

# netns_join_by_tun A B HOST OPTION…: a link with the options of 'support.links tun', such as a delay. A gets the device
# 'left', and B the device 'right', both without addresses. The link's process runs in HOST, and TUN_PID is its id.
netns_join_by_tun() {
    local host input
    host=$(netns "$3")
    rm -f "$MESH_DIR"/link.{in,out}
    mkfifo "$MESH_DIR/link.in"
    ip netns exec "$host" nice -n -10 python3 -m support.links tun "${@:4}" <"$MESH_DIR/link.in" >"$MESH_DIR/link.out" &
    # shellcheck disable=SC2034 # the caller ends the process
    TUN_PID=$!
    exec {input}>"$MESH_DIR/link.in"
    wait_for 20 test -s "$MESH_DIR/link.out" || die 'the link does not start' 'it needs /dev/net/tun'
    ip -n "$host" link set left netns "$(netns "$1")"
    ip -n "$host" link set right netns "$(netns "$2")"
    ip -n "$(netns "$1")" link set left txqueuelen 10000 up
    ip -n "$(netns "$2")" link set right txqueuelen 10000 up
    echo up >&"$input"
    exec {input}>&-
}

# netns_shape NAME INTERFACE BITS_PER_S BURST_BYTES [OPTION…]: limits what the interface sends. The buffer holds a third of a
# second, as a router's does, and at least a few packets. The options are for 'tc qdisc'.
netns_shape() {
    local buffer_bytes=$(($3 / 24 > 8000 ? $3 / 24 : 8000))
    in_netns "$1" tc qdisc replace dev "$2" root "${@:5}" tbf rate "$3bit" burst "$4" limit "$buffer_bytes"
}

# in_netns NAME COMMAND…
in_netns() {
    local name=$1
    shift
    ip netns exec "$(netns "$name")" "$@"
}

# Removes every namespace of this process.
netns_clean() {
    local name
    ip netns list 2>/dev/null | awk -v prefix="$NETNS_PREFIX-" 'index($1, prefix) == 1 { print $1 }' |
        while read -r name; do ip netns del "$name" 2>/dev/null || true; done
}
