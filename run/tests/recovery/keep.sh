#!/usr/bin/env bash
# Old backups go only after a newer one is verified. A damaged store, or a full disk, costs no good backup.
set -euo pipefail
# shellcheck source=run/lib/recovery.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../lib/recovery.sh"

need_tool strace
start_lone_hub
KEY=(--key-file "$MESH_DIR/backup.key")
SHELF=$MESH_DIR/backups/hq
count_is() { same "$(backups_of hq | wc -l)" "$1"; }

for round in {1..8}; do must "backup $round" back_up hq --keep 7; done
check 'seven of eight backups stay' count_is 7
mkdir "$SHELF/notes" "$SHELF/hq-broker-20000101T000000Z"
must 'a backup that keeps two' back_up hq --keep 2
check 'other directories stay, also one with such a name' rmdir "$SHELF/notes" "$SHELF/hq-broker-20000101T000000Z"
check 'two backups stay' count_is 2
GOOD=$(backups_of hq)

# Each read of the new export gives zeros in place of its first bytes.
with_lying_disk() {
    GLOCAL_DIR=$(state_of hq) strace -f -qq -o /dev/null -P "$SHELF/.hq-broker.part/acme.streams" -e trace=read \
        -e inject=read:poke_exit=@arg2=00000000:when=2+ "$MESH_BIN" backup "$SHELF" "${KEY[@]}" --keep 1
}
check 'a backup that reads back wrong fails' fails_with 'reads back wrong' with_lying_disk
check 'it has deleted nothing' same "$(backups_of hq)" "$GOOD"
check 'a second command at the same time is refused' fails_with 'another backup of hq/broker' \
    flock "$SHELF/.hq-broker.lock" env "GLOCAL_DIR=$(state_of hq)" "$MESH_BIN" backup "$SHELF" "${KEY[@]}"

# ── Full disks, in a mount namespace of each command

# on_small_disk SIZE SCRIPT: runs a script in which $0 is glocal, $1 a directory on an empty disk, and $2 the key file.
on_small_disk() {
    mkdir -p "$MESH_DIR/small"
    GLOCAL_DIR=$(state_of hq) unshare -m sh -c "mount -t tmpfs -o size=$1 none \"\$1\" && $2" "$MESH_BIN" "$MESH_DIR/small" "$MESH_DIR/backup.key" "$SHELF"
}
# shellcheck disable=SC2016 # the inner shell expands them
{
    check 'a full disk fails the backup, and gets its room back' fails_with 'no space left.*left: 0$' \
        on_small_disk 200k 'said=$("$0" backup "$1" --key-file "$2" 2>&1); code=$?; echo $said left: $(find "$1" -type f -size +0 | wc -l); exit $code'
    check 'a full disk fails the restore, and gets its room back' fails_with 'full.*left: 0$' \
        on_small_disk 2m 'said=$("$0" restore "$3" --key-file "$2" --dir "$1/b" 2>&1); code=$?; echo $said left: $(ls -A "$1" | wc -l); exit $code'
}

# ── One tenant cannot be exported, because a slow export of it is running

# Prints a backup while that export runs.
beside_export() {
    local reader status=0
    rm -f "$RUN/slow" && mkfifo "$RUN/slow"
    { head -c 100000 >/dev/null && touch "$RUN/is_slow" && exec sleep 600; } <"$RUN/slow" >/dev/null 2>&1 &
    reader=$!
    on hq backup - "${KEY[@]}" >"$RUN/slow" 2>/dev/null &
    wait_for 20 test -e "$RUN/is_slow" && rm "$RUN/is_slow"
    "$@" || status=$?
    end_children "$reader"
    return "$status"
}
must 'more messages than a pipe holds' put_numbers hq 3000
LAST=$(<"$(state_of hq)/last-backup")
check 'the backup names the tenant that it lacks, and fails' fails_with "streams of 'acme' are not saved" beside_export back_up hq --keep 1
check 'it has displaced no whole backup but the surplus one' same "$(backups_of hq | head -n 1)" "$(tail -n 1 <<<"$GOOD")"
check 'it does not count as the last backup' same "$(<"$(state_of hq)/last-backup")" "$LAST"
check 'restore refuses it by name' fails_with 'lacks the streams of acme' restore hq --dry-run
to_stream() { on hq backup - "${KEY[@]}" >"$MESH_DIR/partial"; }
check 'the same on standard output' fails_with "streams of 'acme' are not saved" beside_export to_stream
stop_broker hq
rm -r "$(state_of hq)"
from_stream() { on hq restore - "${KEY[@]}" "$@" <"$MESH_DIR/partial"; }
check 'restore refuses that pipe' fails_with 'lacks the streams of acme' from_stream
must 'with --partial, it takes it' from_stream --partial
must 'hq starts' start_broker hq
check 'the other tenant has its messages' has_numbers bob 5
check 'the broker warns of the missing streams' grep 'streams of acme are missing' <(on hq status)
check 'until then, no backup is whole' fails_with 'not whole' back_up hq --keep 1
must "an earlier backup has the tenant's export" on hq stream import acme "$(tail -n 1 <<<"$GOOD")/acme.streams" "${KEY[@]}" --replace --yes
check 'the tenant has those messages' has_numbers hq 300

# ── A tenant that was closed for a move stays closed

must 'beta is closed' on hq stream export beta "$MESH_DIR/move" "${KEY[@]}" --close
must 'a whole backup' back_up hq --keep 1
check 'it has displaced all others' count_is 1
stop_broker hq
rm -r "$(state_of hq)"
must 'it is restored' restore hq
must 'hq starts' start_broker hq
refuses_beta() { on hq status | grep "'beta' were closed for a move"; }
check 'beta is still closed' eventually 20 refuses_beta

# ── The new home of two moved tenants serves them after its restore: one was imported, and one erased

must 'the controller settles' eventually 90 is_settled
must 'hq/b1 joins' join_broker hq/b1 beta,idle
must 'a client of idle joins' join_agent idle/hq/ida ida
sed -i '/^id = "\(beta\|idle\)"/,/^home/s|^home = .*|home = "hq/b1"|' "$(state_of hq)/fabric/plan.toml"
must 'both tenants move' on hq fabric apply --yes --wait
must 'beta is imported' on b1 stream import beta "$MESH_DIR/move" "${KEY[@]}"
must 'idle starts without streams' on b1 stream erase idle --yes
must 'the new home is backed up' back_up b1
lose b1
must 'it is restored' restore b1
must 'it starts' start_broker b1
check 'it serves the imported tenant' eventually 30 has_numbers bob 5
check 'it serves the erased tenant' eventually 30 on ida stream create events

# ── A damaged message, and a backup on the disk of the store

stop_broker hq
flip "$(find "$(state_of hq)/streams.values" -size +200k)" 100000
must 'hq starts with a damaged message' start_broker hq
GOOD=$(backups_of hq)
check 'its backup is not whole' fails_with "'acme' have 1 damaged place" back_up hq --keep 1
check 'the whole one stays' test -d "$GOOD"
stop_broker hq
# shellcheck disable=SC2016 # the inner shell expands them
check 'a backup leaves the store its room' fails_with 'disk is 89 % full' on_small_disk 100m '
    export GLOCAL_DIR="$1/b" && "$0" restore "$3" --key-file "$2" && "$0" start || exit 2
    fallocate -l $((91000 - $(df -k --output=used "$1" | tail -n 1)))K "$1/other"
    "$0" backup "$1/backups" --key-file "$2"; code=$?; "$0" stop; exit $code'

summary
