#!/usr/bin/env bash
# Clients with OpenSSL, Go, Node, Java, mbedTLS and wolfSSL work in each phase of 'rekey --root'. So does a fabric whose root has expired.
set -euo pipefail
# shellcheck source=run/lib/recovery.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../lib/recovery.sh"
# shellcheck source=run/lib/rekey.sh
source "$REPO/run/lib/rekey.sh"

need_tool mosquitto_pub
need_tool faketime
CLIENTS=$REPO/tests/clients
must 'the libraries are installed' "$CLIENTS/install.sh" python go
must "Java's client compiles" javac -d "$MESH_DIR/java" "$CLIENTS/chains/Connect.java"
must 'the small clients compile' cc -o "$MESH_DIR/small" "$CLIENTS/chains/small.c" -lmbedtls -lmbedx509 -lmbedcrypto -lwolfssl
HOST_VARIABLES=(GLOCAL_MQTT_TLS12=true)
PORT=$(free_broker_port)
# mbedTLS 2 compares only host names, and no addresses.
must 'hq starts' start_broker hq init --host 127.0.0.1 --host localhost --tenant acme --port "$PORT" --nats-port $((PORT + 2)) \
    --enroll-port $((PORT + 3)) --http-port $((PORT + 4)) --mqtt-port $((PORT + 5))
must 'a client joins' join_agent acme/hq/press press
must 'a broker joins' join_broker plant/b1 acme
take_root_key_away
KEYS=$(keys_of press)
cp -a "$KEYS" "$MESH_DIR/first"

# Each takes a folder with root.pem, agent.pem and agent.key.
with_python() {
    "$CLIENTS/python/.venv/bin/python" - "$1" $((PORT + 2)) <<'END'
import asyncio, ssl, sys, nats
tls = ssl.create_default_context(cafile=f"{sys.argv[1]}/root.pem")
tls.load_cert_chain(f"{sys.argv[1]}/agent.pem", f"{sys.argv[1]}/agent.key")
async def main():
    client = await nats.connect(f"tls://127.0.0.1:{sys.argv[2]}", tls=tls, max_reconnect_attempts=1)
    await client.flush()
asyncio.run(main())
END
}
with_go() { "$CLIENTS/go/.build/streams" --url "tls://127.0.0.1:$((PORT + 2))" --ca "$1/root.pem" --cert "$1/agent.pem" --key "$1/agent.key"; }
with_curl() { curl -fsS --noproxy '*' --cacert "$1/root.pem" --cert "$1/agent.pem" --key "$1/agent.key" "https://127.0.0.1:$((PORT + 4))/v1/streams"; }
with_mosquitto() { mosquitto_pub -h 127.0.0.1 -p $((PORT + 5)) --cafile "$1/root.pem" --cert "$1/agent.pem" --key "$1/agent.key" -t a -m b -q 1; }
with_java() { java -cp "$MESH_DIR/java" Connect "$1" "https://127.0.0.1:$((PORT + 4))/v1/streams"; }
with_mbedtls() { (cd "$1" && "$MESH_DIR/small" mbedtls $((PORT + 5))); }
with_wolfssl() { (cd "$1" && "$MESH_DIR/small" wolfssl $((PORT + 5))); }
with_node() {
    node - "$1" "https://127.0.0.1:$((PORT + 4))/v1/streams" <<'END'
const [ca, cert, key] = ["root.pem", "agent.pem", "agent.key"].map((name) => require("fs").readFileSync(`${process.argv[2]}/${name}`));
require("https").get(process.argv[3], { ca, cert, key }, (answer) => process.exit(answer.statusCode === 200 ? 0 : 1));
END
}

# all_work PHASE FOLDER
all_work() {
    local client
    for client in python go curl mosquitto node java mbedtls wolfssl; do check "$1: $client" "with_$client" "$2"; done
}

# leaf_works FOLDER: a small device sends its certificate without the CA.
leaf_works() {
    rm -rf "$MESH_DIR/leaf" && cp -a "$1" "$MESH_DIR/leaf"
    openssl x509 -in "$1/agent.pem" -out "$MESH_DIR/leaf/agent.pem" && with_mosquitto "$MESH_DIR/leaf"
}

