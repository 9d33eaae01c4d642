#!/usr/bin/env bash
# Answers that only later events can prove: a request for a stored session, certificates for a slow clock, the usage of a closed region.
#
# tier: complete
# needs: jq faketime mosquitto
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

case $* in
    '') ;;
    -h | --help) say 'usage: run/tests/late_answers_test.sh' && exit 0 ;;
    *) say 'usage: run/tests/late_answers_test.sh' >&2 && exit 2 ;;
esac
need_tool mosquitto_sub
temporary_hosts late-answers
RUN=$MESH_DIR/run
PORT=$(free_broker_port)
MQTT_PORT=$(free_ports 1)
DAY_MINUTES=1440

# at_minute MINUTES COMMAND…: runs a command whose clock is so far ahead of the real one.
at_minute() {
    # shellcheck disable=SC2034 # lib/join.sh uses it
    local HOST_VARIABLES
    shift_clock "+$1m"
    "${@:2}"
}
device() {
    local keys=$RUN/devices/press
    mosquitto_sub -h 127.0.0.1 -p "$MQTT_PORT" --cafile "$keys/root.pem" --cert "$keys/agent.pem" --key "$keys/agent.key" \
        -c -i press -q 1 -t orders/press "$@"
}
has_queue() { on hq trace orders.press --class ctrl | grep 'queues it for stored MQTT sessions'; }
renewal_is() { same "$(on app renew --json | jq -r .result)" "$1"; }
accepted_at_plant() { on hq usage "$@" --by broker --json | jq '[.rows[] | select(.broker == "plant/b1").accepted_messages] | add'; }

must 'hq starts' start_broker hq init --host 127.0.0.1 --port "$PORT" --nats-port $((PORT + 2)) --enroll-port $((PORT + 3)) \
    --mqtt-port $((PORT + 5)) --tenant acme
must 'a site joins' join_broker plant/b1 acme --site --mqtt-port "$MQTT_PORT"
must 'a client joins there' join_agent acme/plant/app app
say press >"$RUN/list"
must 'a device gets a certificate' on hq enrol acme/plant "$RUN/list" --out "$RUN/devices"

say '── a request for a stored session'
must 'the device leaves a session' eventually 30 device -E
must 'the home knows it' eventually 30 has_queue
stop_broker b1
check 'the request may wait in a queue' fails_with 'may wait in a queue' on hq request orders.press start --class ctrl --timeout 1
check 'one in live has no responders' eventually 30 fails_with 'no service answers' on hq request orders.press never --timeout 1
must 'the site returns' start_broker b1
check 'the device gets only the first' same "$(device -C 1 -W "$(patience 30)")" start

say '── the clock of the site is ten minutes behind'
LATER=$((65 * DAY_MINUTES))
for host in b1 hq; do stop_broker $host; done
# Otherwise the site would have to wait five minutes for the start of hq's own new certificate.
must 'hq starts after 65 days' at_minute $((LATER - 30)) start_broker hq
stop_broker hq
must 'and half an hour later' at_minute $LATER start_broker hq
must 'the site starts' at_minute $((LATER - 10)) start_broker b1
check 'it keeps its new certificate' eventually 90 test -s "$(state_of b1)/renewed.pem.next"
check 'so does its client' eventually 90 at_minute $((LATER - 10)) renewal_is waiting
check 'which still connects' eventually 30 at_minute $((LATER - 10)) connects_as acme/plant/app app
for host in b1 hq; do stop_broker $host; done
must 'the site restarts in a cut' at_minute $LATER start_broker b1
check 'and takes its certificate' eventually 30 log_has b1 'the certificate was renewed'
check 'so does the client' at_minute $LATER renewal_is renewed

say '── a region closes'
shift_clock "+$((LATER + 20))m"
stop_broker b1
for host in hq b1; do must "$host starts with the right time" start_broker $host; done
must 'the edge is up' eventually 60 has_edges_up b1 1
DAYS=(--from "$(date -u -d '+65 days' +%F)" --to "$(date -u -d '+66 days' +%F)")
# shellcheck disable=SC2016 # a subject
for subject in a '$JS.data.x' '$JS.EVENT.x'; do must "the client publishes on $subject" eventually 30 on app pub "$subject" 1; done
# The site's first upload may or may not have arrived by now. The removal must wait for the site even if it has not.
# An upload that arrives just now makes rm fail.
must 'hq forgets the uploads' eventually 30 rm -rf "$(state_of hq)/usage/brokers/plant"
must 'the region is removed' eventually 90 on hq fabric remove region plant --yes
for host in b1 hq; do stop_broker $host; done
shift_clock "+$((LATER + 3 * DAY_MINUTES))m"
must 'hq starts three days later' start_broker hq
check 'no day has a mark' on hq usage "${DAYS[@]}"
check 'the last messages are counted' same "$(accepted_at_plant "${DAYS[@]}")" 3
summary
