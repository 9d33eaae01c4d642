#!/usr/bin/env bash
# nats-py without TLS publishes, requests and pulls through 'glocal proxy', across a renewal of the agent's certificate and the loss
# of one of its two brokers. The home of the streams and the responder are at a third broker.
#
# tier: complete
# needs: python openssl jq
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"
# shellcheck source=run/lib/migrate.sh
source "$REPO/run/lib/migrate.sh"

"$REPO/tests/clients/install.sh" python >/dev/null
temporary_hosts proxy
RUN=$MESH_DIR/run
CLIENT=("$PYTHON" -B "$REPO/tests/clients/python/through_proxy.py")
# The client needs each of its messages, so no bridge may end because the machine is busy.
HOST_VARIABLES+=(GLOCAL_BRIDGE_GRACE_MS=8000)
say right-secret >"$RUN/password"

login() { timeout "$CLIENT_SECONDS_MAX" "${CLIENT[@]}" login "$1"; }

# has_rounds RECONNECTIONS COUNT: the client has made so many rounds after exactly so many reconnections.
has_rounds() {
    [ "$(grep -cx "reconnections $1" "$RUN/client.out")" -lt "$2" ] || return 0
    tail -n 15 "$RUN"/{client.out,client.err,open.err}
    return 1
}

# works RECONNECTIONS: waits for four more rounds, so one of them has large payloads.
works() { eventually 30 has_rounds "$1" "$(($(grep -cx "reconnections $1" "$RUN/client.out" || true) + 4))"; }

# serials_at HOST: prints the serial numbers of the certificates of its NATS sessions, without leading zeros.
serials_at() { on "$1" sessions --json | jq -r '.sessions[].session | select(.protocol == "nats").serial | sub("^0+"; "")'; }
own_serial() { certificate "$(joined app cert)" -serial | sed 's/^serial=0*//' | tr A-F a-f; }
has_own_serial() { same "$(serials_at "$1")" "$(own_serial)"; }

# The host has no context, so the command cannot get as far as listening.
is_usage_error() {
    local printed status=0
    printed=$(on bare proxy "${@:2}" 2>&1) || status=$?
    say "exit code $status, should be 2 with '$1': $printed"
    [ "$status" -eq 2 ] && [[ $printed == *"$1"* ]]
}

for address in 0.0.0.0:0 '[::]:0'; do
    check "$address without a password is refused" is_usage_error 'needs a password' --listen "$address"
done
check 'with a password, only the context is missing' is_usage_error 'no broker address' --listen 0.0.0.0:0 --password-file "$RUN/password"

must 'hq starts' start_controller other
must 'plant/b1 joins' join_broker plant/b1 other
must 'plant/b2 joins' join_broker plant/b2 other
must 'acme is added' on hq fabric add tenant acme --regions hq,plant --home hq/broker --wait
must 'an agent joins at plant' join_agent acme/plant/app app
must 'an agent joins at hq' join_agent acme/hq/anna anna
must 'it answers requests' listen echo anna reply echo --echo
must 'the store answers at plant' eventually 20 used app messages

must 'the proxy starts' listen open app proxy --listen 0
OPEN=$(<"$RUN/open.ready")
check 'it prints its address on loopback' grep -xE 'listening on nats://127\.0\.0\.1:[0-9]+' "$RUN/open.out"
check 'it warns of local users' has_said open 'warning: every user of this machine can act as acme/plant/app'

touch "$RUN/rounds"
spawn client "${CLIENT[@]}" work "$OPEN" "$RUN/rounds"
must 'nats-py starts' works 0
pass 'nats-py publishes, requests and pulls without TLS'
OLD_SERIAL=$(own_serial)
if [ -n "$(serials_at b1)" ]; then USED=b1 SPARE=b2; else USED=b2 SPARE=b1; fi
check "its session has the agent's certificate" has_own_serial $USED

must 'the certificate is renewed' on app renew --force
check 'it is a new one' test "$(own_serial)" != "$OLD_SERIAL"
check 'the client goes on without a reconnection' works 0
stop_broker $USED KILL
check 'after the loss of its broker, it reconnects once and goes on' works 1
check 'its session at the other broker has the new certificate' has_own_serial $SPARE
rm "$RUN/rounds"
must 'the client ends' wait_for 30 not_alive "$RUN/client.sub"
rm "$RUN/client.sub"
check 'it has pulled each stored job' same "$(tail -n 1 "$RUN/client.out")" 'unfinished 0'

must 'a proxy with a password starts, although a broker is down' listen locked app proxy --listen 0 --password-file "$RUN/password"
LOCKED=$(<"$RUN/locked.ready")
check 'it warns that nothing is encrypted' has_said locked 'warning: whoever has the password can act as acme/plant/app.*unencrypted'
check 'a wrong password is refused' fails_with 'Authorization Violation' login "${LOCKED/\/\////any:wrong-secret@}"
check 'a missing one, too' fails_with 'Authorization Violation' login "$LOCKED"
check 'the proxy reports it' has_said locked 'wrong password, or none \(refusal 2\)'
check 'the password lets a client in' login "${LOCKED/\/\////any:right-secret@}"
check 'it also works as a token' login "${LOCKED/\/\////right-secret@}"
check 'no output has a password' finds_none -l -- -secret "$RUN"/locked.{out,err} "$(log_file hq)" "$RUN"/*.log

stop_broker $SPARE KILL
check 'without any broker, a client gets the reason' fails_with 'no session with a broker' login "$OPEN"
check 'the proxy warns of it' has_said open 'clients are refused meanwhile'
# nats.js stays after the refusal, and waits for its PONG.
exec {staying}<>"/dev/tcp/127.0.0.1/${OPEN##*:}"
printf 'CONNECT {"verbose":false}\r\nPING\r\n' >&"$staying"
must 'a client that stays is refused, too' timeout "$CLIENT_SECONDS_MAX" grep -m1 -e -ERR <&"$staying"
must 'the first broker starts again' start_broker $USED
check 'the client that has stayed gets its session' timeout "$CLIENT_SECONDS_MAX" grep -m1 PONG <&"$staying"
check 'the proxy serves clients again' login "$OPEN"
summary
