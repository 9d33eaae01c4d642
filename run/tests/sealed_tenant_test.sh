#!/usr/bin/env bash
# A sealed tenant with members at plant and lab. The broker hq between them carries its messages, and cannot read them.
#
# tier: complete
# needs: python jq mosquitto
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

"$REPO/tests/clients/install.sh" python
temporary_hosts sealed
PYTHON=$REPO/tests/clients/python/.venv/bin/python
SEALED=canary-sealed-$SRANDOM
CLEAR=canary-clear-$SRANDOM

must 'hq starts' start_controller other
must 'plant/b1 joins' join_broker plant/b1 other --mqtt-port "$(free_ports 1)"
must 'lab/b2 joins' join_broker lab/b2 other --mqtt-port "$(free_ports 1)"
must 'acme is added' on hq fabric add tenant acme --regions hq,plant,lab --home lab/b2 --administrators plant/press
must 'an agent joins at plant' join_agent acme/plant/press press
must 'an agent joins at lab' join_agent acme/lab/anna anna
must 'an agent joins at hq' join_agent acme/hq/eve eve
check 'the home must be a member' fails_with 'must be a member' on hq fabric seal acme --at plant/b1

AT_RELAY=$MESH_DIR/run/at-relay.out
"$PYTHON" "$REPO/tests/join/nats_at_relay.py" "$(joined eve nats)" "$(joined eve root)" "$(joined eve cert)" "$(joined eve key)" \
    >"$AT_RELAY" 2>&1 &
AT_RELAY_PID=$!
must 'nats-py clients connect to hq' eventually 20 grep -q ready "$AT_RELAY"
must 'acme is sealed' on hq fabric seal acme --at plant/b1,lab/b2
if wait "$AT_RELAY_PID"; then
    pass 'they all go on at a member'
else
    fail 'they all go on at a member' "$(tail -n 5 "$AT_RELAY")"
fi

# This shell opens the memory of its own child, because some systems let no other process do so.
RELAY=$(<"$(broker_file hq)")
exec {MEMORY}<"/proc/$RELAY/mem"

in_memory() { "$PYTHON" "$REPO/tests/join/search_memory.py" "/proc/$RELAY/maps" "$1" <&"$MEMORY"; }
memory_has() { [ "$(in_memory "$1")" -gt 0 ]; }
memory_lacks() { same "$(in_memory "$1")" 0; }
files_lack() { same "$(grep -rlaF -- "$1" "$(state_of hq)" "$(home_of hq)" "$(log_file hq)")" ''; }

# exchange CANARY
exchange() {
    local host arguments=()
    for host in press anna; do
        arguments+=("$(joined $host nats)" "$(joined $host root)" "$(joined $host cert)" "$(joined $host key)")
    done
    timeout "$CLIENT_SECONDS_MAX" "$PYTHON" "$REPO/tests/join/nats_across.py" "$1" "${arguments[@]}"
}

has_stored() { same "$(on anna stream get readings "$1")" "$1 readings.new $2"; }

# copy SEQUENCE CANARY: the site stores a message, and the home copies it across hq.
copy() { on press stream put readings.new "$2" --site plant && eventually 20 has_stored "$@"; }

# mqtt HOST PROGRAM OPTION…: a client of Mosquitto with QoS 1.
mqtt() {
    local url
    url=$(joined "$1" mqtt)
    timeout "$CLIENT_SECONDS_MAX" "$2" -h 127.0.0.1 -p "${url##*:}" --cafile "$(joined "$1" root)" --cert "$(joined "$1" cert)" \
        --key "$(joined "$1" key)" -q 1 "${@:3}"
}

# The retained value follows the subscription to the home.
sleep_at_site() {
    mqtt press mosquitto_sub -c -i sleeper -t orders -E && mqtt press mosquitto_pub -r -t state -m "$SEALED" &&
        same "$(mqtt anna mosquitto_sub -t state -C 1)" "$SEALED"
}

# queue CANARY: a message waits in the queues of the home and the site.
queue() { mqtt anna mosquitto_pub -t orders -m "$1" && same "$(mqtt press mosquitto_sub -c -i sleeper -t orders -C 1)" "$1"; }

check 'a relay cannot be a site' fails_with 'add it to sealed_at' on hq fabric add site acme hq/broker
must 'a member can' on hq fabric add site acme plant/b1 --wait
must 'the site gets a stream' eventually 20 on press stream create readings --site plant
must 'the home gets its source' eventually 20 on anna stream create readings --source readings@plant
check 'a batch crosses hq' copy 1 "$SEALED"
check 'a retained value of MQTT crosses hq' sleep_at_site
check 'so does a message for a stored session' queue "$SEALED"
check 'nats-py publishes, requests and pulls across hq' exchange "$SEALED"
check 'the key is replaced' on hq fabric seal acme --rotate
check 'nats-py does the same with the new key' exchange "$SEALED"
check 'so does the copy' copy 2 "$SEALED"
check 'the memory of hq has the subject' memory_has across.event
check 'the memory of hq lacks payloads and headers' memory_lacks "$SEALED"
check 'the files of hq lack them' files_lack "$SEALED"
check 'hq refuses a client of the tenant' fails_with 'only relays' on eve pub across.event x
check 'an administrator reaches the controller' on press tenant show

must 'sealing is switched off' on hq fabric seal acme --off --yes
check 'the copy goes on in clear' copy 3 "$CLEAR-batch"
check 'now the memory of hq has a batch' memory_has "$CLEAR-batch"
check 'nats-py does the same in clear' exchange "$CLEAR"
check 'now the memory of hq has the canary' memory_has "$CLEAR"

summary
