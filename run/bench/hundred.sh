#!/usr/bin/env bash
# Measures what one site pays for the others. Each site is a real broker with three MQTT devices, and is set up as in docs/start/factory.md.
# The metered site 'ship' and the usual site 'shop' have links of their own, whose interfaces count the bytes.
#
# tier: complete
# needs: jq ip namespaces mosquitto
# options: --short
# priority: -10
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/netns.sh
source "$REPO/run/lib/netns.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

usage() {
    cat <<'END'
usage: run/bench/hundred.sh [--short] [--unconfined] [--sites 'N…'] [--idle SECONDS]

Grows a fabric to each number of sites, by default '10 100', and prints a table for each. Needs root. MESH_BIN names another binary.

  --unconfined   leaves confine_sites out of the tenant's file
  --idle         length of the idle time from which a day is estimated; 120 by default. Some exchanges of a metered edge come only every
                 10 or 20 minutes, so its day needs 1200
  --short        has three sites and short pauses, and so only shows that the script works

Bytes are those of IP packets in both directions. Those of an event are what the link carries in addition to its idle traffic.
END
}

STEPS=(10 100) MODE=confined IDLE_S=120 QUIET_S=15 READINGS=30
while [ $# -gt 0 ]; do
    case $1 in
        --short) STEPS=(3) IDLE_S=1 QUIET_S=1 READINGS=1 ;;
        --unconfined) MODE=unconfined ;;
        --sites) read -ra STEPS <<<"$2" && shift ;;
        --idle) IDLE_S=$2 && shift ;;
        -h | --help) usage && exit 0 ;;
        *) usage >&2 && exit 2 ;;
    esac
    shift
done
need_tool mosquitto_sub mosquitto-clients
need_tool tc iproute2
need_netns
temporary_hosts hundred
HOSTS_HAVE_NAMESPACES=true
RUN=$MESH_DIR/run
HUB=10.87.0.1
DEVICES=(press-1 press-2 press-3)
SUBSCRIPTIONS=10
declare -A MQTT_PORT

# All other hosts share the hub's namespace.
netns() { if [[ $1 == ship || $1 == shop ]]; then printf '%s-%s' "$NETNS_PREFIX" "$1"; else printf '%s-hq' "$NETNS_PREFIX"; fi; }

# add_link SITE NETWORK
add_link() {
    netns_add "$1"
    in_netns "$1" sysctl -qw net.ipv6.conf.default.disable_ipv6=1
    netns_join hq "$1" "$1" "$2"
    ip -n "$(netns "$1")" route add default via "$2.1"
    # The counters would miss the headers of packets that the kernel hands over as one.
    ip -n "$(netns hq)" link set "$1" gso_max_segs 1
    ip -n "$(netns "$1")" link set "$1" gso_max_segs 1
}

# bytes_of SITE: without the 14 bytes of Ethernet in each packet.
bytes_of() { ip -n "$(netns "$1")" -s -j link show "$1" | jq '.[0].stats64 | .rx.bytes + .tx.bytes - 14 * (.rx.packets + .tx.packets)'; }

# as_device SITE DEVICE PROGRAM ARGUMENT…: runs a client of Mosquitto in place of this shell.
as_device() {
    local keys=$RUN/devices/$1/$2
    exec ip netns exec "$(netns "$1")" "$3" -h 127.0.0.1 -p "${MQTT_PORT[$1]}" -q 1 \
        --cafile "$keys/root.pem" --cert "$keys/agent.pem" --key "$keys/agent.key" "${@:4}"
}

# add_site NAME [OPTION…]
add_site() {
    local site=$1 token device
    MQTT_PORT[$site]=$(free_ports 1)
    token=$(broker_token "$site/$site" acme --site --root-key "$RUN/root.key" --mqtt-port "${MQTT_PORT[$site]}" "${@:2}") || return 1
    start_broker "$site" join "$token" || return 1
    on hq enrol "acme/$site" "$RUN/devices.csv" --out "$RUN/devices/$site" || return 1
    for device in "${DEVICES[@]}"; do
        as_device "$site" "$device" mosquitto_sub -c -i "$device" -k 600 -t "orders/$site/$device/#" >/dev/null 2>&1 </dev/null &
        say "$!" >"$RUN/$site-$device.sub"
        disown
    done
    # A site learns the subscriptions of others only while it has a publisher.
    (as_device "$site" press-1 mosquitto_pub -k 600 -t "readings/$site/press-1" -l) <"$RUN/silence" >/dev/null 2>&1 &
    say "$!" >"$RUN/$site-publisher.sub"
    disown
}

# The port of the metrics is out of this shell's reach.
has_edges_up() { same "$(on "$1" edges --json | jq '[.edges[] | select(.state == "up")] | length')" "$2"; }

is_settled() { has_edges_up hq "$SITES" && [[ $(on hq status | sed -n 1p) == *": $((SITES + 1)) ok" ]]; }

hub_memory_kib() { process_kib "$(<"$(broker_file hq)")" RssAnon; }

hub_ticks() { awk '{ print $14 + $15 }' "/proc/$(<"$(broker_file hq)")/stat"; }