seal_note() { on press seal notes.own --to hq/press <<<hello >"$MESH_DIR/note.sealed"; }
must 'the client seals a file for itself' seal_note
# by_the_manual HEADING: runs the commands below a heading of the manual, in a device's folder.
by_the_manual() {
    local commands
    commands=$(sed -n '/^## Join with curl/,/^pem()/p' "$REPO/docs/reference/enrolment.md" | tail -n 3)
    commands+=$'\n'$(sed -n "/^#* $1/,/^\`\`\`\$/p" "$REPO/docs/reference/enrolment.md" | sed '1,/^```sh/d; $d')
    mkdir -p "$MESH_DIR/device" && cd "$MESH_DIR/device" && TOKEN=$TOKEN no_proxy='*' bash -ec "$commands" && mv renewed.pem agent.pem
}
TOKEN=$(agent_token acme/hq/device)
check 'a device joins with curl' by_the_manual 'Join with curl'
must 'the rekey begins' on hq "${REKEY_ROOT[@]}"
all_work 'overlap, first files' "$KEYS"
check 'overlap: a first leaf without its CA' leaf_works "$KEYS"
check 'renew follows the rekey' renewal_is press renewed
check 'once' renewal_is press 'not due'
all_work 'overlap, renewed files' "$KEYS"
check 'overlap: a renewed leaf without its CA' leaf_works "$KEYS"
# Release 0.7.0 has given clients both certificates of their CA.
openssl x509 -in "$KEYS/agent.pem" | cat - "$(state_of hq)/fabric/regions/hq/ca.pem" >"$RUN/earlier.pem"
cp "$RUN/earlier.pem" "$KEYS/agent.pem"
check 'a chain of 0.7.0 works where it did' with_curl "$KEYS"
check 'renew repairs it' renewal_is press renewed
check 'for Java' with_java "$KEYS"
check 'the device follows with curl' by_the_manual 'After a rekey'
check 'nobody is behind' eventually 30 behind_are
must 'the overlap ends without force' on hq fabric rekey --finish
all_work 'finished, files of the overlap' "$KEYS"
check 'finished: the device' with_curl "$MESH_DIR/device"
check 'renew drops the old root' on press renew
check 'it has one' has_roots press 1
all_work 'finished, only the new root' "$KEYS"
check 'a device joins after the end' join_agent acme/hq/late late
all_work 'finished, a new device' "$(keys_of late)"
check 'finished: a leaf without its CA' leaf_works "$KEYS"
is_refused() { ! "$@"; }
cp "$KEYS/root.pem" "$MESH_DIR/first"
check 'the first certificate is refused' is_refused with_curl "$MESH_DIR/first"
check 'the sealed file still opens' same "$(on press open <"$MESH_DIR/note.sealed")" hello

stop_broker b1
must 'the hub is alone' on hq fabric remove broker plant/b1 --yes
stop_broker hq
# The root ends after ten years.
at_day() { shift_clock "+$1d"; }
sed -i '1i leaf_days = 825' "$(state_of hq)/fabric/plan.toml"
must 'certificates get a long life' on hq fabric apply
for day in 0 800 1600 2400 3200 3400; do
    at_day "$day"
    must "the CAs are renewed on day $day" on hq fabric renew-ca --root-key "$NEW_ROOT_KEY"
    must 'hq starts' start_broker hq
    must 'the client renews' eventually 90 renewal_is press renewed --force
    [ "$day" -eq 3400 ] || stop_broker hq
done
check "status warns of the root's end" eventually 20 warns hq "the root expires .* 'glocal fabric rekey --root'"
stop_broker hq
at_day 3660
check 'a rekey after the end needs --root' same "$(on hq fabric rekey --root-key "$NEW_ROOT_KEY" 2>&1 | grep -c 'root has expired')" 1
must 'it works after the end' on hq fabric rekey --root --root-key "$NEW_ROOT_KEY"
must 'hq starts' start_broker hq
check 'the client follows from its expired root' eventually 90 connects_as acme/hq/press press

summary
