#!/usr/bin/env bash
# Devices with passwords use MQTT through 'glocal proxy', and each keeps its own identity.
#
# tier: complete
# needs: python node jq curl mosquitto
# options: --short
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

usage() {
    cat <<'END'
usage: run/tests/mqtt_proxy_test.sh [--short | --bench DEVICES]

  --short           leaves out Chromium, the flood and the rekey
  --bench DEVICES   only measures memory, the return of all devices, and the delay. The goals are for 5000 and a release build
END
}

# The refusals lock out the second to fourth device. The last one logs in during the flood.
DEVICES=5
case $#:${1:-} in
    0:) MODE=full ;;
    1:--short) MODE=short ;;
    2:--bench) MODE=bench DEVICES=$2 ;;
    1:-h | 1:--help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac
need_tool mosquitto_pub
"$REPO/tests/clients/install.sh" mqtt >/dev/null
temporary_hosts mqtt-proxy
RUN=$MESH_DIR/run
PORT=$(free_broker_port)
MQTT=$((PORT + 5)) PLAIN=$((PORT + 6)) METRICS=$((PORT + 10)) PAGE=$((PORT + 11))
export PROXY_CA=$RUN/proxy.pem

drive() { checks "$REPO/tests/clients/mqtt/.venv/bin/python" -B -P "$REPO/tests/mqtt/proxy.py" "$1" "$RUN/passwords.csv" "${@:2}"; }
password_of() { sed -n "s/^$1,//p" "$RUN/passwords.csv"; }
# as LOGIN pub|sub OPTION…
as() { timeout "$CLIENT_SECONDS_MAX" "mosquitto_$2" -p "$PLAIN" -u "$1" -P "$(password_of "$1")" -q 1 -t "own/$1" "${@:3}"; }
# ends_with CODE COMMAND…: the clients of Mosquitto exit with the code of CONNACK.
ends_with() {
    local status=0
    "${@:2}" || status=$?
    same "$status" "$1"
}
enrol() { CLIENT_SECONDS_MAX=900 on hq enrol acme/hq "$RUN/list.csv" --out "$RUN/devices" "$@"; }
login() { on proxy proxy "$@" --logins "$RUN/logins"; }
start_proxy() {
    listen proxy proxy proxy --logins "$RUN/logins" --devices "$RUN/devices" --metrics "$METRICS" --mqtt "$PLAIN" --mqtt-tls $((PORT + 7)) \
        --mqtt-ws $((PORT + 8)) --mqtt-wss $((PORT + 9)) --tls-cert "$PROXY_CA" --tls-key "$RUN/proxy.key" --origin "http://127.0.0.1:$PAGE/"
}
restart_proxy() { stop_subscriber proxy && cat "$RUN/proxy.err" >>"$RUN/earlier.err" && start_proxy; }
metric_is() { same "$(curl -fsS --noproxy '*' "http://127.0.0.1:$METRICS/metrics" | sed -n "s/^glocal_proxy_$1 //p")" "$2"; }
new_certificate() {
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=proxy -addext subjectAltName=IP:127.0.0.1 -keyout "$RUN/proxy.key" -out "$PROXY_CA"
}

must 'hq starts' start_broker hq init --host 127.0.0.1 --tenant acme --port "$PORT" --nats-port $((PORT + 2)) --enroll-port $((PORT + 3)) --mqtt-port "$MQTT"
on hq tenant example | sed 's,"\(readings\|orders\)/{region}/,"own/,' >"$RUN/acme.toml"
must 'a rule confines each device' on hq tenant apply "$RUN/acme.toml" --yes
{ say name && seq -f 'press-%04.0f' "$DEVICES"; } >"$RUN/list.csv"
must 'the devices are enrolled' enrol
login add-login --list "$RUN/list.csv" >"$RUN/passwords.csv" 2>/dev/null
must 'the operator has a certificate with RSA' new_certificate
must 'the proxy finds its broker' start_proxy
mapfile -t URLS <"$RUN/proxy.ready"

if [ "$MODE" = bench ]; then
    drive delay "${URLS[0]}" "$RUN/devices/press-0001" "$MQTT"
    drive flood "${URLS[0]}" "$(<"$RUN/proxy.sub")"
    must 'the proxy starts afresh' restart_proxy
    (wait_for 600 not_alive "$RUN/proxy.sub" && start_proxy) &
    drive hold "${URLS[0]}" "$(<"$RUN/proxy.sub")"
    wait
    summary
    exit
fi

say '── clients'
drive check "${URLS[@]}"
check 'TLS 1.2 with RSA works' as press-0001 pub -m a -h 127.0.0.1 -p $((PORT + 7)) --cafile "$PROXY_CA" --tls-version tlsv1.2
must 'the certificate of the proxy is replaced' new_certificate
check 'the proxy loads it' eventually 20 as press-0001 pub -m a -h 127.0.0.1 -p $((PORT + 7)) --cafile "$PROXY_CA"
check 'a second add-login keeps the passwords' same "$(login add-login --list "$RUN/list.csv" 2>/dev/null)" ''
check 'a plain port beyond loopback needs --plain' ends_with 2 on proxy proxy --mqtt 0.0.0.0:0 --logins "$RUN/logins" --devices "$RUN/devices"

say '── restarts'
must 'a device subscribes, and sleeps' as press-0002 sub -c -i sleeper -E
must 'it gets an order' on hq pub --topic own/press-0002 --class ctrl --ack first
stop_broker hq KILL
must 'the proxy starts without broker and controller' restart_proxy
check 'it says that the server is unavailable' ends_with 3 as press-0002 pub -m a
must 'hq starts again' start_broker hq
check 'the stored session has the order' same "$(as press-0002 sub -c -i sleeper -C 1)" first

say '── refusals'
mosquitto_passwd -b "$RUN/logins" john.doe 'chosen secret'
say 'john.doe,chosen secret' >>"$RUN/chosen.csv"
as_john() { mosquitto_pub -p "$PLAIN" -u john.doe -P 'chosen secret' -t own/press-0002 -m a -q 1; }
check 'a login without a folder is not authorised' eventually 20 ends_with 5 as_john
ln -s "$(find "$(home_of hq)/contexts/keys" -name agent.key -printf %h)" "$RUN/devices/john.doe"
check "nor is an administrator's certificate" ends_with 5 as_john
check 'the log says so' has_said proxy "john.doe: its certificate is an administrator's"
ln -sfn press-0002 "$RUN/devices/john.doe"
rm "$RUN/devices/press-0002/.device"
check "a line of mosquitto_passwd works, with a folder of 0.7.0" as_john

as press-0003 sub >/dev/null 2>&1 &
REMOVED=$!
must 'a device is connected' eventually 20 metric_is connections 1
# shellcheck disable=SC2016 # the dollars are part of the hash
say 'old:$6$c2FsdA==$aGFzaA==' >>"$RUN/logins"
must 'its login is removed' login remove-login press-0003
wait "$REMOVED" && STATUS=0 || STATUS=$?
check 'that ends its connection and refuses the next, beside a faulty line' same "$STATUS" 4
must 'a start passes that line' restart_proxy
check 'and names it' has_said proxy 'logins:6: the hash is damaged.*old is refused'
must 'the line can be removed' login remove-login old
head -c 4096 /dev/zero >>"$RUN/logins"
must 'so can a login, after a crash has left NUL bytes' login remove-login john.doe
check 'it is refused' eventually 20 ends_with 4 as_john
check 'a name of digits is printed as devices send it' same "$(login add-login 4711 2>/dev/null | cut -d, -f1)" 4711
must 'a certificate is revoked' on hq revoke --agent acme/hq/press-0004
check 'MQTT 3.1.1 gets its code' ends_with 5 as press-0004 pub -m a
check 'MQTT 5, too' ends_with 135 as press-0004 pub -m a -V 5
check 'a password in place of the name is refused' ends_with 4 mosquitto_pub -p "$PLAIN" -u "$(password_of press-0001)" -P press-0001 -t a -m a
check 'a client without a login is refused' ends_with 4 mosquitto_pub -p "$PLAIN" -t a -m a
check 'the metrics count refusals' metric_is 'refusals_total{reason="certificate"}' 2
sed 's,^administrators = \["hq/admin",&\, "hq/press-0002",' "$(state_of hq)/fabric/plan.toml" >"$RUN/plan.toml"
must "a device's name becomes that of an administrator" on hq fabric apply "$RUN/plan.toml" --yes --wait
check 'its password no longer admits it' eventually 20 ends_with 5 as press-0002 pub -m a

say '── a device that cannot stay connected'
head -c 1059536 /dev/zero >"$RUN/large"
check 'the list of 150 Zigbee devices is retained' as press-0001 pub -r -f "$RUN/large"
must 'and deleted' as press-0001 pub -r -n
head -c 2200000 /dev/zero >"$RUN/large"
for _ in 1 2 3; do as press-0001 pub -f "$RUN/large" 2>/dev/null || true; done
has_remedy() { { on hq status || true; } | grep 'acme/hq/press-0001 loses its connection again and again: .*raise max_payload'; }
check 'status names it, and the key' eventually 20 has_remedy

if [ "$MODE" = full ]; then
    say '── a browser, a flood and a rekey'
    "$REPO/tests/clients/browser/install.sh" >/dev/null
    checks node "$REPO/tests/clients/browser/mqtt.js" --url "${URLS[2]}" --user press-0001 --password "$(password_of press-0001)" --port "$PAGE" \
        --executable "$(command -v chromium || command -v chromium-browser || command -v google-chrome)"
    drive flood "${URLS[0]}" "$(<"$RUN/proxy.sub")"
    must 'the root is replaced' on hq fabric rekey --root
    must 'before the proxy has renewed' on hq fabric rekey --finish --force
    check 'it follows by itself' eventually 90 as press-0001 pub -m a
fi

mv "$RUN/logins" "$RUN/logins.away"
check 'a missing file of logins is named' eventually 20 has_said proxy 'logins is gone'
mv "$RUN/logins.away" "$RUN/logins"

cut -d, -f2 "$RUN"/{passwords,chosen}.csv >"$RUN/secrets"
check 'no log has a password' finds_none -lFf "$RUN/secrets" "$RUN"/{proxy,earlier}.err "$RUN/logins" "$(log_file hq)"
summary