# cost SITE COMMAND…: sets COST to the bytes of the command and of the quiet time after it.
cost() {
    local site=$1 before began
    before=$(bytes_of "$site") began=$(now_ms)
    must "$2" "${@:2}"
    sleep "$QUIET_S"
    COST=$(($(bytes_of "$site") - before - IDLE_DAY[$site] * ($(now_ms) - began) / 86400000))
}

row() { printf '| %s | %s |\n' "$1" "$2"; }

measure_idle() {
    local site
    declare -A before
    for site in ship shop; do before[$site]=$(bytes_of "$site"); done
    sleep "$IDLE_S"
    for site in ship shop; do IDLE_DAY[$site]=$((($(bytes_of "$site") - before[$site]) * 86400 / IDLE_S)); done
}

subscribe_elsewhere() {
    local number
    for ((number = 0; number < SUBSCRIPTIONS; number++)); do
        (as_device shop press-2 mosquitto_sub -c -i "further-$SITES" -E -t "orders/shop/press-2/$SITES/$number") || return 1
    done
}

revoke_elsewhere() { on hq enrol acme/shop <(printf 'name\nlost-%s\n' "$SITES") --out "$RUN/lost" && on hq revoke --agent "acme/shop/lost-$SITES" --yes; }

send_readings() {
    local number
    for ((number = 0; number < READINGS; number++)); do say "{\"bar\": 7.$number}" && sleep 1; done |
        (as_device shop press-3 mosquitto_pub -t readings/shop/press-3 -l)
}

restart_hub() {
    local began=$SECONDS
    stop_broker hq KILL
    start_broker hq && eventually 180 has_edges_up hq "$SITES" && eventually 180 is_settled || return 1
    SETTLED_S=$((SECONDS - began))
}

# Prints the number of bridges that the site needs after a restart behind 128 kbit/s.
slow_start() {
    local host before
    for host in hq shop; do in_netns "$host" tc qdisc add dev shop root tbf rate 128kbit burst 3kb latency 1s; done
    before=$(count_in_log shop 'bridge up')
    stop_broker shop
    start_broker shop >&2 && eventually 120 has_edges_up shop 1 >&2 && sleep $((4 * QUIET_S))
    for host in hq shop; do in_netns "$host" tc qdisc del dev shop root; done
    say $(($(count_in_log shop 'bridge up') - before))
}

measure() {
    local closes
    declare -A IDLE_DAY
    must "$SITES sites settle" eventually 300 is_settled
    # A broker follows a new list for a minute, and brings the keys of others after one.
    sleep $((5 * QUIET_S))
    measure_idle
    say "The hub holds $(hub_memory_kib) KiB of memory for $SITES idle sites."
    printf '\n| one site among %d, %s | bytes |\n| --- | --- |\n' "$SITES" "$MODE"
    row 'metered: an idle day' "${IDLE_DAY[ship]}"
    row 'usual: an idle day' "${IDLE_DAY[shop]}"
    cost ship subscribe_elsewhere
    row 'metered: a device subscribes to its own orders at another site' $((COST / SUBSCRIPTIONS))
    cost ship revoke_elsewhere
    row 'metered: a device is revoked at another site' "$COST"
    cost shop send_readings
    row 'usual: each reading at one a second, with the idle traffic' $((COST / READINGS + IDLE_DAY[shop] / 86400))
    closes=$(cat "$RUN"/*.log | grep -c half-dead || true)
    cost ship restart_hub
    row 'metered: the hub is killed, and starts again' "$COST"
    say "The hub has used $(($(hub_ticks) * 1000 / $(getconf CLK_TCK))) ms of CPU time since. All sites were ok after $SETTLED_S s."
    say "$(($(cat "$RUN"/*.log | grep -c half-dead || true) - closes)) bridges were closed as half-dead."
    say "A usual site behind 128 kbit/s has come up with $(slow_start) bridges."
}

netns_add hq
in_netns hq sysctl -qw net.ipv6.conf.default.disable_ipv6=1
ip -n "$(netns hq)" addr add "$HUB/32" dev lo
add_link ship 10.87.1
add_link shop 10.87.2
printf '%s\n' name "${DEVICES[@]}" >"$RUN/devices.csv"
mkfifo "$RUN/silence"
exec {silence}<>"$RUN/silence"

must 'the hub starts' start_broker hq init --host "$HUB" --tenant acme
mv "$(state_of hq)/fabric/root/root.key" "$RUN"
on hq tenant example >"$RUN/acme.toml"
[ "$MODE" = confined ] || sed -i '/^confine_sites/d' "$RUN/acme.toml"
must 'the example is applied' eventually 20 on hq tenant apply "$RUN/acme.toml"
must 'the metered site joins' add_site ship --host 10.87.1.2 --metered
must 'the usual site joins' add_site shop --host 10.87.2.2
SITES=2
for wanted in "${STEPS[@]}"; do
    for (( ; SITES < wanted; SITES++)); do must "site $SITES joins" add_site "s$SITES"; done
    measure
done
exec {silence}>&-
check 'the home has the readings' grep -q readings.shop.press-3 <<<"$(on hq stream get readings)"
summary
