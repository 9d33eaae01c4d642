#!/usr/bin/env bash
# Replacing a device and closing a region lose no acknowledged message, but a theft ends the thief's queued messages.
#
# tier: complete
# needs: jq mosquitto
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

temporary_hosts retirement
RUN=$MESH_DIR/run
declare -A MQTT_PORTS
mapfile -t PORTS < <(free_ports 2)
MQTT_PORTS=([hq]=${PORTS[0]} [plant]=${PORTS[1]})

# enrol REGION [OPTION…]
enrol() { on hq enrol "acme/$1" "$RUN/$1.csv" --out "$RUN/$1" "${@:2}"; }

# device REGION/NAME PROGRAM OPTION…: runs a Mosquitto client at the broker of its region.
device() {
    timeout "$CLIENT_SECONDS_MAX" "$2" -V 5 -q 1 -h 127.0.0.1 -p "${MQTT_PORTS[${1%/*}]}" \
        --cafile "$RUN/$1/root.pem" --cert "$RUN/$1/agent.pem" --key "$RUN/$1/agent.key" "${@:3}"
}
# send REGION/NAME TOPIC PAYLOAD: succeeds if the broker has acknowledged it. With MQTT 5, a refusal is only a warning.
send() { same "$(device "$1" mosquitto_pub -t "$2" -m "$3" 2>&1 || say refused)" ''; }
# session REGION/NAME FILTER OPTION…: resumes or begins a persistent session.
session() { device "$1" mosquitto_sub -c -i sleeper -x 3600 -t "$2" "${@:3}"; }
# wakes_to REGION/NAME FILTER PAYLOAD…: the next messages of the session are exactly these.
wakes_to() { same "$(session "$1" "$2" -C "$(($# - 2))" -W 20 | xargs)" "${*:3}"; }
# The subscription at the home has reached the site once a reading arrives.
reading_arrives() { send plant/gate readings/gate probe && grep -x probe <<<"$(session hq/reader 'readings/#' -W 1)"; }

PORT=$(free_broker_port)
must 'hq starts' start_broker hq init --tenant acme --host 127.0.0.1 --port "$PORT" --nats-port "$((PORT + 2))" \
    --enroll-port "$((PORT + 3))" --mqtt-port "${MQTT_PORTS[hq]}"
must 'the site joins' join_broker plant/b1 acme --site --mqtt-port "${MQTT_PORTS[plant]}"
printf '%s\n' name reader meter valve stolen >"$RUN/hq.csv"
printf '%s\n' name gate lost gone-1 >"$RUN/plant.csv"
for region in hq plant; do must "the devices of $region get certificates" eventually 20 enrol $region; done
# rules [REGION]: the clients of hq and of this region may do everything, and no others anything.
rules() {
    say 'unlisted = "deny"'
    for region in hq "$@"; do
        printf '[[rule]]\nregion = "%s"\neffect = "allow"\naccess = "%s"\nfilter = ">"\n' "$region" read "$region" write
    done
}
rules plant >"$RUN/rules.toml"
must 'the rules are applied' on hq tenant apply "$RUN/rules.toml" --wait
must 'a reader at hq has a session' eventually 30 reading_arrives

say '── devices are replaced'
must 'a valve has a session' session hq/valve orders/valve -E
must 'an order waits for it' send hq/reader orders/valve open
for name in stolen meter valve; do must "$name publishes" send "hq/$name" "readings/$name" "$name"; done
cp -a "$RUN/hq/meter" "$RUN/hq-old-meter"
must 'the operator replaces two devices' enrol hq --replace meter,stolen
must 'an administrator replaces the valve' enrol hq --replace valve --context admin
must 'one of them turns out to be stolen' on hq revoke --agent acme/hq/stolen
check "the reader gets the readings of the others" wakes_to hq/reader 'readings/#' meter valve
check "the new valve gets the old one's order" eventually 5 wakes_to hq/valve orders/valve open
mv "$RUN/hq-old-meter" "$RUN/hq/old"
check 'a replaced key does not connect' same "$(device hq/old mosquitto_pub -t x -m x &>/dev/null || say refused)" refused

say '── a site has messages that no home collects'
must 'it has a stream of its own' eventually 20 on hq stream create local --site plant
must 'with a message' send plant/gate local/a kept
must 'a device sleeps there' session plant/gate orders/gate -E
must 'an order waits for it' send plant/lost orders/gate shut
check 'the site is not removed' fails_with '1 message in streams that the home does not collect: local' on hq fabric remove site acme plant --yes
check 'nor is its region' fails_with 'holds 1 message for MQTT clients' on hq fabric remove region plant --yes
check 'the device gets its order' wakes_to plant/gate orders/gate shut
must 'the home collects the stream' on hq stream create local --source local@plant --max-bytes 1MiB

say '── the region closes'
for name in lost gone-1; do must "$name publishes" send "plant/$name" "readings/$name" "$name"; done
must 'the gate publishes 50 readings' device plant/gate mosquitto_pub -t readings/gate -l < <(seq 50)
check 'the region is removed' on hq fabric remove region plant --yes
rules >"$RUN/rules.toml"
must 'so are its rules' on hq tenant apply "$RUN/rules.toml" --yes
check 'one of its devices turns out to be stolen' on hq revoke --agent acme/plant/lost
check 'so does a group' on hq revoke --agent 'acme/plant/gone-*' --yes
mapfile -t READINGS < <(seq 50)
check 'the reader gets all readings of the gate, and no others' wakes_to hq/reader 'readings/#' "${READINGS[@]}"
check 'the home has the message of the stream' same "$(on hq stream get local --raw)" kept
summary
