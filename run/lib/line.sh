#!/usr/bin/env bash
# Puts one broker of a mesh behind a shaped line, which all its edges then share. Needs root. Sourced by lib.sh, never run.
#
#   inside: that broker ── router: a token bucket for each direction ── outside: all other brokers
#
# Each of the three is a network namespace. The buckets are in the router, so that a sender sees a full buffer only as
# delay and loss. The plan keeps its loopback addresses: the helpers of lib.sh enter the namespace of their broker, and so
# clients and metrics stay off the line. Rates are bits of IP packets per second. 'up' is the direction from the broker.

# The broker behind the line. It is empty while there is no line.
LINE_NODE=
# A further broker on its side of the line, whose edge does not cross the line. Set it before start_node.
LINE_NEIGHBOUR=
# The process that delays the packets, if the line has a round trip.
LINE_DELAY_PID=
# Address of each side, as the other side dials it.
declare -gA LINE_HOST=([inside]=10.77.0.2 [outside]=10.77.1.2)
# The router's interface for each direction.
declare -gA LINE_INTERFACE=()

has_line() { [ -n "$LINE_NODE" ]; }

# open_line NODE UP_BITS_PER_S DOWN_BITS_PER_S [ROUND_TRIP_MS]: call it after make_fabric, and before start_node.
open_line() {
    local side round_trip_ms=${4:-0} far_interface=uplink
    ! has_line || die "$LINE_NODE is already behind a line" 'call close_line first'
    [ -e "$MESH_DIR/nodes/$1/node.toml" ] || die "the mesh has no node '$1'" 'call make_fabric first'
    [[ $round_trip_ms =~ ^(0|[1-9][0-9]*)$ ]] || die "'$round_trip_ms' is no whole number of milliseconds"
    need_netns
    need_tool tc iproute2
    LINE_NODE=$1
    LINE_INTERFACE=([up]=uplink [down]=downlink)
    for side in inside router outside; do netns_add "line-$side"; done
    in_netns line-router tee /proc/sys/net/ipv4/ip_forward <<<1 >/dev/null
    netns_join line-router line-inside downlink 10.77.0
    if [ "$round_trip_ms" -eq 0 ]; then
        netns_join line-router line-outside uplink 10.77.1
    else
        # Many kernels lack netem.
        netns_join_by_tun line-router line-outside line-router --rate 0 --rtt "$round_trip_ms"
        LINE_DELAY_PID=$TUN_PID LINE_INTERFACE[up]=left far_interface=right
        ip -n "$(netns line-router)" addr add 10.77.1.1/30 dev left
        ip -n "$(netns line-outside)" addr add 10.77.1.2/30 dev right
    fi
    route_over_line inside downlink
    route_over_line outside "$far_interface"
    shape_line "$2" "$3"
}

# route_over_line SIDE INTERFACE
route_over_line() {
    # With segmentation offload, the router would queue and drop whole batches of packets.
    ip -n "$(netns "line-$1")" link set "$2" gso_max_segs 1
    ip -n "$(netns "line-$1")" route add default via "${LINE_HOST[$1]%.2}.1"
}

# shape_line UP_BITS_PER_S DOWN_BITS_PER_S: sets the rates, also under traffic.
shape_line() {
    local direction rate options
    local -A rates=([up]=$1 [down]=$2)
    for direction in up down; do
        rate=${rates[$direction]}
        [[ $rate =~ ^[1-9][0-9]*$ ]] || die "'$rate' is no whole number of bits per second"
        options=(handle 1:)
        # The Ethernet header does not count. A TUN device has none.
        [ "${LINE_INTERFACE[$direction]}" = left ] || options+=(stab overhead -14)
        # The burst is 5 ms of the rate, and at least two packets.
        netns_shape line-router "${LINE_INTERFACE[$direction]}" "$rate" "$((rate / 1600 > 3000 ? rate / 1600 : 3000))" "${options[@]}"
    done
}

# police_line BITS_PER_S: lets the line pass bursts of 30 ms, and drop the rest, with a buffer of only two packets.
police_line() {
    local direction
    for direction in up down; do
        in_netns line-router tc qdisc change dev "${LINE_INTERFACE[$direction]}" root handle 1: \
            tbf rate "$1bit" burst "$(($1 * 30 / 8000 + 1500))" limit 3100
    done
}

# split_line NODE:BITS_PER_S…: gives the edge of each of these brokers a link of its own, in place of the shared line.
split_line() {
    local direction link class port
    local -A port_of=([up]=dport [down]=sport)
    for direction in up down; do
        local device=(dev "${LINE_INTERFACE[$direction]}")
        in_netns line-router tc qdisc replace "${device[@]}" root handle 2: htb
        class=0
        for link in "$@"; do
            class=$((class + 1)) port=$(node_key "${link%:*}" bridge_port)
            in_netns line-router tc class add "${device[@]}" parent 2: classid "2:$class" htb rate "${link#*:}bit" quantum 1500
            in_netns line-router tc qdisc add "${device[@]}" parent "2:$class" bfifo limit "$((${link#*:} / 24))"
            in_netns line-router tc filter add "${device[@]}" parent 2: protocol ip \
                u32 match ip "${port_of[$direction]}" "$port" 0xffff flowid "2:$class"
        done
    done
}

# line_counters up|down: prints the bytes and the packets that the line has carried, and the packets that it has dropped.
line_counters() {
    in_netns line-router tc -s qdisc show dev "${LINE_INTERFACE[$1]}" |
        awk '$1 == "Sent" && !found++ { print $2, $4, $7 + 0 } END { exit !found }'
}

# Removes the line, if there is one. Stop the brokers first.
close_line() {
    local side
    has_line || return 0
    [ -z "$LINE_DELAY_PID" ] || end_children "$LINE_DELAY_PID"
    for side in inside router outside; do ip netns del "$(netns "line-$side")" 2>/dev/null || true; done
    LINE_NODE='' LINE_NEIGHBOUR='' LINE_DELAY_PID=''
}

# line_netns NODE: prints the name of the broker's namespace.
line_netns() { if [[ $1 == "$LINE_NODE" || $1 == "$LINE_NEIGHBOUR" ]]; then netns line-inside; else netns line-outside; fi; }

# set_via NODE: sets the caller's array 'via' to the words that run a command in the broker's network.
# shellcheck disable=SC2034
set_via() {
    via=()
    if has_line; then via=(ip netns exec "$(line_netns "$1")"); fi
}

# point_over_line NODE: replaces the host in each address that this broker dials across the line.
point_over_line() {
    local config=$MESH_DIR/nodes/$1/node.toml edges='' host=${LINE_HOST[outside]}
    [ "$1" != "$LINE_NEIGHBOUR" ] || return 0
    if [ "$1" != "$LINE_NODE" ]; then
        edges="\\|^peer = \"$(node_key "$LINE_NODE" regionname)/$(node_key "$LINE_NODE" agentname)\"|,/^\$/"
        host=${LINE_HOST[inside]}
    fi
    sed -i -E "$edges { /^addresses = /s#(\"|//)[^\"/]+(:[0-9]+\")#\\1$host\\2#g }" "$config"
}
