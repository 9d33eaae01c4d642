#!/usr/bin/env bash
# The fabric of the cases in run/tests/recovery. Each of them sources only this file, which makes its MESH_DIR. It is never run.
#
# Each host has a network namespace with one link to the router 'net', and the default ports.
#
#   hq            the hub: controller, and home of the tenant acme. Its stream 'readings' collects those of the sites
#   east, west    the sites, with the brokers east/b1 and west/b1, and a stream 'readings' each
#   office        the client acme/hq/office
#   press, pump   the clients acme/east/press and acme/west/pump
# shellcheck disable=SC2317 # check and must call the functions
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/netns.sh
source "$REPO/run/lib/netns.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

temporary_hosts recovery
# shellcheck disable=SC2034 # the cases use it
RUN=$MESH_DIR/run

declare -A ADDRESS_OF=()
declare -A CLIENT_OF=([hq]=office [east]=press [west]=pump)
SITES=(east west)

# ── The network

# add_host NAME: a machine without any file. ADDRESS_OF gets its address.
add_host() {
    local network=10.83.$((${#ADDRESS_OF[@]} + 1))
    if [ ${#ADDRESS_OF[@]} -eq 0 ]; then
        need_netns
        # shellcheck disable=SC2034 # lib/join.sh uses it
        HOSTS_HAVE_NAMESPACES=true
        netns_add net
        in_netns net sh -c 'echo 1 >/proc/sys/net/ipv4/ip_forward'
    fi
    netns_add "$1"
    netns_join net "$1" "to-$1" "$network"
    in_netns "$1" ip route add default via "$network.1"
    ADDRESS_OF[$1]=$network.2
}

# cut_off HOST…: these hosts reach only each other, until reconnect. Their packets to all others vanish.
cut_off() {
    local from to
    for from in "$@"; do
        for to in "${!ADDRESS_OF[@]}"; do
            [[ " $* " != *" $to "* ]] || continue
            in_netns net ip rule add priority 100 from "${ADDRESS_OF[$from]}" to "${ADDRESS_OF[$to]}" blackhole
            in_netns net ip rule add priority 100 from "${ADDRESS_OF[$to]}" to "${ADDRESS_OF[$from]}" blackhole
        done
    done
}

# Ends all cuts.
reconnect() { while in_netns net ip rule del priority 100 2>/dev/null; do :; done; }

# mqtt_at HOST pub|sub OPTION…: the client of this broker speaks MQTT.
mqtt_at() {
    local client=${CLIENT_OF[$1]}
    in_netns "$client" timeout "$CLIENT_SECONDS_MAX" "mosquitto_$2" -h "${ADDRESS_OF[$1]}" -p 8883 -V 5 -q 1 \
        --cafile "$(joined "$client" root)" --cert "$(joined "$client" cert)" --key "$(joined "$client" key)" "${@:3}"
}

# at HOST COMMAND…: runs a helper that asks the metrics of this host.
at() {
    # shellcheck disable=SC2034 # http_get uses it
    local HTTP_VIA=(in_netns "$1")
    "${@:2}"
}

# ── The fabric

# add_client TENANT/REGION/NAME: a client on the new host NAME.
add_client() {
    add_host "${1##*/}"
    must "$1 joins" join_agent "$1" "${1##*/}"
}

# start_fabric [OPTION…]: starts all of the above. The options are for 'glocal init'.
start_fabric() {
    local site token
    for site in hq "${SITES[@]}"; do add_host "$site"; done
    must 'hq: init' start_broker hq init --host "${ADDRESS_OF[hq]}" --tenant acme "$@"
    for site in "${SITES[@]}"; do
        token=$(new_token hq --broker "$site/b1" --host "${ADDRESS_OF[$site]}" --tenants acme --mqtt-port 8883 --site)
        must "$site joins" start_broker "$site" join "$token"
    done
    must 'both sites reach the hub' eventually 20 at hq has_edges_up hq 2
    for site in hq "${SITES[@]}"; do add_client "acme/$site/${CLIENT_OF[$site]}"; done
    for site in "${SITES[@]}"; do
        must "$site has a stream" eventually 20 on "${CLIENT_OF[$site]}" stream create readings --site "$site"
    done
    must 'the hub collects both' eventually 20 on office stream create readings --source 'readings@*'
}

# status_of HOST FILTER: a part of its status, by jq.
status_of() { on "$1" status --json | jq -r "$2"; }

is_settled() { same "$(status_of hq .settling)" false; }

# lose HOST: the machine dies with all its files. An empty one takes its address.
lose() {
    stop_broker "$1" KILL
    rm -rf "$(state_of "$1")" "$(home_of "$1")"
}

# ── Traffic

# start_traffic: the client of each site stores ten readings per second there. MESH_DIR/run/SITE.answered gets each confirmed one.
start_traffic() {
    local site
    touch "$MESH_DIR/run/traffic"
    for site in "${SITES[@]}"; do
        # The caller may count the lines before the background shell has opened the file.
        touch "$MESH_DIR/run/$site.answered"
        store_readings "$site" >>"$MESH_DIR/run/$site.answered" 2>>"$MESH_DIR/run/$site.traffic.err" </dev/null &
        say "$!" >"$MESH_DIR/run/$site-traffic.sub"
        disown
    done
}

store_readings() {
    local round line
    while [ -e "$MESH_DIR/run/traffic" ]; do
        round=$1-$(now_ms)
        for line in {1..10}; do say "$round-$line" && sleep 0.1; done |
            on "${CLIENT_OF[$1]}" stream put readings.new --lines --connect-timeout 2 |
            sed -n "s/^line \([0-9]*\) is stored in .*/$round-\1/p" || sleep 0.5
    done
}

# Returns when the last confirmed reading is noted.
stop_traffic() {
    local site
    rm "$MESH_DIR/run/traffic"
    for site in "${SITES[@]}"; do
        wait_for "$CLIENT_SECONDS_MAX" not_alive "$MESH_DIR/run/$site-traffic.sub" || true
        rm "$MESH_DIR/run/$site-traffic.sub"
    done
}

confirmed_at() { wc -l <"$MESH_DIR/run/$1.answered"; }
has_confirmed_more_than() { [ "$(confirmed_at "$1")" -gt "$2" ]; }

# traffic_goes_on [SITE…]: waits for another confirmed reading at these sites, or at both.
traffic_goes_on() {
    local site
    [ $# -gt 0 ] || set -- "${SITES[@]}"
    for site in "$@"; do eventually 30 has_confirmed_more_than "$site" "$(confirmed_at "$site")" || return 1; done
}

# The hub has each reading that a site has confirmed, and none twice.
hub_has_all_readings() {
    local stored=$MESH_DIR/run/stored missing twice
    on office stream get readings --raw >"$stored" || return 1
    missing=$(cat "$MESH_DIR"/run/*.answered | grep -cvxFf "$stored" || true)
    twice=$(sort "$stored" | uniq -d | wc -l)
    say "the hub has $(wc -l <"$stored") readings, lacks $missing, and has $twice twice"
    [ -s "$stored" ] && [ "$missing" -eq 0 ] && [ "$twice" -eq 0 ]
}

# ── Backups. They and their key lie on no host.

# back_up HOST [OPTION…]: adds a backup to MESH_DIR/backups/HOST.
back_up() { on "$1" backup "$MESH_DIR/backups/$1" --key-file "$MESH_DIR/backup.key" "${@:2}"; }

# restore HOST [OPTION…]: restores the host's newest backup.
restore() { on "$1" restore "$MESH_DIR/backups/$1" --key-file "$MESH_DIR/backup.key" "${@:2}"; }

# backups_of HOST: the directories of its backups, the oldest first.
backups_of() { find "$MESH_DIR/backups/$1" -mindepth 1 -maxdepth 1 -name '[^.]*' | sort; }

# ── A hub alone, on loopback

# Starts hq with streams of the tenants acme and beta. The tenant idle has none.
start_lone_hub() {
    must 'hq starts' start_controller acme beta idle
    must 'a client of beta joins' join_agent beta/hq/bob bob
    must 'acme has a stream' on hq stream create events
    must 'beta has a stream' on bob stream create events
    must 'acme stores messages' put_numbers hq 300
    must 'beta stores messages' put_numbers bob 5
}

# put_numbers HOST COUNT: stores messages of 1,000 bytes in the stream 'events'.
put_numbers() { seq -f '%01000g' "$2" | on "$1" stream put events.new --lines >/dev/null; }

# has_numbers HOST COUNT
has_numbers() { on "$1" stream get events --raw | cmp - <(seq -f '%01000g' "$2"); }

# Prints the names, modes and contents below a directory as one line.
fingerprint() { (cd "$1" && { find . -printf '%p %m\n' && find . -type f -exec sha256sum {} +; } | sort | sha256sum); }

# flip FILE OFFSET: changes one bit.
flip() {
    local byte
    byte=$(od -An -tu1 -j "$2" -N 1 "$1")
    printf '%b' "\\$(printf '%03o' $((byte ^ 1)))" | dd of="$1" bs=1 seek="$2" conv=notrunc status=none
}

# start_readings SITE: runs the script's own 'send_readings SITE' in the background. That function ends when the file SITE.sends is gone.
start_readings() {
    touch "$RUN/$1.sends" "$RUN/$1.answered"
    send_readings "$1" >>"$RUN/$1.answered" 2>/dev/null </dev/null &
    say "$!" >"$RUN/$1-traffic.sub"
    disown
}
stop_readings() { rm "$RUN/$1.sends" && wait_for 20 not_alive "$RUN/$1-traffic.sub" && rm "$RUN/$1-traffic.sub"; }
