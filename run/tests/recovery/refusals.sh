#!/usr/bin/env bash
# A damaged, incomplete or foreign backup is refused by name, and changes nothing.
set -euo pipefail
# shellcheck source=run/lib/recovery.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../lib/recovery.sh"

start_lone_hub
must 'a first backup' back_up hq
must 'a second backup' back_up hq
OLD=$(backups_of hq | head -n 1)
NEW=$(backups_of hq | tail -n 1)
KEY=(--key-file "$MESH_DIR/backup.key")
COPY=$MESH_DIR/copy
STREAM=$MESH_DIR/stream
to_stream() { on hq backup - "${KEY[@]}" >"$STREAM"; }
must 'a backup on standard output' to_stream
check 'a tenant without streams has no part' same "$(cd "$NEW" && echo *)" 'acme.streams backup.list beta.streams broker.files'
check 'only the owner can read the backups and the key' same "$(find "$MESH_DIR/backups/hq" "$MESH_DIR/backup.key" -perm /077)" ''
check 'of several backups, the newest counts' same "$(restore hq --dry-run --json | jq -r .backup)" "$NEW"

# is_refused PATTERN BACKUP [OPTION…]: by a dry run and by a restore, which leaves no directory.
is_refused() {
    fails_with "$1" on empty restore "${@:2}" --dry-run && fails_with "$1" on empty restore "${@:2}" && test ! -e "$(state_of empty)"
}

# spoilt PATTERN COMMAND…: runs the command in a copy of the backup, which is then refused.
spoilt() {
    rm -rf "$COPY" && cp -r "$NEW" "$COPY" && (cd "$COPY" && "${@:2}") && is_refused "copy' is refused: .*$1" "$COPY" "${KEY[@]}"
}

for part in backup.list broker.files acme.streams beta.streams; do
    check "without $part" spoilt "incomplete, and lacks $part" rm "$part"
    check "with a cut $part" spoilt "$part is (incomplete|damaged)" truncate -s -1 "$part"
    check "with a flipped bit in $part" spoilt "$part.* damaged" flip "$part" $(($(stat -c %s "$NEW/$part") - 3))
    check "with $part of another backup" spoilt 'from another backup' cp "$OLD/$part" .
done
check 'of a later release' spoilt 'upgrade glocal' sed -i 1s/1/2/ backup.list
(umask 077 && printf '%064d\n' 7 >"$MESH_DIR/other.key")
check 'with another key' is_refused 'backup of hq/broker .* another key' "$NEW" --key-file "$MESH_DIR/other.key"
check 'a stream with another key' is_refused 'another key' "$STREAM" --key-file "$MESH_DIR/other.key"
check 'without its key file' is_refused 'none.key is missing' "$NEW" --key-file "$MESH_DIR/none.key"
check 'an export is no backup' is_refused "'glocal backup' has not written it" "$NEW/acme.streams" "${KEY[@]}"
check 'a directory without backups' is_refused 'no finished backup' "$RUN" "${KEY[@]}"

# A pipe is read only once, so most of these faults show after the first import.
refuses_copy() {
    fails_with 'backup on standard input is (refused|not restored)' on empty restore - "${KEY[@]}" <"$COPY" && test ! -e "$(state_of empty)"
}
SIZE=$(stat -c %s "$STREAM")
for offset in 3 17 40 5000 $((SIZE / 2)) $((SIZE - 2000)) $((SIZE - 100)) $((SIZE - 1)); do
    rm -rf "$COPY" && head -c "$offset" "$STREAM" >"$COPY"
    check "a pipe that ends after $offset of $SIZE bytes" refuses_copy
    cp "$STREAM" "$COPY" && flip "$COPY" "$offset"
    check "a pipe with a flipped bit at $offset" refuses_copy
done

# ── Directories that are in use

must 'another fabric' on other init --tenant acme --no-start
BEFORE=$(fingerprint "$(state_of other)")
check 'a directory of another fabric is refused' fails_with 'already has the broker hq/broker of another fabric' on other restore "$NEW" "${KEY[@]}"
check 'it is unchanged' same "$(fingerprint "$(state_of other)")" "$BEFORE"
check 'the directory of the running broker is refused' fails_with 'already has the broker hq/broker;' restore hq
check 'that broker has its messages' has_numbers hq 300

# ── Mistakes with 'backup'

check 'a missing key is not made again beside backups' fails_with 'is missing, but .* has backups' \
    on hq backup "$MESH_DIR/backups/hq" --key-file "$MESH_DIR/typo.key"
key_among_backups() { ! on hq backup "$MESH_DIR/new" --key-file "$MESH_DIR/new/key" && test ! -e "$MESH_DIR/new"; }
check 'a key among the backups is refused' key_among_backups
rm "$(state_of hq)/last-backup"
into_closed_pipe() { on hq backup - "${KEY[@]}" | head -c 100 >/dev/null; }
check 'a pipe that closes is a failure' fails_with 'broken pipe' into_closed_pipe
check 'it does not count as a backup' test ! -e "$(state_of hq)/last-backup"

# ── The sound backup, with its key in a variable

stop_broker hq
rm -r "$(state_of hq)"
HOST_VARIABLES+=("GLOCAL_BACKUP_KEY=$(<"$MESH_DIR/backup.key")")
must 'a file with a stream is restored' on hq restore "$STREAM"
must 'hq starts again' start_broker hq
check 'acme has its messages' has_numbers hq 300
check 'beta has its messages' has_numbers bob 5
check 'a restore over the broker that has run since is refused' fails_with 'already has the broker' on hq restore "$STREAM"

summary
