#!/usr/bin/env bash
# The speed of 'glocal backup' against that of cp, its memory, and the delay that it causes for another tenant.
# Ends with lines "goal <name> <measured> <bound> ok|short"; fails when one is short.
# shellcheck disable=SC2317 # must calls the functions
set -euo pipefail
BUILD=true
[ -z "${MESH_BIN:-}" ] || BUILD=false
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

usage() {
    cat <<'END'
usage: run/bench/backup.sh

Fills a tenant's store, and compares its backup with 'cp' and 'sync' of the store's files, so that both end on the disk. Neither
finds the store in the system's cache. In a further backup, another tenant sends requests and stores messages.

MIB (5120) and ROUNDS (3) change the load. TMPDIR needs twice that size. MESH_BIN names another binary than the one that this script
builds in target/release.
END
}

case ${1:-} in
    '') ;;
    -h | --help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac

MIB=${MIB:-5120}
ROUNDS=${ROUNDS:-3}
CLIENT_SECONDS_MAX=3600
if $BUILD; then
    (cd "$REPO" && cargo build --release --quiet --bin glocal)
    MESH_BIN=$TARGET_DIR/release/glocal
fi
temporary_hosts backup-bench
RUN=$MESH_DIR/run
STATE=$(state_of hq)
COPY=$MESH_DIR/copy

must 'hq starts' start_controller acme beta
sed -i "s/^id = \"acme\"/&\nstream_bytes = \"$((2 * MIB))MiB\"/" "$STATE/fabric/plan.toml"
must 'acme gets room' on hq fabric apply --yes --wait
must 'a client of beta joins' join_agent beta/hq/bob bob
must 'beta has a stream' on bob stream create events --max-messages 1000
must 'acme has a bucket' on hq object create blobs
fill() { head -c "${MIB}M" /dev/zero | on hq object put blobs --name blob; }
must 'acme stores its data' fill

# timed NAME COMMAND…: appends its milliseconds to the file NAME.
timed() {
    local began file
    rm -rf "$COPY" && sync -f "$MESH_DIR"
    for file in "$STATE"/streams.values/*; do dd if="$file" iflag=nocache count=0 status=none || true; done
    began=$(now_ms)
    must "$1" "${@:2}"
    say $(($(now_ms) - began)) >>"$RUN/$1"
}

copy() { mkdir "$COPY" && cp -r --reflink=never "$STATE"/streams.{redb,log,values} "$COPY" && sync -f "$COPY"; }

anonymous_kib() { process_kib "$1" RssAnon 2>/dev/null || true; }

# Notes the memory of the command and the broker together in the file 'memory', five times a second.
back_up() {
    local pid sampler broker status=0
    broker=$(<"$(broker_file hq)")
    exec_on hq backup "$COPY" --key-file "$MESH_DIR/backup.key" &
    pid=$!
    while sleep 0.2; do say $(($(anonymous_kib "$pid") + $(anonymous_kib "$broker"))); done >"$RUN/memory" &
    sampler=$!
    wait "$pid" || status=$?
    end_children "$sampler"
    return "$status"
}

# load SUFFIX: one second of requests, and one of stored messages. Appends each p99 to a file.
load() {
    on bob bench request --rate 500 --duration 1 --json | jq .latency.p99_us >>"$RUN/requests.$1"
    on bob bench request --subject events.new --rate 200 --duration 1 --json | jq .latency.p99_us >>"$RUN/stored.$1"
}

# Repeats the load while a backup runs.
loaded_backup() {
    local pid
    back_up &
    pid=$!
    load beside
    while kill -0 "$pid" 2>/dev/null; do load beside; done
    wait "$pid"
}

ratio() { awk -v a="$1" -v b="$2" 'BEGIN { printf "%.2f", a / b }'; }

for ((round = 0; round < ROUNDS; round++)); do
    timed cp copy
    timed backup back_up
    # The peak of the second half against that of the first one.
    awk '{ kib[NR] = $1 } END { for (i = 1; i <= NR; i++) { half = i > NR / 2; if (kib[i] > peak[half]) peak[half] = kib[i] }
        print int((peak[1] - peak[0]) / 1024), int(peak[1] / 1024) }' "$RUN/memory" >>"$RUN/growth"
    for _ in 1 2 3; do load alone; done
    timed loaded loaded_backup
done

CP=$(median <"$RUN/cp")
BACKUP=$(median <"$RUN/backup")
say "$MIB MiB: cp and sync $CP ms, backup $BACKUP ms; broker and command have $(cut -d ' ' -f 2 "$RUN/growth" | median) MiB"
goal backup.speed_of_cp "$(ratio "$CP" "$BACKUP")" least 0.5
goal backup.memory_growth_mib "$(cut -d ' ' -f 1 "$RUN/growth" | median)" most 16
for kind in requests stored; do
    alone=$(median <"$RUN/$kind.alone")
    beside=$(median <"$RUN/$kind.beside")
    say "p99 of the other tenant, $kind: $alone µs alone, $beside µs beside the backup"
    goal "backup.other_tenant_p99.$kind" "$(ratio "$beside" "$alone")" most 2
done
exit "$SHORT"
