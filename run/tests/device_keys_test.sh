#!/usr/bin/env bash
# Keys of RSA, certificate requests, PKCS #12 and DER from 'glocal enrol' connect, also after a renewal and a rekey.
#
# tier: complete
# needs: jq curl
# options: --short
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

usage() { say 'usage: run/tests/device_keys_test.sh [--short]    --short leaves out Java and the rekey'; }

case $* in
    '') IS_SHORT=false ;;
    --short) IS_SHORT=true ;;
    -h | --help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac
temporary_hosts device-keys
RUN=$MESH_DIR/run
OUT=$RUN/devices
PORT=$(free_broker_port)
URL=https://127.0.0.1:$((PORT + 4))/v1/streams

# enrol NAME OPTION…: prints the result.
enrol() {
    say "$1" >"$RUN/list"
    on hq enrol acme/hq "$RUN/list" --out "$OUT/$1" --json "${@:2}" | jq -r .result
}
enrol_gives() { same "$(enrol "${@:2}")" "$1"; }
is_usage_error() {
    local printed status=0
    printed=$(enrol "${@:2}" 2>&1) || status=$?
    say "exit code $status: $printed"
    [ "$status" -eq 2 ] && [[ $printed == *"$1"* ]]
}
new_request() { openssl req -new -newkey rsa:2048 -nodes -subj /CN=ignored -keyout "$RUN/$1.key" -outform DER -out "$RUN/$1.csr"; }
get() { curl -fsS --noproxy '*' "$@" "$URL"; }
with_pem() { get --cacert "$1/root.pem" --cert "$1/agent.pem" --key "${2:-$1/agent.key}"; }
with_p12() { get --cacert "$1/root.pem" --cert-type P12 --cert "$1/agent.$2:$(<"$1/pkcs12.password")"; }
with_der() {
    openssl x509 -inform DER -in "$1/root.der" -out "$RUN/root.pem"
    for name in agent ca; do openssl x509 -inform DER -in "$1/$name.der"; done >"$RUN/chain.pem"
    get --cacert "$RUN/root.pem" --cert "$RUN/chain.pem" --key-type DER --key "$1/agent.key.der"
}
with_java() { java -cp "$MESH_DIR/java" Connect "$1" "$URL" "${@:2}"; }
with_java_and_own_key() { cp -a "$1" "$RUN/own" && cp "$RUN/plc.key" "$RUN/own/agent.key" && with_java "$RUN/own" && rm -r "$RUN/own"; }
is_rsa() { openssl x509 -in "$1/agent.pem" -noout -text | grep 'Public-Key: (2048 bit)'; }
has_same_leaf() { cmp "$1/agent.der" <(openssl pkcs12 -in "$1/agent.p12" -passin "file:$1/pkcs12.password" -nokeys | openssl x509 -outform DER); }

all_work() {
    local panel=$OUT/panel/panel plc=$OUT/plc/plc
    check "$1: the key is RSA" is_rsa "$panel"
    check "$1: it connects" with_pem "$panel"
    check "$1: so do PKCS #12" with_p12 "$panel" p12
    check "$1: its old form" with_p12 "$panel" pfx
    check "$1: and DER" with_der "$panel"
    check "$1: they have the present certificate" cmp "$panel/agent.der" <(openssl x509 -in "$panel/agent.pem" -outform DER)
    check "$1: all of them" has_same_leaf "$panel"
    check "$1: the device's own key connects" with_pem "$plc" "$RUN/plc.key"
    ! $IS_SHORT || return 0
    check "$1: Java with RSA" with_java "$panel"
    check "$1: Java with PKCS #12" with_java "$panel" p12
    check "$1: Java with its old form" with_java "$panel" pfx
    check "$1: Java with the device's own key" with_java_and_own_key "$plc"
}

$IS_SHORT || must "Java's client compiles" javac -d "$MESH_DIR/java" "$REPO/tests/clients/chains/Connect.java"
must 'hq starts' start_broker hq init --host 127.0.0.1 --tenant acme --port "$PORT" --nats-port $((PORT + 2)) --enroll-port $((PORT + 3)) --http-port $((PORT + 4))
mkdir "$OUT"
must 'a device makes a request' new_request plc
must 'it is enrolled' enrol_gives enrolled plc --csr "$RUN/plc.csr"
must 'another one gets RSA in all forms' enrol_gives enrolled panel --key-type rsa --form pkcs12,pkcs12-legacy,der
all_work new
check 'a request is not renewed early' enrol_gives 'not due' plc
check 'an administrator renews it' enrol_gives renewed plc --force --context admin
check 'a renewal needs no flag for the forms' enrol_gives renewed panel --force
all_work renewed

if ! $IS_SHORT; then
    must 'the root is replaced' on hq fabric rekey --root
    for name in plc panel; do check "$name follows the rekey" enrol_gives renewed "$name"; done
    all_work overlap
    must 'the administrator follows' on hq renew
    must 'the rekey ends without force' on hq fabric rekey --finish
    for name in plc panel; do must "$name drops the old root" enrol "$name"; done
    all_work rekeyed
fi

say '── revocations'
cp -a "$OUT/plc/plc" "$RUN/stolen"
must 'the device makes another key' new_request next
check 'that needs --replace' is_usage_error 'add --replace plc' plc --csr "$RUN/next.csr"
check '--replace needs a new key' is_usage_error 'make a new one' plc --replace plc --csr "$RUN/plc.csr"
check 'with one, it works' enrol_gives enrolled plc --replace plc --csr "$RUN/next.csr"
rm -r "$OUT/plc/plc" && cp -a "$RUN/stolen" "$OUT/plc/plc"
check 'the revoked request is not renewed' enrol_gives failed plc --force
rm -r "$OUT/plc/plc"
check 'nor enrolled again' enrol_gives failed plc --csr "$RUN/plc.csr"
check 'a replaced device is enrolled' enrol_gives enrolled panel --replace panel
check 'it keeps its kind of key' is_rsa "$OUT/panel/panel"
check 'and its forms' has_same_leaf "$OUT/panel/panel"
summary
