#!/usr/bin/env bash
# Clients of beta at plant use a service and a stream of acme at lab. The broker hq between them relays acme, at last sealed.
#
# tier: complete
# needs: python curl jq mosquitto
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

"$REPO/tests/clients/install.sh" python
temporary_hosts services
need_tool curl
PYTHON=$REPO/tests/clients/python/.venv/bin/python
CALLER=beta/plant/buyer
HTTP_PORT=$(free_ports 1)
MQTT_PORT=$(free_ports 1)

must 'hq starts' start_controller beta
must 'plant/b1 joins' join_broker plant/b1 beta --http-port "$HTTP_PORT"
must 'lab/b2 joins' join_broker lab/b2 beta --mqtt-port "$MQTT_PORT"
must 'acme is added' on hq fabric add tenant acme --regions hq,plant,lab --home lab/b2 --administrators lab/anna --wait
must 'the caller joins at plant' join_agent $CALLER buyer
must 'the owner joins at lab' join_agent acme/lab/anna anna

RULES=$MESH_DIR/run/rules.toml
read_rules() { on anna tenant show >"$RULES"; }
must 'the owner reads its rules' eventually 20 read_rules
for name in prices orders; do
    printf '[[grant]]\nname = "%s"\nto = "beta"\naccess = "request"\nfilter = "%s.>"\n' $name $name >>"$RULES"
done
must 'the owner gives the grants' on anna tenant apply "$RULES" --yes --wait
must 'the owner has a stream' eventually 20 on anna stream create orders --sender
# shellcheck disable=SC2016 # neither is a variable of this shell
must 'the owner has a service' listen prices anna reply '$SENDER.prices.who' --command 'printf %s "$GLOCAL_SENDER"'

# post PATH CURL-OPTION…: as the caller.
post() {
    curl --disable --silent --show-error --noproxy '*' --max-time "$CLIENT_SECONDS_MAX" --cacert "$(joined buyer root)" \
        --cert "$(joined buyer cert)" --key "$(joined buyer key)" -H 'Glocal-Header: Glocal-Sender: forged' "${@:2}" \
        "https://127.0.0.1:$HTTP_PORT/v1/$1"
}

# has_sender SEQUENCE
has_sender() { same "$(on anna stream get orders "$1" --json | grep -oE "$CALLER|forged")" $CALLER; }

command_calls() { same "$(on buyer request T.acme.ctrl.prices.who '' --raw --timeout 2s)" $CALLER; }
command_stores() { has_sender "$(on buyer stream put T.acme.bulk.orders.new x -H glocal-sender=forged --json | jq .seq)"; }
curl_calls() { same "$(post request/T.acme.ctrl.prices.who -d '')" $CALLER; }
curl_stores() { has_sender "$(post publish/T.acme.bulk.orders.new -d x | jq .seq)"; }

python_calls_and_stores() {
    local host arguments=()
    for host in buyer anna; do
        arguments+=("$(joined $host nats)" "$(joined $host root)" "$(joined $host cert)" "$(joined $host key)")
    done
    timeout "$CLIENT_SECONDS_MAX" "$PYTHON" "$REPO/tests/join/nats_service.py" "${arguments[@]}"
}

as_device() {
    timeout "$CLIENT_SECONDS_MAX" "$1" -V 5 -h 127.0.0.1 -p "$MQTT_PORT" --cafile "$(joined anna root)" \
        --cert "$(joined anna cert)" --key "$(joined anna key)" "${@:2}"
}

# Answers one request with its user properties.
answer_as_device() {
    local request
    # shellcheck disable=SC2016 # a level of the filter
    request=$(as_device mosquitto_sub -t '$SENDER/prices/device' -C 1 -W 3 -F '%R %P') || return 0
    as_device mosquitto_pub -t "${request%% *}" -m "${request#* }"
}

device_answers() { same "$(on buyer request T.acme.ctrl.prices.device '' --raw --timeout 3s)" "Glocal-Sender:$CALLER"; }

# try_clients STATE
try_clients() {
    check "$1: the Rust client calls" eventually 20 command_calls
    check "$1: the Rust client stores" command_stores
    check "$1: curl calls" curl_calls
    check "$1: curl stores" curl_stores
    check "$1: nats-py calls and stores" python_calls_and_stores
}

try_clients 'in clear'
check 'the caller cannot read the stream' fails_with cross-tenant on buyer request "T.acme.ctrl.\$JS.API.STREAM.INFO.orders" ''
check 'a missing class is explained' fails_with 'the classes are' on buyer request T.acme.prices.who ''
check 'so is a schedule' fails_with 'no grant lets you schedule' on buyer stream put T.acme.bulk.orders.new x --in 1s
check "the owner's trace names the grant" grep -F "lets beta send requests" <(on anna trace prices.who)
touch "$MESH_DIR/run/answering"
while [ -e "$MESH_DIR/run/answering" ]; do answer_as_device || true; done >"$MESH_DIR/run/device.out" 2>&1 &
check 'an MQTT device answers, and sees the sender' eventually 20 device_answers
rm "$MESH_DIR/run/answering"

say '── the rules of the caller'
must 'the owner reads its rules again' read_rules
printf '[[grant]]\nname = "news"\nto = "beta"\naccess = "read"\nfilter = "news.>"\n' >>"$RULES"
must 'and lets beta read its news' on anna tenant apply "$RULES" --yes --wait
# rule AGENT ACCESS FILTER [LINE]
rule() { printf '[[rule]]\nagent = "%s"\neffect = "allow"\naccess = "%s"\nfilter = "%s"\n%s\n' "$1" "$2" "$3" "${4:-}"; }
{
    say 'unlisted = "deny"'
    rule admin read '>' && rule admin write '>'
    rule buyer read '_INBOX.>' && rule buyer read '*.*.*' && rule buyer write '_INBOX.>' && rule buyer write 'prices.>'
} >"$RULES"
must 'beta denies everything unlisted' on hq tenant apply "$RULES" --wait
check 'a client without a rule for the grant cannot call' fails_with not-in-allow-list on buyer request T.acme.ctrl.prices.who ''
check 'nor store' fails_with 'allow rules' on buyer stream put T.acme.bulk.orders.new x
check 'nor subscribe' fails_with not-in-allow-list on buyer sub 'T.acme.*.news.>' --timeout 2s
check 'nor call with curl' grep -F 'allow rules' <(post request/T.acme.ctrl.prices.who -d '')
check 'its trace names the missing rule' grep -F 'from = "acme"' <(on buyer trace T.acme.ctrl.prices.who)
check 'nats-py gets neither granted messages nor the replies for others' timeout "$CLIENT_SECONDS_MAX" "$PYTHON" \
    "$REPO/tests/join/nats_confined.py" "$(joined buyer nats)" "$(joined buyer root)" "$(joined buyer cert)" "$(joined buyer key)"
for names in write:prices write:orders read:news; do rule buyer "${names%:*}" "${names#*:}.>" 'from = "acme"'; done >>"$RULES"
must 'beta gives the client rules for the grants' on hq tenant apply "$RULES" --yes --wait
check 'they are shown as they were written' same "$(on hq tenant show | grep -A 1 -x 'from = "acme"' | grep -c '^filter = "[a-z]*\.>"')" 3
check 'the client subscribes' listen news buyer sub 'T.acme.*.news.>'

must 'acme is sealed' on hq fabric seal acme --at plant/b1,lab/b2 --wait
try_clients sealed
stop_broker b2
check "the caller learns that the owner's home is away" \
    eventually 20 fails_with 'streams of acme are out of reach' on buyer stream put T.acme.bulk.orders.new x --timeout 2s
wait
summary
