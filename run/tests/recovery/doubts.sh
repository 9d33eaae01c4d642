#!/usr/bin/env bash
# A wrong clock, a pipe, a missing disk and a root's key under another name spoil no backup. A rekey's end keeps wills, unless after a theft.
set -euo pipefail
# shellcheck source=run/lib/recovery.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../lib/recovery.sh"

need_tool faketime
need_tool mosquitto_pub mosquitto-clients
PORT=$(free_broker_port)
must 'hq starts' start_broker hq init --host 127.0.0.1 --tenant acme --port "$PORT" --nats-port $((PORT + 2)) --enroll-port $((PORT + 3)) \
    --mqtt-port $((PORT + 4))
KEY=(--key-file "$MESH_DIR/backup.key")
SHELF=$MESH_DIR/backups/hq

# ── A pipe

into_pipe() { on hq backup - "${KEY[@]}" | cat >"$RUN/piped"; }
from_pipe() { on hq restore - "${KEY[@]}" --dry-run <"$RUN/piped"; }
must 'a backup goes into a pipe' into_pipe
check 'status does not count it' same "$(status_of hq .backup.at)" null
must 'its copy is verified' from_pipe
check 'now it counts' test "$(status_of hq .backup.age_s)" -lt 600

# ── A clock that was ahead

back_up_ahead() {
    # shellcheck disable=SC2034 # 'on' uses it
    local -a HOST_VARIABLES
    shift_clock +400d
    back_up hq
}
must 'a backup with the clock 400 days ahead' back_up_ahead
AHEAD=$(backups_of hq)
FIRST=$(back_up hq --json | jq -r .backup)
check 'restore takes the last one made' same "$(restore hq --dry-run --json | jq -r .backup)" "$FIRST"
check 'it names the other one' grep 'wrong clock' <(restore hq --dry-run 2>&1)
check '--keep deletes the stale one' same "$(back_up hq --keep 2 --json | jq -r '.deleted[]')" "$AHEAD"
rm "$(backups_of hq | tail -n 1)/broker.files"
must 'a backup after one that has lost a file' back_up hq --keep 2
check 'that one has displaced no whole one' test -d "$FIRST"

# ── A disk that is not mounted

mkdir "$MESH_DIR/vault"
# shellcheck disable=SC2016 # the inner shell expands them
must 'a backup to a mounted disk' env "GLOCAL_DIR=$(state_of hq)" unshare -m sh -c 'mount -t tmpfs none "$1" && "$0" backup "$1/glocal" "$2" "$3"' \
    "$MESH_BIN" "$MESH_DIR/vault" "${KEY[@]}"
check 'without the disk, it fails' fails_with 'not mounted' on hq backup "$MESH_DIR/vault/glocal" "${KEY[@]}"
check 'and writes nothing' rmdir "$MESH_DIR/vault"

# ── Rekeys

# mqtt CLIENT pub|sub OPTION…
mqtt() {
    timeout "$CLIENT_SECONDS_MAX" "mosquitto_$2" -h 127.0.0.1 -p $((PORT + 4)) -V 5 -q 1 \
        --cafile "$(joined "$1" root)" --cert "$(joined "$1" cert)" --key "$(joined "$1" key)" "${@:3}"
}
is_connected() { on hq sessions --json | grep "$1"; }

# end_overlap NAME OPTION…: the device NAME has a will and has left an order, both with its old certificate.
end_overlap() {
    local name=$1
    must "$name joins" join_agent "acme/hq/$name" "$name"
    must 'a rekey begins' on hq fabric rekey --root --root-key "$ROOT_KEY" --new-root-key "$(state_of hq)/$name.key"
    ROOT_KEY=$(state_of hq)/$name.key
    must 'the server renews' on server renew
    mqtt server sub -i app -c -x 600 -t 'from/#' -E
    mqtt "$name" pub -t from/order -m "order of $name"
    mqtt "$name" sub -i "$name" -t none --will-topic from/will --will-payload "will of $name" --will-qos 1 >/dev/null 2>&1 &
    must "$name is connected" eventually 30 is_connected "$name"
    must 'the overlap ends' on hq fabric rekey --finish --force "${@:2}"
    wait "$!" || true
    mqtt server pub -t from/end -m end
}
must 'the server joins' join_agent acme/hq/server server
ROOT_KEY=$(state_of hq)/fabric/root/root.key
end_overlap slow
received() { mqtt server sub -i app -c -x 600 -t 'from/#' -C "$1" | sort | paste -s -d ,; }
check 'a routine rekey keeps the order and the will' same "$(received 3)" 'end,order of slow,will of slow'
end_overlap thief --stolen
check 'after a theft, both are dropped' same "$(received 1)" end
check 'a device of the stolen CA still crosses over' on thief renew

check "a backup names the root's key that it leaves out" grep 'thief.key is left out' <(back_up hq 2>&1)
must 'it is restored' on hq restore "$SHELF" "${KEY[@]}" --dir "$MESH_DIR/again"
check 'it has no key of any root' same "$(find "$MESH_DIR/again" -name slow.key -o -name thief.key -o -name root.key)" ''

summary
