#!/usr/bin/env bash
# The agents in docs/examples, and the lines that 'glocal join' prints for paho, outlive their certificates without a restart.
# The certificates last one day, and only the clock of the broker and of the commands is moved.
#
# tier: complete
# needs: python node openssl jq faketime
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"
# shellcheck source=run/lib/examples.sh
source "$REPO/run/lib/examples.sh"

need_tool faketime
"$CLIENTS/install.sh" mqtt
temporary_hosts examples-renewal
RUN=$MESH_DIR/run
PORT=$(free_broker_port)
FOLDER=$RUN/devices/press
# A sensor and a worker in each language, and paho.
SESSIONS=7

# The broker keeps its first certificate, so the programs can trust it by the real clock.
shorten_lives() { sed -i "1i leaf_days = 1" "$(state_of hq)/fabric/plan.toml" && on hq fabric apply --wait; }

enrol_press() { say press >"$RUN/list" && on hq enrol acme/hq "$RUN/list" --out "$RUN/devices" --form der; }

start_paho() {
    on paho join "$(agent_token acme/hq/paho)" >"$RUN/printed" || return 1
    {
        say 'import ssl, time, paho.mqtt.client as paho'
        say 'client = paho.Client(paho.CallbackAPIVersion.VERSION2)'
        say 'client.reconnect_delay_set(1, 1)'
        sed -n '/^MQTT with paho:/,/^$/s/^  //p' "$RUN/printed"
        say 'client.loop_start()'
        say 'while True: client.publish("readings/paho", "20"); time.sleep(0.5)'
    } >"$RUN/sensor.py"
    "$CLIENTS/mqtt/.venv/bin/python" "$RUN/sensor.py" >"$RUN/paho.out" 2>&1 &
    say "$!" >"$RUN/paho.sub"
}

# The command runs in the folder, on a machine without a context.
renew_in_folder() {
    (cd "$FOLDER" && env -i "HOME=$RUN" "${HOST_VARIABLES[@]}" "$MESH_BIN" renew) | grep ': renewed;'
}

has_readings() {
    local language
    for language in "${LANGUAGES[@]}"; do grep -q readings "$RUN/$language-worker.out" || return 1; done
    for language in "${LANGUAGES[@]}" paho; do grep -qF "readings.$language" "$RUN"/*-worker.out || return 1; done
}

# Each worker gets new readings, and each sensor sends some.
all_work() {
    truncate -s 0 "$RUN"/*-worker.out
    wait_for 60 has_readings || { tail -n 3 "$RUN"/*.{out,err} && return 1; }
}

# sessions_have_ended ROUNDS
sessions_have_ended() { eventually 60 log_has hq 'session ended: certificate has expired' "$(($1 * SESSIONS))"; }

share_clock
must 'hq starts' start_broker hq init --host 127.0.0.1 --host localhost --tenant acme --port "$PORT" --nats-port $((PORT + 2)) \
    --enroll-port $((PORT + 3)) --mqtt-port $((PORT + 5))
must 'new certificates last one day' shorten_lives
must 'a device is enrolled' enrol_press
must 'paho joins' start_paho
for language in "${LANGUAGES[@]}"; do
    for role in sensor worker; do start_example "$language" $role "$PORT" $((PORT + 2)) "$FOLDER"/{root.pem,agent.pem,agent.key}; done
done
must 'all programs work' all_work

set_clock +20h
check "'glocal renew' renews the folder in which it runs" renew_in_folder
check 'with its other forms' cmp "$FOLDER/agent.der" <(openssl x509 -in "$FOLDER/agent.pem" -outform DER)
must 'paho is renewed' on paho renew
set_clock +25h
must 'the broker ends the sessions of the first certificates' sessions_have_ended 1
check 'all programs go on after a renewal in time' all_work

set_clock +72h
must 'the broker ends the sessions of the second certificates' sessions_have_ended 2
check 'the sensor in Rust outlasts its timeout' eventually 60 has_said rust-sensor 'a reading is lost'
check 'the worker in Python outlasts its attempts' eventually 60 has_said python-worker 'not connected'
check '--folder renews an expired certificate' same "$(on press renew --folder "$FOLDER" --json | jq -r .result)" renewed
must 'paho is renewed' on paho renew
check 'all programs go on after a late renewal' all_work
check 'a folder without the files is an error' fails_with 'root.pem|agent' on press renew --folder "$RUN"
summary
