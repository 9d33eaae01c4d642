#!/usr/bin/env bash
# MQTT and HTTP with their usual command-line clients. A message crosses between the two, and stays in its tenant.
# mqtt_test.sh and http_test.sh have the details of each protocol.
#
# tier: default
# needs: curl jq mosquitto_pub
# release: parallel
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

temporary_hosts protocols
PORT=$(free_broker_port)
HTTP_PORT=$((PORT + 4))
MQTT_PORT=$((PORT + 5))

# The host of each client has the name of its tenant.
keys_of() { say "$(home_of "$1")/contexts/keys/$1"; }

# http TENANT PATH OPTION…
http() {
    local keys
    keys=$(keys_of "$1")
    curl --silent --show-error --fail --noproxy '*' --max-time "$CLIENT_SECONDS_MAX" --cacert "$keys/root.pem" \
        --cert "$keys/agent.pem" --key "$keys/agent.key" "https://127.0.0.1:$HTTP_PORT/v1/$2" "${@:3}"
}

# mqtt pub|sub TENANT OPTION…
mqtt() {
    local keys
    keys=$(keys_of "$2")
    timeout "$CLIENT_SECONDS_MAX" "mosquitto_$1" -h 127.0.0.1 -p "$MQTT_PORT" --cafile "$keys/root.pem" \
        --cert "$keys/agent.pem" --key "$keys/agent.key" -q 1 "${@:3}"
}

# has_stored TENANT 'SUBJECT PAYLOAD, …'
has_stored() {
    same "$(http "$1" streams/readings/messages | jq -r 'map("\(.subject) \(.data | @base64d)") | join(", ")')" "$2"
}

# session_gets TENANT 'TOPIC PAYLOAD': the first message that has waited for the tenant's stored session.
session_gets() { same "$(mqtt sub "$1" -c -i press -t 'orders/#' -v -C 1)" "$2"; }

must 'hq starts' start_broker hq init --host 127.0.0.1 --tenant acme --tenant beta --port "$PORT" \
    --nats-port "$((PORT + 2))" --enroll-port "$((PORT + 3))" --http-port "$HTTP_PORT" --mqtt-port "$MQTT_PORT"
for tenant in acme beta; do
    must "a client of $tenant joins" join_agent "$tenant/hq/$tenant" "$tenant"
    must 'it creates a stream' http "$tenant" streams/readings -X PUT
    must 'it subscribes and leaves' mqtt sub "$tenant" -c -i press -t 'orders/#' -E
done

check 'MQTT 3.1.1 publishes' mqtt pub acme -V mqttv311 -t readings/press -m 71
check 'MQTT 5 publishes' mqtt pub acme -V mqttv5 -t readings/press -m 72
check 'HTTP publishes' http acme publish/readings.oven -d 180
check 'so does the other tenant' mqtt pub beta -t readings/press -m 9
check "HTTP reads acme's messages in their order" has_stored acme 'readings.press 71, readings.press 72, readings.oven 180'
check 'beta has only its own' has_stored beta 'readings.press 9'

check 'acme sends a command to its absent device' mqtt pub acme -t orders/press -m stop
check 'beta uses the same topic' mqtt pub beta -t orders/press -m start
check "acme's device gets its command" session_gets acme 'orders/press stop'
check "beta's device, with the same client id, gets its own" session_gets beta 'orders/press start'

summary || exit "$FAILED"
