#!/usr/bin/env bash
# The example's reader and its devices' answers, and further rules by purpose: the commands, nats-py and nats.js read a stream and watch a
# bucket with only these rules, and can do nothing else.
#
# tier: complete
# needs: python node jq mosquitto
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

usage() { say 'usage: run/tests/purposes_test.sh'; }

case $* in
    '') ;;
    -h | --help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac

CLIENTS=$REPO/tests/clients
"$CLIENTS/install.sh" python javascript
temporary_hosts purposes
FILE=$MESH_DIR/run/acme.toml
MQTT=$(free_ports 1)

# rule ACCESS LINE…: for the client 'program'.
rule() { printf '%s\n' '[[rule]]' 'region = "hq"' 'agent = "program"' 'effect = "allow"' "access = \"$1\"" "${@:2}"; }
says() { grep -E -- "$1" <<<"$(on "${@:2}" 2>&1)"; }
as_client() { timeout 300 "${@:2}" "$(joined "$1" nats)" "$(joined "$1" root)" "$(joined "$1" cert)" "$(joined "$1" key)"; }
as_program() { as_client program "$@"; }
as_press() { "$1" -V 5 -h 127.0.0.1 -p "$MQTT" --cafile "$(joined press root)" --cert "$(joined press cert)" --key "$(joined press key)" "${@:2}"; }

# answers_an_order OPTION…: the press waits for one order with these options, and answers at its response topic.
answers_an_order() {
    local topic
    topic=$(as_press mosquitto_sub -t orders/plant/press -C 1 -W 60 -F %R "$@") && as_press mosquitto_pub -q 1 -t "$topic" -m stopped
}
gets_answer() { same "$(on hq request orders.plant.press stop --raw --timeout 20s "$@")" stopped; }

must 'the controller starts' start_controller acme
{ on hq tenant example && printf '[[consumer]]\nstream = "readings"\nname = "%s"\ndeliveries = "unlimited"\n' forward-sql python; } >"$FILE"
must 'the example is applied' eventually 20 on hq tenant apply "$FILE"
check 'and leaves no difference' on hq tenant diff "$FILE"
on hq tenant show --streams >"$MESH_DIR/run/shown.toml"
check "nor does the output of 'show'" on hq tenant diff "$MESH_DIR/run/shown.toml"
check 'which keeps the unlimited deliveries' grep 'deliveries = "unlimited"' "$MESH_DIR/run/shown.toml"
must 'a site joins' join_broker plant/b1 acme --site --mqtt-port "$MQTT"
for client in plant/press plant/panel hq/reader hq/program; do must "$client joins" join_agent "acme/$client" "${client#*/}"; done
must 'the site has the stream' eventually 30 on hq tenant apply "$FILE" --yes --wait
must 'the press stores a reading' as_press mosquitto_pub -q 1 -t readings/plant/press -m 71
must 'a setting is stored' on hq kv put config speed 7

say "── the example's reader"
check 'it gets the reading' eventually 30 says 'readings.plant.press 71' reader stream get readings
check 'it pulls the reading' says 71 reader stream pull readings --consumer forward-sql --ack
check 'it moves its consumer back' on reader stream seek readings 1 --consumer forward-sql
check 'it watches the bucket' says 7 reader kv watch config --count 1
check 'and its mirror at the site' eventually 20 says speed reader kv keys config --site plant
check 'none of this was refused' log_lacks hq 'DENY.*agent=reader'
check 'it cannot purge' fails_with 'DENY' on reader stream purge readings --yes

say '── a device answers'
must 'a subscriber to everything does not disturb' listen audit hq sub '>'
for options in '' '-c -i press -q 1'; do
    read -ra words <<<"$options"
    answers_an_order "${words[@]}" &
    check "the answer arrives, with the options '$options'" eventually 30 gets_answer --class ctrl
    wait $! && status=0 || status=$?
    check 'the device has its confirmation' same "$status" 0
done
stop_subscriber audit

say '── filters that match nothing'
check 'a level too deep' says "not 'readings.plant.press' itself" hq stream get readings --subject 'readings.plant.press.>'
check 'a level too high' says "does not match the names below it" hq stream get readings --last --subject readings.plant
check 'outside the stream' says 'matches no subject of the stream' hq stream purge readings --subject 'reading.>' --yes
check 'of a new consumer' says 'matches no subject of the stream' hq stream create readings --consumer slip --filter 'reading.>'

say '── libraries'
# The example's rules for all clients go, so that the program has only those by purpose.
{
    sed '/^# Each device/,/^# The administrator/d' "$FILE"
    printf '[[stream]]\nname = "%s"\nmax_bytes = "1 MiB"\n' secrets results
    printf '[[bucket]]\nname = "%s"\nkind = "%s"\nmax_bytes = "20 MiB"\n' state kv files object
    printf '[[consumer]]\nstream = "KV_config"\nname = "theirs"\n'
    rule read 'stream = "readings"' 'consumer = ["python", "own"]'
    rule read 'bucket = "config"'
    rule read 'bucket = "state"'
    rule write 'bucket = "state"'
    rule write 'bucket = "files"'
    rule write 'stream = "results"'
} >"$MESH_DIR/run/program.toml"
must 'the rules are applied' on hq tenant apply "$MESH_DIR/run/program.toml" --yes --wait
check 'nats-py' as_program "$CLIENTS/python/.venv/bin/python" "$CLIENTS/python/purposes.py"
check 'nats.js' as_program node "$CLIENTS/javascript/purposes.js"
check "another's consumer of the bucket has not moved" says 7 hq stream pull KV_config --consumer theirs --ack
check 'the file still has no difference' on hq tenant diff "$MESH_DIR/run/program.toml"

say "── the manual's recipe for each client's own part"
{
    cat "$FILE"
    sed -n '/^### Give each client its own part/,/^```$/p' "$REPO/docs/reference/tenant-file.md" | sed '1,/^```toml/d; $d'
    printf '%s\n' '[[rule]]' 'effect = "allow"' 'access = "write"' 'bucket = "config"' 'filter = "{region}.{agent}.>"'
} >"$MESH_DIR/run/parts.toml"
must 'the rules are applied' on hq tenant apply "$MESH_DIR/run/parts.toml" --yes --wait
must 'the press has a key' on hq kv put config plant.press.speed 9
must 'another region has a reading' on hq stream put readings.hq.admin secret
check 'the press reads its key' eventually 20 says '^9' press kv get config plant.press.speed --raw --site plant
check 'the panel cannot' fails_with 'permission' on panel kv get config plant.press.speed --site plant
check 'nats-py reads and writes only its part' as_client panel "$CLIENTS/python/.venv/bin/python" "$CLIENTS/python/own_part.py"
summary
