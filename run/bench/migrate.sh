#!/usr/bin/env bash
# Speed and memory of 'glocal migrate': it moves a log of 1,000,000 messages of 100 bytes from nats-server 2.15, and one with a tenth
# of them. Each move has a new broker. The time is that of the whole command, with the second in which it watches for clients.
# Ends with lines "goal <name> <measured> <bound> ok|short"; fails when one is short, unless CHECK_BOUNDS=0.
set -euo pipefail
BUILD=true
[ -z "${MESH_BIN:-}" ] || BUILD=false
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"
# shellcheck source=run/lib/migrate.sh
source "$REPO/run/lib/migrate.sh"

usage() {
    cat <<'END'
usage: run/bench/migrate.sh

Measures the speed and memory of 'glocal migrate', for a log of messages of 100 B and for one with a tenth of them.

MESSAGES (1000000) changes the size of the log. MESH_BIN names another binary than the one that this script builds in target/release.
END
}

case ${1:-} in
    '') ;;
    -h | --help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac

MESSAGES=${MESSAGES:-1000000}
if $BUILD; then (cd "$REPO" && cargo build --release --quiet --bin glocal); fi
need_nats
temporary_hosts migrate-bench
PORT=$(free_ports 1)
URL=nats://127.0.0.1:$PORT
declare -A RATE COMMAND_KIB BROKER_KIB

# Runs a command, and prints its time in milliseconds and its peak memory in KiB. A child of Python would inherit Python's peak.
measured() {
    local began pid key value peak_kib=0
    began=$(now_ms)
    exec_on "$@" >&2 &
    pid=$!
    while [ -e "/proc/$pid" ]; do
        while read -r key value _; do [ "$key" != VmHWM: ] || peak_kib=$value; done 2>/dev/null <"/proc/$pid/status" || true
        sleep 0.05
    done
    wait "$pid" && say "$(($(now_ms) - began)) $peak_kib"
}

# move STREAM COUNT
move() {
    local result
    must "nats-py stores $2 messages" clients log "$URL" "$1" "$2"
    must 'hq starts' start_controller acme
    must 'its store answers' eventually 20 used hq messages
    result=$(measured hq migrate "$URL" --stream "$1" 2>"$MESH_DIR/run/move.err") || die "$(<"$MESH_DIR/run/move.err")"
    RATE[$1]=$(($2 * 1000 / ${result% *}))
    COMMAND_KIB[$1]=${result#* }
    BROKER_KIB[$1]=$(process_kib "$(<"$(broker_file hq)")" VmHWM)
    must 'the tenant has all messages' same "$(used hq messages)" "$2"
    printf '%10d %10d %12d %12d %12d\n' "$2" "${result% *}" "${RATE[$1]}" "$((COMMAND_KIB[$1] / 1024))" "$((BROKER_KIB[$1] / 1024))"
    stop_broker hq
    rm -rf "$(state_of hq)" "$(home_of hq)"
}

must 'nats-server starts' start_nats old "$PORT" ''
printf '%10s %10s %12s %12s %12s\n' messages ms messages/s 'command MiB' 'broker MiB'
move SMALL "$((MESSAGES / 10))"
move LARGE "$MESSAGES"
goal migrate.rate "${RATE[LARGE]}" least 50000
# The large log has 86 MiB more of payloads.
goal migrate.command_growth_mib "$(((COMMAND_KIB[LARGE] - COMMAND_KIB[SMALL]) / 1024))" most 8
goal migrate.broker_growth_mib "$(((BROKER_KIB[LARGE] - BROKER_KIB[SMALL]) / 1024))" most 16
if checks_bounds; then exit "$SHORT"; fi
