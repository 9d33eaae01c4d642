#!/usr/bin/env bash
# The hub's status names mistyped topics, wrong clocks, old backups and deleted files. Outages fail its check only after their grace period.
#
# tier: complete
# needs: jq faketime mosquitto
# options: --short
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

usage() {
    cat <<'END'
usage: run/tests/alarms_test.sh [--short]

  --short   leaves out the clock that is behind, which shows only at the end of a long poll
END
}

case $* in
    '') IS_SHORT=false ;;
    --short) IS_SHORT=true ;;
    -h | --help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac

temporary_hosts alarms
MQTT_PORT=$(free_ports 1)
FILE=$MESH_DIR/run/acme.toml

# with_clock COMMAND…: the brokers that it starts follow set_clock.
with_clock() {
    # shellcheck disable=SC2034 # lib/join.sh uses it
    local HOST_VARIABLES
    share_clock
    "$@"
}

# says PATTERN COMMAND…: the command succeeds, and its output matches.
says() {
    local printed status=0
    printed=$("${@:2}" 2>&1) || status=$?
    say "$printed"
    [ "$status" -eq 0 ] && grep -qE -- "$1" <<<"$printed"
}

# passes_with PATTERN: the hub's check passes, and its output matches.
passes_with() { says "$1" on hq status --check; }

# The refusals of MQTT 3.1.1 have ended connections, which stays a warning of its own for some minutes.
lists_nothing() { same "$(on hq status --json | jq -c '[.problems[].reason] - ["device-failing"]')" '[]'; }

# apply SED_SCRIPT: applies the edited example.
apply() {
    on hq tenant example | sed "$1" >"$FILE"
    on hq tenant apply "$FILE" --yes --wait 1m
}

# as DEVICE PROGRAM OPTION…: runs a client of Mosquitto at the ship.
as() {
    local keys
    keys=$(home_of hq)/devices/$1
    timeout "$CLIENT_SECONDS_MAX" "$2" -h 127.0.0.1 -p "$MQTT_PORT" -q 1 \
        --cafile "$keys/root.pem" --cert "$keys/agent.pem" --key "$keys/agent.key" "${@:3}"
}

# publish DEVICE [OPTION…]
publish() { as "$1" mosquitto_pub -t "readings/ship/$1" -m 71 "${@:2}"; }

signal_ship() { kill "-$1" "$(<"$(broker_file ship)")"; }

must 'the hub starts' start_controller acme
must 'a site joins' with_clock join_broker ship/ship acme --site --mqtt-port "$MQTT_PORT"
check 'init has set a minute' says '^grace period: 1m$' on hq fabric away

say '# mistyped topics'
check 'the apply warns of a typo in the stream' says 'no rule lets a device there write reading,' apply 's|readings/#|reading/#|'
printf 'name\npress\ndrill\n' >"$MESH_DIR/run/devices.csv"
must 'two devices are enrolled' on hq enrol acme/ship "$MESH_DIR/run/devices.csv" --out devices
must 'a reading is acknowledged' publish press
check 'the hub names topic and device' eventually 60 passes_with "^warning: ship/ship reports: Nobody stores .*'readings/ship/press' come from ship/press"
check 'the apply warns of a typo in the rule' says 'no rule lets a device there write readings,' apply 's|readings/{|reading/{|'
for _ in 1 2 3; do
    publish press -V 5 2>/dev/null || true
    publish drill -V 311 2>/dev/null || true
done
check 'the site names the devices of both versions of MQTT' says "are refused.*'readings/ship/drill' come from ship/drill, ship/press" on ship status --check
check 'the hub names topic and device' eventually 60 passes_with "^warning: ship/ship reports: All publishes .*'readings/ship/.*ship/press"
check 'a file with only streams gets the warning' says 'no rule lets' apply '/^unlisted/d; /^confine/d; /^\[\[rule/Q'
check 'a file with only rules gets it' says 'no rule lets' apply 's|readings/{|reading/{|; /^\[\[stream/,/^$/d; /^\[\[bucket/,/^$/d; /^# The client .reader/,/^bucket/d'
must 'the typo is corrected' apply ''
for device in press drill; do must "$device publishes" publish $device; done
check 'the warnings end' eventually 60 lists_nothing

