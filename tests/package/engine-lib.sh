#!/usr/bin/env bash
# A small container engine for tests: namespaces, a bridge, and DNS for the containers' names. Sourced after lib.sh and lib/netns.sh, never run.
#
# The caller sets IMAGE_ROOT, IMAGE_CONFIG and PYTHON. A container has the directory MESH_DIR/NAME, with its volume 'data' and its 'log'.

LAN=10.77.0
DNS_PID=

# enter NAME ARGUMENT…: the arguments are those of enter.py.
enter() { in_netns "$1" unshare --mount --pid --ipc --uts --fork "$PYTHON" -S "$REPO/tests/package/enter.py" "${@:2}" </dev/null; }

# Makes the namespace 'lan', which has the bridge and the server of DNS, and no way out.
start_network() {
    netns_add lan
    in_netns lan ip link add bridge0 up type bridge
    in_netns lan ip addr add "$LAN.1/24" dev bridge0
    mkdir -p "$MESH_DIR"/{etc,names}
    printf '127.0.0.1 localhost\n' >"$MESH_DIR/etc/hosts"
    printf 'nameserver %s\n' "$LAN.1" >"$MESH_DIR/etc/resolv.conf"
    ip netns exec "$(netns lan)" dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --local=/#/ \
        --hostsdir "$MESH_DIR/names" >"$MESH_DIR/dns.log" 2>&1 &
    DNS_PID=$!
    wait_for 10 grep -q started "$MESH_DIR/dns.log" || die 'dnsmasq does not start' "$(<"$MESH_DIR/dns.log")"
}

# attach NAME: gives a container a network namespace on the bridge. Engines switch IPv6 off by default.
attach() {
    netns_add "$1"
    in_netns "$1" tee /proc/sys/net/ipv6/conf/all/disable_ipv6 <<<1 >/dev/null
    ip link add eth0 netns "$(netns "$1")" type veth peer name "to-$1" netns "$(netns lan)"
    in_netns lan ip link set "to-$1" up master bridge0
    in_netns "$1" ip link set eth0 up
    mkdir -p "$MESH_DIR/$1"
}

# give_address NAME NUMBER HOST: replaces the container's address, and enters it in DNS.
give_address() {
    in_netns "$1" ip addr flush dev eth0
    in_netns "$1" ip addr add "$LAN.$2/24" dev eth0
    say "$LAN.$2 $3" >"$MESH_DIR/names/$1"
    kill -HUP "$DNS_PID"
}

# new_volume NAME: an empty volume of Docker or Podman has the owner and the mode of the image's directory.
new_volume() { cp -a "$IMAGE_ROOT/data" "$MESH_DIR/$1/data"; }

# start_container NAME ARGUMENT…: the arguments are those of resolve.py, from the platform on. The file 'status' gets the exit code.
start_container() {
    local name=$1 dir=$MESH_DIR/$1
    # A failed check may have left it running.
    kill_container "$name"
    rm -f "$dir"/{pid,status}
    "$PYTHON" "$REPO/tests/package/resolve.py" --image "$IMAGE_CONFIG" --root "$IMAGE_ROOT" --volume "$dir/data" \
        --etc "$MESH_DIR/etc" "${@:2}" >"$dir/container.json"
    (
        status=0
        enter "$name" --pid-file "$dir/pid" "$dir/container.json" >"$dir/log" 2>&1 || status=$?
        say "$status" >"$dir/status"
    ) &
    wait_for 10 test -s "$dir/pid" || die "the container '$name' does not start" "$(<"$dir/log")"
}

# inside NAME PROGRAM [ARGUMENT…]: as 'docker exec', with the container's settings, volume and network.
inside() { enter "$1" "$MESH_DIR/$1/container.json" "${@:2}"; }

# ends_with NAME CODE [SECONDS]: engines kill a container 10 s after SIGTERM.
ends_with() {
    poll_for "${3:-10}" test -s "$MESH_DIR/$1/status" || say 'it still runs'
    tail -n 5 "$MESH_DIR/$1/log"
    [ "$(cat "$MESH_DIR/$1/status")" = "$2" ]
}

# stops_with NAME CODE
stops_with() { kill -TERM "$(<"$MESH_DIR/$1/pid")" && ends_with "$@"; }

kill_container() {
    [ -s "$MESH_DIR/$1/pid" ] && [ ! -e "$MESH_DIR/$1/status" ] || return 0
    kill -KILL "$(<"$MESH_DIR/$1/pid")" || true
    wait_for 10 test -s "$MESH_DIR/$1/status" || true
}

end_containers() {
    local file
    for file in "$MESH_DIR"/*/pid; do kill_container "$(basename "${file%/pid}")"; done
    [ -z "$DNS_PID" ] || end_children "$DNS_PID"
    netns_clean
}
