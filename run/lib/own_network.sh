#!/usr/bin/env bash
# Gives a test a network and an /etc/hosts of its own, so that it can add and remove addresses. Sourced after lib/join.sh, never run.

# Address of the name site.example. Brokers with this host listen on all addresses, and differ only in their ports.
SITE_ADDRESS=192.0.2.100

# enter_own_network ARGUMENT…: runs the calling script again in new namespaces, unless it is there already.
enter_own_network() {
    [ -n "${HAS_OWN_NETWORK:-}" ] || HAS_OWN_NETWORK=1 exec unshare --net --mount "$BASH" "$0" "$@"
    ip link set lo up
}

# Needs MESH_DIR.
begin_own_names() {
    say '127.0.0.1 localhost' >"$MESH_DIR/run/hosts"
    mount --bind "$MESH_DIR/run/hosts" /etc/hosts
    add_address "$SITE_ADDRESS" site.example
}

# add_address ADDRESS NAME
add_address() {
    ip address add "$1/32" dev lo
    say "$1 $2" >>"$MESH_DIR/run/hosts"
}

# remove_address ADDRESS: its name stays, and leads nowhere.
remove_address() { ip address del "$1/32" dev lo; }

# join_site REGION/NAME PORT [OPTION…]: adds a broker of acme on the host NAME, and waits for its edge.
join_site() {
    local token
    token=$(new_token hq --broker "$1" --host site.example --tenants acme --port "$2" --nats-port "$(($2 + 2))" "${@:3}") &&
        start_broker "${1#*/}" join "$token" && eventually 20 has_edges_up "${1#*/}" 1
}

# set_hub_hosts HOST…: edits the hub's plan. Its own 'hosts' are the first.
set_hub_hosts() {
    local list
    list=$(printf '"%s", ' "$@")
    sed -i "0,/^hosts = .*/s//hosts = [$list\"localhost\"]/" "$(state_of hq)/fabric/plan.toml"
}

# names_controller FILE HOST: the certificate in this file renews at this host.
names_controller() { certificate "$1" -ext authorityInfoAccess | grep -F "https://$2:"; }

# status_has HOST PATTERN
status_has() { grep -E -- "$2" <<<"$(on "$1" status --all)"; }

# status_lacks HOST PATTERN
status_lacks() {
    local printed
    printed=$(on "$1" status --all) && finds_none -E -- "$2" <<<"$printed"
}
