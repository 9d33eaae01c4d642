#!/usr/bin/env bash
# Java connects with the example's SSLContext, and with the PKCS #12 files of 'glocal join'. Each kind of renewal keeps
# these files current. The log explains a handshake of TLS 1.2.
#
# tier: complete
# needs: java jq openssl faketime
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

temporary_hosts java
RUN=$MESH_DIR/run
KEYS=$(home_of app)/contexts/keys/app
PORT=$(free_broker_port)
NATS_PORT=$((PORT + 2))
ENROLL_PORT=$((PORT + 3))
HTTP_PORT=$((PORT + 4))
JAVA=(java -XX:TieredStopAtLevel=1 -cp "$MESH_DIR/classes")

serial() { openssl x509 -noout -serial | sed 's/^serial=0*//'; }
current_serial() { serial <"$KEYS/agent.pem"; }
stored_serial() { openssl pkcs12 -in "$KEYS/agent.p12" -passin "file:$RUN/password" -nokeys -clcerts | serial; }

# store_is_newer_than SERIAL: the certificate has changed, and the key store has the new one.
store_is_newer_than() { [ "$(current_serial)" != "$1" ] && same "$(stored_serial)" "$(current_serial)"; }

# updates_store COMMAND…
updates_store() {
    local before
    before=$(current_serial)
    "$@" && store_is_newer_than "$before"
}

connects_with_stores() {
    local password presented
    password=$(<"$RUN/password")
    presented=$("${JAVA[@]}" "-Djavax.net.ssl.keyStore=$KEYS/agent.p12" "-Djavax.net.ssl.keyStorePassword=$password" \
        "-Djavax.net.ssl.trustStore=$KEYS/root.p12" "-Djavax.net.ssl.trustStorePassword=$password" \
        Serials "$HTTP_PORT" default <<<connect) || return 1
    same "$presented" "$(current_serial)"
}

# Asks for two connections, with a renewal between them.
connect_renew_connect() {
    current_serial >"$RUN/wanted"
    say connect
    wait_for 30 test -s "$RUN/presented"
    on app renew --force >&2
    current_serial >>"$RUN/wanted"
    say connect
}

example_follows_renewal() {
    connect_renew_connect | "${JAVA[@]}" Serials "$HTTP_PORT" example "$KEYS" >"$RUN/presented" || return 1
    diff "$RUN/wanted" "$RUN/presented" && same "$(sort -u "$RUN/presented" | wc -l)" 2
}

# exits_with STATUS TEXT COMMAND…
exits_with() {
    local printed status=0
    printed=$("${@:3}" 2>&1) || status=$?
    say "exit code $status: $printed"
    [ "$status" -eq "$1" ] && [[ $printed == *"$2"* ]]
}

# when_due COMMAND…: runs it with a clock at which the certificate is due.
when_due() {
    # shellcheck disable=SC2034 # lib/join.sh uses it
    local HOST_VARIABLES
    shift_clock +70d
    "$@"
}

java_with_tls12() { "${JAVA[@]}" Serials "$HTTP_PORT" tls12 <<<connect; }
openssl_with_tls12() { openssl s_client -tls1_2 -connect "127.0.0.1:$1" </dev/null; }

must 'the example compiles for Java 11' javac --release 11 -Xlint:all,-options -Werror -d "$MESH_DIR/classes" \
    "$REPO/docs/examples/GlocalTls.java" "$REPO/tests/clients/java/Serials.java"
must 'hq starts' start_broker hq init --host 127.0.0.1 --tenant acme --port "$PORT" --nats-port "$NATS_PORT" \
    --enroll-port "$ENROLL_PORT" --http-port "$HTTP_PORT"
(umask 077 && say changeit >"$RUN/password")
TOKEN=$(agent_token acme/hq/app)

say '── join'
check 'a password without a form is refused' exits_with 2 'needs --form' on app join "$TOKEN" --password-file "$RUN/password"
check 'so is a missing password file' exits_with 2 "$RUN/missing" on app join "$TOKEN" --form pkcs12 --password-file "$RUN/missing"
must 'the token still works' join_with "$TOKEN" app --form pkcs12 --password-file "$RUN/password"
check 'the result names the key store' same "$(joined app form_files)" "$KEYS/agent.p12"
check 'only its owner can read it' same "$(stat -c %a "$KEYS/agent.p12")" 600
check 'Java connects with the stores' connects_with_stores
check 'the example connects to the NATS port' exits_with 0 'TLSv1.3: the broker accepts this client' \
    "${JAVA[@]}" GlocalTls "$KEYS" 127.0.0.1 "$NATS_PORT"
check 'a repeated join adds a form' exits_with 0 agent.der on app join "$TOKEN" --form der

say '── renewals'
check "the example's context presents a renewed certificate" example_follows_renewal
chmod 640 "$KEYS/agent.p12"
check 'renew updates the store' updates_store on app renew --force
check 'the store keeps its mode' same "$(stat -c %a "$KEYS/agent.p12")" 640
check 'a command that renews by itself updates it' updates_store when_due on app whoami
check 'a join with a new token keeps form and password' updates_store join_agent acme/hq/app app

BEFORE=$(current_serial)
share_clock
in_background watch app renew --watch
must 'renew --watch runs' eventually 20 has_said watch watching
set_clock +70d
check 'it updates the store when it renews' eventually 30 store_is_newer_than "$BEFORE"
stop_subscriber watch
HOST_VARIABLES=()

must 'the root is replaced' on hq fabric rekey --root
check 'the stores follow' updates_store on app renew
check 'Java connects with them' connects_with_stores

rm "$KEYS/pkcs12.password"
BEFORE=$(stored_serial)
check 'renew warns of a store without its password' exits_with 0 "agent.p12' is not renewed" on app renew --force
check 'and leaves it alone' same "$(stored_serial)" "$BEFORE"

say '── refusals'
check "the log explains Java's TLS 1.2" logs hq 'only TLS 1.2.*SSLContext' fails_with protocol_version java_with_tls12
check 'also on the port for enrolment' logs hq 'only TLS 1.2' fails_with 'protocol version' openssl_with_tls12 "$ENROLL_PORT"
check "--form is refused for a broker" exits_with 2 'is for clients' on b1 join "$(broker_token hq/b1 acme)" --form pkcs12 --no-start
summary
