#!/usr/bin/env bash
# Speed, delay and memory of 'glocal forward' between two fabrics. Ends with lines "goal <name> <measured> <bound> ok|short"; fails when
# one is short.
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
# shellcheck source=run/lib/netns.sh
source "$HERE/../lib/netns.sh"
# shellcheck source=run/bench/fairness/link-lib.sh
source "$HERE/fairness/link-lib.sh"

usage() {
    cat <<'END'
usage: run/bench/forward.sh [--part NAME]… [--messages N]

Needs 3 GiB in TMPDIR, and about 4 minutes.

  --part NAME     only these; by default all of:
                    rate    messages of 256 B per second on loopback, and the command's memory; first for a tenth of the messages,
                            to see if memory grows with them
                    delay   the time from a subscriber at the source to one at the receiver, at 100 messages per second
                    link    the share of 100 Mbit/s and 40 ms that a third as many messages of 1 KiB fill; needs root
  --messages N    messages in the backlog; 1500000. With fewer, the first tenth ends before the memory has settled

MESH_BIN names another binary than the one that this script builds, and FORWARD_BIN one for the forward alone. KEEP=1 keeps the logs.
END
}

PARTS=() MESSAGES=1500000
while [ $# -gt 0 ]; do
    case $1:${2:-} in
        --part:rate | --part:delay | --part:link) PARTS+=("$2") && shift ;;
        --messages:[1-9]*) MESSAGES=$2 && shift ;;
        -h:* | --help:*) usage && exit 0 ;;
        *) usage >&2 && exit 2 ;;
    esac
    shift
done
[ ${#PARTS[@]} -gt 0 ] || PARTS=(rate delay link)
if $NEEDS_BUILD; then (cd "$REPO" && cargo build --release --quiet --locked --bin glocal); fi
temporary_hosts forward
CLIENT_SECONDS_MAX=300
CHILDREN=()
trap 'end_children "${CHILDREN[@]}"; end_hosts' EXIT
trap 'exit 130' INT TERM
GOALS=$MESH_DIR/run/goals

has_part() { [[ " ${PARTS[*]} " == *" $1 "* ]]; }

# catch_up FROM TO STREAM MESSAGES BYTES: forwards a new backlog. Sets TAKEN_MS, from the command's start to its end, and PEAK_KIB.
catch_up() {
    local began pid peak used ticks=0
    must 'the source has a stream' on "$1" stream create "$3" --context admin
    must 'the receiver has a stream' on "$2" stream create "$3" --context admin
    seq -f "%0$5.0f" "$4" | on "$1" stream put "$3.new" --lines --context admin >/dev/null
    began=$(now_ms)
    start_forward "$3" --from "$1" --to "$2" --stream "$3" --until-empty
    pid=$(<"$MESH_DIR/run/$3.sub")
    while peak=$(grep VmHWM "/proc/$pid/status" 2>/dev/null); do
        PEAK_KIB=${peak//[!0-9]/}
        if read -ra used 2>/dev/null <"/proc/$pid/stat"; then ticks=$((used[13] + used[14])); fi
        [ $(($(now_ms) - began)) -lt $((CLIENT_SECONDS_MAX * 1000)) ] || die 'the forward does not end' "$(cat "$MESH_DIR/run/$3.err")"
        sleep 0.05
    done
    TAKEN_MS=$(($(now_ms) - began))
    rm "$MESH_DIR/run/$3.sub"
    must 'all messages have arrived' has_stored "$4" "$2" "$3" --context admin
    say "$4 messages of $5 B: $TAKEN_MS ms, $(($4 * 1000 / TAKEN_MS)) messages/s; the command took at most $((PEAK_KIB / 1024)) MiB," \
        "and $((ticks * 1000000 / $(getconf CLK_TCK) / $4)) µs of processor time per message"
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
if has_part link; then part_link; fi
while read -r name measured how bound; do goal "$name" "$measured" "$how" "$bound"; done <"$GOALS"
[ "$SHORT" -eq 0 ]