say '# clocks and backups'
say $(($(date +%s) - 19 * 86400)) >"$(state_of hq)/last-backup"
check 'an old backup is a warning' passes_with '^warning: The last backup is more than 2 days old'
rm "$(state_of hq)/last-backup"
if ! $IS_SHORT; then
    set_clock -3h
    check 'a clock that is too far behind for a new connection is listed' eventually 120 passes_with 'ship/ship reports: .* 3 hours behind'
fi
set_clock +9d
# Each change of the plan ends the site's long poll.
must 'the period is raised' on hq fabric away --grace-period 4m --wait
check 'a clock that is ahead is listed' eventually 120 passes_with 'ship/ship reports: .* 9 days ahead'
set_clock +0
must 'the period is raised again' on hq fabric away --grace-period 5m --wait
check 'the warning ends' eventually 120 lists_nothing

say '# short outages'
ORDERS=(-c -i press -t 'orders/ship/press/#')
must 'a device has a stored session' as press mosquitto_sub "${ORDERS[@]}" -E
must 'an order is sent' on hq pub orders.ship.press.first first --class ctrl
check 'the device gets it' says first as press mosquitto_sub "${ORDERS[@]}" -C 1
signal_ship STOP
# The restart drops the live copy of this order, but the hub has also queued it.
on hq pub orders.ship.press second --class ctrl >/dev/null 2>&1 &
publisher=$!
check 'a stalled site is away' eventually 30 passes_with '^away within the grace period: ship/ship'
stop_broker ship KILL
must 'the site restarts' start_broker ship
check 'the check passes at once' on hq status --check
wait "$publisher" || true
check 'the device gets the order of the outage' says second as press mosquitto_sub "${ORDERS[@]}" -T orders/ship/press/first -C 1
check 'which has not counted as a loss' on hq status --check
check 'the site is back' eventually 60 passes_with '^2 brokers: 2 ok'

say '# a ship'
check 'a period must fit away_days' says 'set away_days to at least 21' eval '! on hq fabric away --grace-period 21d --broker ship/ship'
must 'the ship gets three weeks' on hq fabric away 22 --grace-period '3 weeks' --broker ship/ship --wait
must 'all others get no period' on hq fabric away --grace-period 0 --wait
stop_broker hq
check 'the ship loses the hub' eventually 30 metric_is ship 1 glocal_edge_in_grace
check 'the check on board passes' on ship status --check
stop_broker ship
must 'the hub starts alone' start_broker hq
check 'it saves the absence' eventually 30 grep ship/ship "$(state_of hq)/absences"
stop_broker hq
# The ship has left 20 days before this start.
say "ship/ship $(($(date +%s) - 20 * 86400))" >"$(state_of hq)/absences"
must 'the hub restarts' with_clock start_broker hq
check 'after 20 days, the check passes' passes_with '^away within the grace period: ship/ship'
for series in broker edge stream_copy; do
    check "the alert rules learn of it by ${series}_in_grace" eventually 20 metric_is hq 1 "glocal_${series}_in_grace"
done
set_clock +2d
check 'after 22 days, it fails' eventually 30 fails_with '^critical: .*ship/ship is (cut off|silent)' on hq status --check
set_clock +0

say '# deleted files'
STATE=$(state_of hq)
for file in streams.redb streams.log streams.values; do
    mv "$STATE/$file" "$STATE/moved"
    check "a store without $file is critical" fails_with "^critical: Files of the running store .*: $file" on hq status --check
    mv "$STATE/moved" "$STATE/$file"
done
check 'the check passes when they are back' eventually 20 on hq status --check
must 'a stream for large messages is made' on hq stream create files
head -c 1000000 /dev/urandom >"$MESH_DIR/run/large"
must 'it stores one in a segment' on hq stream put files <"$MESH_DIR/run/large"
rm "$STATE"/streams.{redb,log}
check 'a backup still saves the deleted store' on hq backup "$MESH_DIR/run/backup" --key-file "$MESH_DIR/run/backup.key"
rm "$STATE"/streams.values/*
check 'a deleted segment is named' eventually 20 fails_with '^critical: .*(streams.values/[0-9]|segment [0-9]+ in streams.values)' on hq status --check
mv "$STATE/stream-key" "$STATE/moved"
check 'so is a deleted master key' eventually 20 fails_with '^critical: .*stream-key' on hq status --check
summary
