#!/usr/bin/env bash
# One measurement of run/bench/links.sh --bytes, in namespaces of its own. The home is on the left, and the site on the right.
# Prints the figure of traffic.py, and for Glocal the number of bridges and the site's state at its controller.
#
#   count.sh LOAD BROKER SECONDS
set -euo pipefail
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=run/lib.sh
source "$HERE/../../lib.sh"
# shellcheck source=run/lib/netns.sh
source "$HERE/../../lib/netns.sh"
# shellcheck source=run/lib/join.sh
source "$HERE/../../lib/join.sh"
# shellcheck source=run/bench/fairness/link-lib.sh
source "$HERE/../fairness/link-lib.sh"

LOAD=$1 BROKER=$2 SECONDS_EACH=$3
VIA=netns HOSTS_HAVE_NAMESPACES=true
CHILDREN=() KEYS=()
temporary_hosts bytes
trap 'end_children "${CHILDREN[@]}"; end_hosts >&2' EXIT
trap 'exit 130' INT TERM

has_bridge() { on "${1:-right}" edges --json | jq --exit-status '.edges[0].state == "up"'; }

# start_more_ships FLAG…: further brokers on the right, each with an edge of its own. traffic.py knows their ports.
start_more_ships() {
    local number ports
    for number in 2 3 4 5; do
        ports=(--port $((32000 + 100 * number)) --nats-port $((4221 + number)))
        ip netns attach "$(netns "ship$number")" "$(<"$(broker_file right)")"
        start_broker "ship$number" join "$(new_token left --broker "plant/b$number" --host "${HOST[right]}" "${ports[@]}" "$@")"
        eventually 30 has_bridge "ship$number"
    done
}

start_glocal() {
    local token flags=()
    [[ $LOAD == @(mqtt|ships) ]] || flags+=(--site)
    [[ $BROKER != metered* ]] || flags+=(--metered)
    # No broker then answers at the UDP port that the site knows.
    [[ $BROKER != *tunnel ]] || HOST_VARIABLES+=(GLOCAL_BRIDGE_PORT=0)
    start_broker left init --host "${LINK_HOST[left]}" --tenant acme --mqtt-port 8883
    token=$(new_token left --broker plant/b1 --host "${HOST[right]}" --mqtt-port 8883 "${flags[@]}")
    start_broker right join "$token"
    token=$(new_token left --agent acme/plant/press)
    join_with "$token" right
    eventually 30 has_bridge
    [ "$LOAD" != ships ] || start_more_ships "${flags[@]}"
    KEYS=(--home-keys "$(home_of left)/contexts/keys/admin" --site-keys "$(home_of right)/contexts/keys/press")
}

# start_peer SIDE PATTERN PROGRAM: runs with the configuration on standard input, until its log has the pattern.
start_peer() {
    cat >"$MESH_DIR/$1.conf"
    exec_in "$1" "$3" -c "$MESH_DIR/$1.conf" >"$(log_file "$1")" 2>&1 </dev/null &
    say "$!" >"$(broker_file "$1")"
    eventually 30 log_has "$1" "$2"
}

# program_of PEER
program_of() { "$HERE/../peers/install.sh" "$1" | cut -f 3; }

# nats_config DOMAIN LEAFNODES
nats_config() { printf 'jetstream { domain: %s, store_dir: "%s" }\nleafnodes { %s }\n' "$1" "$MESH_DIR/$1" "$2"; }

start_nats() {
    local program
    program=$(program_of nats-2.15)
    start_peer left 'Server is ready' "$program" < <(nats_config home 'port: 7422')
    start_peer right 'JetStream using domains' "$program" < <(nats_config plant "remotes: [{ url: \"nats://${LINK_HOST[left]}:7422\" }]")
}

mosquitto_config() { printf '%s\n' 'user root' 'allow_anonymous true' 'listener 8883' "$@"; }

start_mosquitto() {
    local program
    program=$(program_of mosquitto)
    start_peer left ' running' "$program" < <(mosquitto_config)
    start_peer right ' running' "$program" < <(mosquitto_config 'connection home' "address ${LINK_HOST[left]}:8883" 'topic readings/# out 1')
}

link_open
SHAPE=()
[ "$LOAD" != thin ] || SHAPE=(--rate 0.05 --buffer 2000)
if [[ $BROKER == metered* ]]; then spoil_link cubic --nat 30 "${SHAPE[@]}"; else spoil_link cubic "${SHAPE[@]}"; fi
case $BROKER:$LOAD in
    peer:mqtt*) start_mosquitto ;;
    peer:*) start_nats ;;
    *) start_glocal ;;
esac >&2
figure=$(in_place load python3 -B "$HERE/traffic.py" "$LOAD" --seconds "$SECONDS_EACH" \
    --counters "/proc/$(<"$(broker_file left)")/net/dev" --home "${HOST[left]}" --site "${HOST[right]}" "${KEYS[@]}")
if [ "$BROKER" = peer ]; then
    say "$figure"
else
    say "$figure $(count_in_log left 'bridge up') $(on left status --json | jq --raw-output '.brokers[0].state')"
fi
