#!/usr/bin/env bash
# Speed, delay and memory of 'glocal forward' between two fabrics, and into PostgreSQL. Ends with lines
# "goal <name> <measured> <bound> ok|short"; fails when one is short.
set -euo pipefail
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# A binary that is named is taken as it is.
NEEDS_BUILD=true
[ -z "${MESH_BIN:-}" ] || NEEDS_BUILD=false
# shellcheck source=run/lib.sh
source "$HERE/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$HERE/../lib/join.sh"
# shellcheck source=run/lib/forward.sh
source "$HERE/../lib/forward.sh"
# shellcheck source=run/lib/postgres.sh
source "$HERE/../lib/postgres.sh"
# shellcheck source=run/lib/netns.sh
source "$HERE/../lib/netns.sh"
# shellcheck source=run/bench/fairness/link-lib.sh
source "$HERE/fairness/link-lib.sh"

usage() {
    cat <<'END'
usage: run/bench/forward.sh [--part NAME]… [--messages N]

Needs 3 GiB in TMPDIR, and about 6 minutes.

  --part NAME     only these; by default all of:
                    rate    messages of 256 B per second on loopback, and the command's memory; first for a tenth of the messages,
                            to see if memory grows with them
                    delay   the time from a subscriber at the source to one at the receiver, at 100 messages per second
                    sql     readings of 100 B per second into PostgreSQL, beside the same inserts from a plain program, and the memory
                    link    the share of 100 Mbit/s and 40 ms that a third as many messages of 1 KiB fill; needs root
  --messages N    messages in the backlog; 1500000. With fewer, the first tenth ends before the memory has settled

MESH_BIN names another binary than the one that this script builds, and FORWARD_BIN one for the forward alone. KEEP=1 keeps the logs.
END
}

PARTS=() MESSAGES=1500000
while [ $# -gt 0 ]; do
    case $1:${2:-} in
        --part:rate | --part:delay | --part:sql | --part:link) PARTS+=("$2") && shift ;;
        --messages:[1-9]*) MESSAGES=$2 && shift ;;
        -h:* | --help:*) usage && exit 0 ;;
        *) usage >&2 && exit 2 ;;
    esac
    shift
