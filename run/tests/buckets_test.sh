#!/usr/bin/env bash
# nats-py reads the values and objects that 'glocal kv' and 'glocal object' store, and the reverse. The home is the global broker, and
# the two sides are in different regions. Bad input and signals leave no half object and no half file.
#
# tier: complete
# needs: python
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
need_binary

CLIENTS=$REPO/tests/clients
NEAR=region-a-broker-a
FAR=region-b-broker-b
ALICE=tenantA/alice@region-a
"$CLIENTS/install.sh" python
temporary_mesh buckets
plan_with_free_ports "$REPO/mesh-configs/two-region/fabric.toml" >"$MESH_DIR/fabric.toml"
make_fabric
start_node global-broker-g
await_node global-broker-g
start_node $NEAR
start_node $FAR
await_bridges global-broker-g $NEAR $FAR

FILE=$MESH_DIR/file
SAVED=$MESH_DIR/a/b/saved
mkdir -p "$SAVED"
noise 400000 >"$FILE"
head -c 1000 "$FILE" >"$FILE.value"

kv() { client $ALICE $NEAR kv "$@"; }
object() { client $ALICE $NEAR object "$@"; }

# prints TEXT COMMAND…: compares the first words of the command's lines, which are joined by spaces.
prints() {
    local printed
    printed=$("${@:2}" | cut -f1 | paste -sd ' ')
    say "$printed"
    [ "$printed" = "$1" ]
}

# writes FILE COMMAND…
writes() { "${@:2}" | cmp "$1" -; }

# refuses CODE TEXT COMMAND…: the command ends with this code, and its error has the text.
refuses() {
    local printed code=0
    printed=$("${@:3}" 2>&1 </dev/null) || code=$?
    say "exit code $code: $printed"
    [ "$code" = "$1" ] && [[ $printed == *"$2"* ]]
}

bad() { check "refused: ${*:3}" refuses "$@"; }

has_messages() { object info ours --json | grep -F "\"messages\":$1,"; }

store_ours() {
    kv create ours --history 3 &&
        kv put ours a.b one --create && kv put ours a.b two --revision 1 && kv put ours bytes <"$FILE.value" &&
        kv put ours deleted x && kv delete ours deleted && kv put ours purged x && kv purge ours purged &&
        object create ours &&
        object put ours "$FILE" --name 'dir/größe?.bin' --description 'a file' --header Kind=test &&
        object put ours --name empty </dev/null && object put ours --name deleted <"$FILE.value" && object delete ours deleted
}

wait_for 30 kv list 2>/dev/null
wait_for 30 client tenantA/anna@region-b $FAR kv list 2>/dev/null
check 'glocal stores values and objects' store_ours
check 'nats-py reads them, and stores its own' "$CLIENTS/python/.venv/bin/python" -B "$CLIENTS/python/buckets_exchange.py" \
    "tls://127.0.0.1:$(node_key $FAR nats_port)" "$MESH_DIR"/agents/tenantA/{root.pem,anna@region-b.pem,anna@region-b.key} "$FILE"

check 'glocal reads a value of nats-py' writes "$FILE.value" kv get theirs bytes --raw
check 'glocal lists the keys of nats-py' prints 'a.b bytes' kv keys theirs
check 'glocal lists their history' prints '1 2' kv history theirs a.b
check 'glocal watches their deletions' prints '6 delete deleted 7 purge purged' kv watch theirs --from 6 --count 2
check 'glocal reads an object of nats-py' writes "$FILE" object get theirs '../../größe?.bin' --output -
check 'glocal lists the objects of nats-py' prints '../../größe?.bin link' object list theirs
check 'glocal follows a link into another bucket' writes "$FILE" object get theirs link --output -
object get theirs '../../größe?.bin' --output "$SAVED" >/dev/null
check 'a name does not choose the directory' prints "$SAVED/größe?.bin" find "$MESH_DIR/a" -type f

kv create locks --marker-ttl 1h >/dev/null
kv put locks a x --create --ttl 1s >/dev/null
check 'a watcher learns of an expired key' prints '2 purge a' kv watch locks --from 2 --count 1
check 'an expired key can be created again' kv put locks a y --create

kv create slow --history 5 --marker-ttl 1h --ttl 2h >/dev/null
check 'a raised time to live is named' refuses 0 'expires after 1h, not 2s' kv put slow a x --create --ttl 2s
check 'a lowered one, too' refuses 0 'expires after 2h, not 3h' kv purge slow a --ttl 3h

fill_with_markers() {
    local number
    kv create full --history 2 --max-bytes 600 && kv put full kept x || return 1
    for number in {1..20}; do kv put full "key$number" x && kv delete full "key$number" || return 0; done
    return 1
}
check 'markers fill a bucket' fill_with_markers
bad 1 "'glocal kv compact full' removes the markers" kv put full new "$(printf '%0100d' 0)"
check 'young markers stay on request' prints 'removed 0 markers of full' kv compact full --yes --older-than 1h
check 'a full bucket is compacted' kv compact full --yes
check 'it has room again' kv put full new "$(printf '%0100d' 0)"
check 'its values have stayed' prints x kv get full kept
check 'the marker of an object is removed' prints 'removed 1 marker of theirs' object compact theirs --yes

bad 1 "there is no bucket 'nosuch'" kv get nosuch a
bad 1 "the key 'purged' has no value" kv get ours purged
bad 1 "the key 'a.b' has a value" kv put ours a.b x --create
bad 1 'is not 1' kv put ours a.b x --revision 1
bad 2 "the key 'a b' is malformed" kv put ours 'a b' x
bad 2 "the filter '>.a' is malformed" kv keys ours '>.a'
bad 2 'at least 1s' kv put ours new x --create --ttl 10ms
bad 1 'other settings: --history' kv create ours --history 4
bad 1 "there is no object 'deleted'" object get ours deleted --output "$SAVED"
bad 1 'add --force' object get theirs '../../größe?.bin' --output "$SAVED"
bad 1 'is a directory' object put ours "$SAVED"
bad 2 'add --name' object put ours
bad 2 'has 1 to 759 bytes' object put ours "$FILE" --name "$(printf '%0760d' 0)"
check 'another tenant has no such bucket' refuses 1 'there is no bucket' client tenantB/bob@region-a $NEAR kv get ours a.b

# The bucket has four chunks and three descriptions. The put stores three more chunks, and waits for its input.
mkfifo "$MESH_DIR/pipe"
(client_exec $ALICE $NEAR object put ours --name 'dir/größe?.bin' <"$MESH_DIR/pipe" 2>"$MESH_DIR/put.err") &
PUT=$!
exec 3>"$MESH_DIR/pipe"
cat "$FILE" >&3
check 'a put sends chunks before its input ends' wait_for 30 has_messages 10
kill "$PUT"
wait "$PUT" || true
exec 3>&-
check 'an interrupted put leaves no chunks' has_messages 7
check 'an interrupted put leaves the old object' writes "$FILE" object get ours 'dir/größe?.bin' --output -

client $ALICE $NEAR stream delete OBJ_ours --message 3 >/dev/null
bad 1 'is damaged' object get ours 'dir/größe?.bin' --output "$SAVED" --force
check 'a failed get leaves the old file' cmp "$FILE" "$SAVED/größe?.bin"
check 'a failed get leaves no other file' prints "$SAVED/größe?.bin" find "$MESH_DIR/a" -type f
summary
