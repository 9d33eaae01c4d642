#!/usr/bin/env bash
# MQTT subscribers at the hub get the state of each site of their tenant, and nobody can forge it.
#
# tier: complete
# needs: jq mosquitto
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

usage() {
    cat <<'END'
usage: run/tests/site_states_test.sh

  SITE_BIN   absolute path of another release's binary, for the site behind the relay
END
}

case $* in
    '') ;;
    -h | --help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac
need_tool mosquitto_sub
temporary_hosts site-states
RUN=$MESH_DIR/run
PORT=$(free_broker_port)
MQTT_PORT=$((PORT + 5))
CONNECTIONS=\$SYS/broker/connection
ALL=$CONNECTIONS/+/state
PLANT=$CONNECTIONS/glocal-site-plant/state
PLANT_SUBJECT=%24SYS.broker.connection.glocal-site-plant.state
SHIP=$CONNECTIONS/glocal-site-ship/state
BRIDGE=$CONNECTIONS/plant/state

# exec_as TENANT/CLIENT PROGRAM OPTION…: runs a client of Mosquitto at the hub, in place of this shell.
exec_as() {
    local keys=$RUN/$1
    exec "$2" -h 127.0.0.1 -p "$MQTT_PORT" --cafile "$keys/root.pem" --cert "$keys/agent.pem" --key "$keys/agent.key" -q 1 "${@:3}"
}
as() { (exec_as "$@"); }

# gets TENANT/CLIENT LINES OPTION…: the first messages are these lines, each with topic, payload and retain flag.
gets() { same "$(as "$1" mosquitto_sub -F '%t %p %r' -C "$(wc -l <<<"$2")" -W "$(patience 10)" "${@:3}")" "$2"; }

# follow NAME TENANT/CLIENT OPTION…: subscribes in the background.
follow() {
    exec_as "$2" mosquitto_sub -F '%t %p %r' "${@:3}" >"$RUN/$1.out" 2>"$RUN/$1.err" &
    say "$!" >"$RUN/$1.sub"
    disown
}

# last_is NAME TOPIC TEXT: the last message that this subscriber has got for the topic.
last_is() { same "$(grep -F "$2" "$RUN/$1.out" | tail -n 1)" "$2 $3"; }

start_plant() { MESH_BIN=${SITE_BIN:-$MESH_BIN} start_broker b1 "$@"; }

# The exit code of mosquitto_pub does not show a refused publish.
is_refused() { grep 'Not authorized' <<<"$(as acme/app mosquitto_pub -V 5 "$@" 2>&1)"; }

must 'hq starts' start_broker hq init --host 127.0.0.1 --port "$PORT" --nats-port $((PORT + 2)) --enroll-port $((PORT + 3)) \
    --mqtt-port "$MQTT_PORT" --tenant acme --tenant beta
must 'a relay joins' join_broker north/relay acme
must 'a site joins behind it' start_plant join "$(broker_token plant/b1 acme --site --via north/relay)"
must 'a metered site joins' join_broker ship/b2 acme --site --metered
must 'beta has a site that never joins' broker_token yard/b3 beta --site
printf '%s\n' app narrow denied >"$RUN/list"
for tenant in acme beta; do must "$tenant gets clients" on hq enrol $tenant/hq "$RUN/list" --out "$RUN/$tenant"; done
must 'a client joins at the site' join_agent acme/plant/forger forger
cat >"$RUN/acme.toml" <<END
rule = [
    { region = "hq", agent = "narrow", effect = "allow", access = "read", topic = "$SHIP" },
    { region = "hq", agent = "denied", effect = "deny", access = "read", topic = "$PLANT" },
]
END
must 'two clients get rules' on hq tenant apply "$RUN/acme.toml" --yes --wait 1m

say '── new subscriptions'
check 'each site has a retained state' eventually 30 gets acme/app "$PLANT 1 1"$'\n'"$SHIP 1 1" -t "$ALL"
check 'another tenant sees only its own site' gets beta/app "$CONNECTIONS/glocal-site-yard/state 0 1" -t "$CONNECTIONS/#"
check 'an allow rule narrows the filter' eventually 30 gets acme/narrow "$SHIP 1 1" -t "$ALL" -V 5
check 'a deny rule hides a site' eventually 30 gets acme/denied "$SHIP 1 1" -t "$ALL"
check "'#' matches no state" eventually 30 gets acme/app "$SHIP 1 1" -t '#' -t "$SHIP"

say '── forgeries'
follow clean acme/app -t "$ALL"
follow stored acme/app -t "$ALL" -c -i stored
for name in clean stored; do must "the $name session is subscribed" eventually 30 test -s "$RUN/$name.out"; done
check 'a publish is refused' is_refused -t "$PLANT" -r -m forged
check 'so is a will' is_refused -t other -m x --will-topic "$PLANT" --will-payload forged
for host in hq forger; do
    must "$host publishes the subject" eventually 30 on $host pub "$PLANT_SUBJECT" forged --class ctrl --ack
done
must 'a bridge with the name of a site reports its state' as acme/app mosquitto_pub -t "$BRIDGE" -r -m 1
must 'a client writes among the retained messages' on hq stream put "\$MQTT.retained.$PLANT_SUBJECT" forged
must 'the bridge reports again' as acme/app mosquitto_pub -t "$BRIDGE" -r -m 0
follow late acme/app -t "$ALL"
check 'a new subscription gets the state of the bridge' eventually 30 last_is late "$BRIDGE" '0 1'
for name in clean stored; do check "so does the $name session" eventually 30 last_is $name "$BRIDGE" '0 0'; done
check 'nobody has got a forgery' finds_none forged "$RUN"/{clean,stored,late}.out

say '── outages'
must 'a session goes to sleep' as acme/app mosquitto_sub -t "$PLANT" -c -i sleeper -E
stop_broker b1 KILL
for name in clean stored; do check "the $name session learns of the kill" eventually 60 last_is $name "$PLANT" '0 0'; done
follow sleeper acme/app -t other -c -i sleeper
check 'so does the sleeper, without subscribing again' eventually 30 grep -F "$PLANT 0" "$RUN/sleeper.out"
must 'the site returns' start_plant
check 'its state follows' eventually 60 last_is clean "$PLANT" '1 0'
stop_broker b2 KILL
check 'the kill of the metered site shows' eventually 90 last_is clean "$SHIP" '0 0'

for host in hq relay; do stop_broker $host KILL; done
must 'hq restarts' start_broker hq
check 'no state is left from before the restart' gets acme/app "$PLANT 0 1" -t "$PLANT"
must 'the relay returns' start_broker relay
check 'and with it the site' eventually 60 gets acme/app "$PLANT 1 1" -t "$PLANT"
summary
