#!/usr/bin/env bash
# After a kill at any step of 'backup' or 'restore', the same command continues.
set -euo pipefail
# shellcheck source=run/lib/recovery.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../lib/recovery.sh"

need_tool strace
start_lone_hub
must 'an open token' agent_token acme/hq/spare
KEY=(--key-file "$MESH_DIR/backup.key")
# The system calls that change a file or a name.
CALLS=(mkdir openat write pwrite64 fsync fdatasync syncfs rename renameat renameat2 linkat unlink unlinkat)
# After each so many calls of one kind, the points for a kill lie one call further apart. A new store alone writes 1,000 blocks.
DENSE=6

# killed_at CALL NUMBER ARGUMENT…: runs glocal on hq, and succeeds if a thread has come to that call. strace counts for each thread.
killed_at() {
    local status=0
    GLOCAL_DIR=$(state_of hq) strace -f -qq -o /dev/null -e "trace=?$1" -e "inject=?$1:signal=KILL:when=$2" "$MESH_BIN" "${@:3}" || status=$?
    [ "$status" -eq 137 ]
} >/dev/null 2>&1

# at_each_step PREPARE CHECK ARGUMENT…: kills the command at calls of each kind, and runs CHECK after each kill.
at_each_step() {
    local call number kills=0
    for call in "${CALLS[@]}"; do
        for ((number = 1; ; number += 1 + number / DENSE)); do
            "$1"
            killed_at "$call" "$number" "${@:3}" || break
            kills=$((kills + 1))
            "$2" >"$RUN/step.out" 2>&1 || { say "after a kill at $call $number:" && cat "$RUN/step.out" && return 1; }
        done
    done
    say "$kills" >"$RUN/kills"
    [ "$kills" -ge 50 ]
}

# Each backup with a name is sound, and the repeated command leaves nothing else.
backup_continues() {
    local backup
    [ -n "$(backups_of hq)" ] || return 1
    for backup in $(backups_of hq); do on hq restore "$backup" "${KEY[@]}" --dry-run || return 1; done
    back_up hq --keep 1 && same "$(find "$MESH_DIR/backups/hq" -mindepth 1 -maxdepth 1 ! -name '*.lock' | wc -l)" 1
}

# Gives the backup an old name, so that the next one need not wait for another second.
age_backup() { mv -T "$(backups_of hq | tail -n 1)" "$MESH_DIR/backups/hq/hq-broker-2000010$((++AGED % 2 + 1))T000000Z"; }
AGED=0

must 'a first backup' back_up hq
check 'backup continues after each kill' at_each_step age_backup backup_continues backup "$MESH_DIR/backups/hq" "${KEY[@]}" --keep 1
say "      $(<"$RUN/kills") kills"

stop_broker hq
empty_hub() { rm -rf "$(state_of hq)"; }
files_of_hub() { (cd "$(state_of hq)" && find . -type f ! -path './streams.*' ! -name 'stream-key*' ! -name '.*' -exec sha256sum {} + | sort); }
empty_hub
must 'a restore without a kill' restore hq
files_of_hub >"$RUN/files"

# No broker starts on half a restore, and the repeated command gives the same broker as one without a kill.
restore_continues() {
    if [ -e "$(state_of hq)/restoring" ]; then
        fails_with 'restore .* is not finished' on hq init --no-start || return 1
        [ ! -e "$(state_of hq)/node.toml" ] || fails_with 'restore .* is not finished' on hq run -c "$(state_of hq)/node.toml" || return 1
    fi
    restore hq && diff "$RUN/files" <(files_of_hub) && start_broker hq || return 1
    local status=0
    { same "$(on hq stream check --json | jq -c '[.tenants, .damaged]')" '[2,0]' && has_numbers bob 5; } || status=1
    stop_broker hq KILL
    return "$status"
}
check 'restore continues after each kill' at_each_step empty_hub restore_continues restore "$MESH_DIR/backups/hq" "${KEY[@]}"
say "      $(<"$RUN/kills") kills"

# ── The broker dies during a backup

must 'hq starts' start_broker hq
must 'more messages than a pipe holds' put_numbers hq 3000
broker_dies() { on hq backup - "${KEY[@]}" | { head -c 200000 && stop_broker hq KILL && cat; } >"$MESH_DIR/cut"; }
check 'the backup fails if the broker dies' fails_with "failed in the streams of 'acme'" broker_dies
check 'its output is no backup' fails_with incomplete on hq restore "$MESH_DIR/cut" "${KEY[@]}" --dry-run

summary