done
[ ${#PARTS[@]} -gt 0 ] || PARTS=(rate delay sql link)
if $NEEDS_BUILD; then (cd "$REPO" && cargo build --release --quiet --locked --bin glocal); fi
temporary_hosts forward
CLIENT_SECONDS_MAX=300
CHILDREN=()
trap 'end_children "${CHILDREN[@]}"; postgres_stop "$MESH_DIR/db" immediate; end_hosts' EXIT
trap 'exit 130' INT TERM
GOALS=$MESH_DIR/run/goals

has_part() { [[ " ${PARTS[*]} " == *" $1 "* ]]; }

# measure STREAM MESSAGES BYTES OPTION…: forwards a backlog. Sets TAKEN_MS, from the command's start to its end, and PEAK_KIB.
measure() {
    local began pid peak used ticks=0 pause=0.05
    # Each look starts processes, whose time the forward lacks. A long run can do with fewer.
    [ "$2" -lt 500000 ] || pause=0.3
    began=$(now_ms)
    start_forward "$1" --stream "$1" --until-empty "${@:4}"
    pid=$(<"$MESH_DIR/run/$1.sub")
    while peak=$(grep VmHWM "/proc/$pid/status" 2>/dev/null); do
        PEAK_KIB=${peak//[!0-9]/}
        if read -ra used 2>/dev/null <"/proc/$pid/stat"; then ticks=$((used[13] + used[14])); fi
        [ $(($(now_ms) - began)) -lt $((CLIENT_SECONDS_MAX * 1000)) ] || die 'the forward does not end' "$(cat "$MESH_DIR/run/$1.err")"
        sleep "$pause"
    done
    TAKEN_MS=$(($(now_ms) - began))
    rm "$MESH_DIR/run/$1.sub"
    say "$2 messages of $3 B: $TAKEN_MS ms, $(($2 * 1000 / TAKEN_MS)) messages/s; the command took at most $((PEAK_KIB / 1024)) MiB," \
        "and $((ticks * 1000000 / $(getconf CLK_TCK) / $2)) µs of processor time per message"
}

# catch_up FROM TO STREAM MESSAGES BYTES: measures a new backlog.
catch_up() {
    must 'the source has a stream' on "$1" stream create "$3" --context admin
    must 'the receiver has a stream' on "$2" stream create "$3" --context admin
    seq -f "%0$5.0f" "$4" | on "$1" stream put "$3.new" --lines --context admin >/dev/null
    measure "$3" "$4" "$5" --from "$1" --to "$2"
    must 'all messages have arrived' has_stored "$4" "$2" "$3" --context admin
}

part_rate() {
    local small_kib
    catch_up a b small "$((MESSAGES / 10))" 256
    small_kib=$PEAK_KIB
    catch_up a b large "$MESSAGES" 256
    say "messages-per-s $((MESSAGES * 1000 / TAKEN_MS)) least 20000" >>"$GOALS"
    # Memory counts as constant if it grows by less than a twentieth of the added backlog.
    say "memory-growth-kib $((PEAK_KIB - small_kib)) most $(((MESSAGES - MESSAGES / 10) * 256 / 1024 / 20))" >>"$GOALS"
}

part_delay() {
    local host files=() median p99
    "$REPO/tests/clients/install.sh" python >/dev/null
    for host in a b; do
        must 'the stream exists' on "$host" stream create ticks
        files+=("$(joined "$host" nats)" "$(joined "$host" root)" "$(joined "$host" cert)" "$(joined "$host" key)")
    done
    start_forward ticks --from a --to b --stream ticks
    must 'the forward starts' wait_for 20 grep -q forwarding "$MESH_DIR/run/ticks.err"
    "$REPO/tests/clients/python/.venv/bin/python" -B "$REPO/tests/bench/forward.py" "${files[@]}" >"$MESH_DIR/run/delays"
    read -r median p99 <"$MESH_DIR/run/delays"
    stop_subscriber ticks
    say "delay without a backlog: median $median ms, p99 $p99 ms"
    say "delay-p99-ms $p99 most 10" >>"$GOALS"
}

# into_table STREAM MESSAGES: forwards a new backlog into an empty table.
into_table() {
    local db=$MESH_DIR/db
    must 'the source has a stream' on c stream create "$1" --sender --context admin
    seq -f '{"value":%090.0f}' "$2" | on c stream put "$1.plant.press-7" --lines --context admin >/dev/null
    postgres_psql "$db" glocal --command 'SET client_min_messages = warning' --command 'DROP TABLE IF EXISTS glocal_messages CASCADE' --command CHECKPOINT
    measure "$1" "$2" 100 --from c --to "$(postgres_url "$db")" --database-ca "$db/ca.pem" --database-password-file "$db/password"
    must 'the table has all rows' same "$(postgres_sql "$db" 'SELECT count(*) FROM glocal_messages')" "$2"
}

part_sql() {
    local db=$MESH_DIR/db small_kib plain_ms
    must 'the database starts' postgres_create "$db"
    must 'the source starts' start_fabric c 127.0.0.1 acme
    into_table few "$((MESSAGES / 10))"
    small_kib=$PEAK_KIB
    into_table many "$MESSAGES"
    stop_broker c
    plain_ms=$(python3 -B "$REPO/tests/bench/inserts.py" "$(postgres_url "$db")" "$db")
    say "the same inserts from a plain program: $plain_ms ms, $((MESSAGES * 1000 / plain_ms)) rows/s"
    say "sql-percent-of-plain $((100 * plain_ms / TAKEN_MS)) least 70" >>"$GOALS"
    say "sql-memory-growth-kib $((PEAK_KIB - small_kib)) most $(((MESSAGES - MESSAGES / 10) * 100 / 1024 / 20))" >>"$GOALS"
    postgres_stop "$db"
}

# The source and the forward are on the left.
part_link() {
    local count=$((MESSAGES / 3))
    VIA=netns GATE=left HOSTS_HAVE_NAMESPACES=true
    link_open
    spoil_link cubic --rate 100 --rtt 40
    must 'the source starts' start_fabric left 127.0.0.1 acme
    must 'the receiver starts' start_fabric right "${LINK_HOST[right]}" partner
    catch_up left right far "$count" 1024
    say "link-percent $((count * 1024 * 8 / TAKEN_MS / 1000)) least 70" >>"$GOALS"
}

if has_part rate || has_part delay; then
    must 'the source starts' start_fabric a 127.0.0.1 acme
    must 'the receiver starts' start_fabric b 127.0.0.1 partner
    if has_part delay; then part_delay; fi
    if has_part rate; then part_rate; fi
    stop_broker a
    stop_broker b
fi
if has_part sql; then part_sql; fi
if has_part link; then part_link; fi
while read -r name measured how bound; do goal "$name" "$measured" "$how" "$bound"; done <"$GOALS"
[ "$SHORT" -eq 0 ]
