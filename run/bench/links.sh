#!/usr/bin/env bash
# What a bridge makes of bad links, beside a leaf of nats-server on the same links. Ends with lines
# "goal <name> <measured> <bound> ok|short"; fails when one is short.
#
# tier: complete
# needs: python jq ip namespaces tun
# options: --short
set -euo pipefail
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
[ "${1:-}" != --bytes ] || exec "$HERE/links/bytes.sh" "${@:2}"
# A binary that is named is taken as it is.
BUILD=()
[ -n "${MESH_BIN:-}" ] || BUILD+=(--bin glocal)
# shellcheck source=run/lib.sh
source "$HERE/../lib.sh"
# shellcheck source=run/lib/netns.sh
source "$HERE/../lib/netns.sh"

usage() {
    cat <<'END'
usage: run/bench/links.sh [--link NAME]… [--broker NAME]… [--stay | --short] [--jobs N]
       run/bench/links.sh --bytes [OPTION]…     counts the bytes of a site instead; see --bytes --help

One tenant floods a link, and another sends 100 messages/s. Needs root.

  --link NAME     only these; by default all of:
                    40ms 40ms-1% 40ms-5% 100ms-0.1% 600ms 600ms-1%
                                10 Mbit/s with this round trip, and this loss in each direction. Other numbers work, too
                    changing    40 ms; 10 and 2 Mbit/s in turns of 10 s
                    stalling    40 ms; carries nothing for 2 s of every 10 s
                    reordering  40 ms; a third of the packets in each direction are 20 ms late
                    fast        100 Mbit/s and 10 ms
                    satellite   200 Mbit/s and 600 ms
                    shared      40 ms, with a TCP flow beside the flood; the buffer holds 333 ms, as on all links above
                    shared-40   the same with a buffer of 40 ms
  --broker NAME   only these; by default all of:
                    udp, tunnel             Glocal over UDP and over TCP, with a flood in 'live'
                    bulk                    Glocal over UDP, with a flood in 'bulk', which is acknowledged end to end
                    nats-cubic, nats-bbr    a leaf of nats-server over TCP, with this congestion control
  --stay          five minutes on each link instead, half of them with the flood. The other tenant uses 'ctrl'
  --short         the same for seconds, on the link 100ms-5% with the broker 'bulk'
  --jobs N        measurements at a time; 2

examples:
  run/bench/links.sh                                      everything; 25 minutes
  run/bench/links.sh --link 300ms-2% --broker udp         a link of your own
  run/bench/links.sh --stay --jobs 8                      no bridge and no message is lost

MESH_BIN and RAW_LOAD_BIN name other binaries than those that this script builds. KEEP=1 keeps the logs.
END
}

LINKS=() BROKERS=() MODE=victim SECONDS_EACH=20 JOBS=2
while [ $# -gt 0 ]; do
    case $1 in
        --link) LINKS+=("${2:?'--link needs a name'}") && shift ;;
        --broker) BROKERS+=("${2:?'--broker needs a name'}") && shift ;;
        --jobs) JOBS=${2:?'--jobs needs a number'} && shift ;;
        --stay) MODE=stay SECONDS_EACH=150 ;;
        --short) MODE=stay SECONDS_EACH=1 LINKS=(100ms-5%) BROKERS=(bulk) ;;
        -h | --help) usage && exit 0 ;;
        *) usage >&2 && exit 2 ;;
    esac
    shift
done
if [ ${#LINKS[@]} -eq 0 ]; then
    LINKS=(40ms 40ms-1% 40ms-5% 100ms-0.1% 600ms 600ms-1% changing stalling reordering)
    [ "$MODE" = stay ] || LINKS+=(fast satellite shared shared-40)
fi
if [ ${#BROKERS[@]} -eq 0 ]; then
    BROKERS=(udp tunnel)
    [ "$MODE" = stay ] || BROKERS+=(bulk nats-cubic nats-bbr)
fi

# describe LINK: sets RTT_MS, LOSS in percent, the MBIT that it carries on average, and the OPTIONS of 'support.links tun'.
describe() {
    RTT_MS=40 LOSS=0 MBIT=10 OPTIONS=()
    case $1 in
        changing) MBIT=6 OPTIONS=(--other-rate 2) ;;
        stalling) MBIT=8 OPTIONS=(--stall 2) ;;
        reordering) OPTIONS=(--late 33) ;;
        fast) MBIT=100 RTT_MS=10 OPTIONS=(--rate 100) ;;
        satellite) MBIT=200 RTT_MS=600 OPTIONS=(--rate 200) ;;
        shared) ;;
        shared-40) OPTIONS=(--buffer 40) ;;
        *)
            [[ $1 =~ ^([1-9][0-9]*)ms(-([0-9]+(\.[0-9]+)?)%)?$ ]] || die "there is no link '$1'" "see $0 --help"
            RTT_MS=${BASH_REMATCH[1]} LOSS=${BASH_REMATCH[3]:-0}
            ;;
    esac
    OPTIONS+=(--rtt "$RTT_MS" --loss "$LOSS")
}

[[ $JOBS =~ ^[1-9][0-9]*$ ]] || die "'$JOBS' is no whole number" "see $0 --help"
for link in "${LINKS[@]}"; do describe "$link"; done
for broker in "${BROKERS[@]}"; do
    [[ $broker =~ ^(udp|tunnel|bulk|nats-cubic|nats-bbr)$ ]] || die "there is no broker '$broker'" "see $0 --help"
done
need_netns
need_tool python3
need_tool jq
[[ ${LINKS[*]} != *shared* ]] || need_tool iperf3
[[ ${BROKERS[*]} != *nats* || -n ${RAW_LOAD_BIN:-} ]] || BUILD+=(--example raw-load)
if [ ${#BUILD[@]} -gt 0 ]; then (cd "$REPO" && cargo build --release --quiet --locked "${BUILD[@]}"); fi
need_binary
[[ ${BROKERS[*]} != *nats* ]] || "$HERE/peers/install.sh" nats-2.15 >/dev/null
export MESH_BIN RAW_LOAD_BIN=${RAW_LOAD_BIN:-$TARGET_DIR/release/examples/raw-load}
RESULTS=$(mktemp -d "${TMPDIR:-/tmp}/glocal-links.XXXXXX")
# shellcheck disable=SC2046 # a word for each process
trap 'end_children $(jobs -p); rm -rf "$RESULTS"' EXIT
trap 'exit 130' INT TERM

# start_measurement LINK BROKER
start_measurement() {
    local mode=$MODE round_trips=15
    describe "$1"
    if [[ $1 == shared* ]]; then
        [[ $2 == udp || $2 == tunnel ]] || return 0
        mode=tcp
    fi
    while [ "$(jobs -pr | wc -l)" -ge "$JOBS" ]; do wait -n || true; done
    say "$1, $2 …" >&2
    # A connection needs about 15 round trips to find the rate of its link, and as many again for the largest window.
    [ "$1" != satellite ] || round_trips=30
    "$HERE/links/measure.sh" "$mode" "$2" "$SECONDS_EACH" "$((3 + round_trips * RTT_MS / 1000))" "${OPTIONS[@]}" >"$RESULTS/$1.$2" &
}

calculate() { awk "BEGIN { printf \"%.2f\", $1 }"; }

# flood_of LINK BROKER: prints Mbit/s, or fails if there is no such result.
flood_of() { grep -so '^[0-9][0-9.]*' "$RESULTS/$1.$2"; }

# judge LINK BROKER FLOOD ALONE BESIDE LOST BRIDGES
judge() {
    local name=$1.$2 other peer
    goal "$name.bridges" "$7" most 1
    goal "$name.lost" "$6" most 0
    [ "$MODE" != stay ] || return 0
    if [ "$name" = fast.tunnel ] && other=$(flood_of fast udp); then goal "$name.of_udp" "$(calculate "$3 / $other")" least 0.8; fi
    [ "$name" != satellite.udp ] || goal "$name.mbit" "$3" least 150
    [ "$name" != 600ms-1%.bulk ] || goal "$name.of_link" "$(calculate "$3 / $MBIT")" least 0.7
    [[ $2 == udp && $1 == *ms* ]] || return 0
    goal "$name.of_link" "$(calculate "$3 / $MBIT")" least "$(calculate "$LOSS <= 1 ? 0.7 : 0.5")"
    [ "$LOSS" != 0 ] || goal "$name.p99_growth_ms" "$(calculate "$5 - $4")" most "$((RTT_MS / 2))"
    for peer in nats-cubic nats-bbr; do
        if [ "$LOSS" != 0 ] && other=$(flood_of "$1" "$peer"); then goal "$name.mbit_vs_$peer" "$3" least "$other"; fi
    done
}

# report LINK BROKER: prints a row, and adds its goals to their file.
report() {
    local flood alone beside lost bridges
    describe "$1"
    read -r flood alone beside lost bridges <"$RESULTS/$1.$2" || flood=-
    if [[ $1 == shared* && $flood != - ]]; then
        printf '%-11s %-11s %7s   TCP gets %s\n' "$1" "$2" "$flood" "$alone"
        goal "$1.$2.tcp_of_link" "$(calculate "$alone / $MBIT")" least 0.33 >>"$RESULTS/goals"
        return
    fi
    printf '%-11s %-11s %7s %10s %10s %6s %8s\n' "$1" "$2" "$flood" "${alone:--}" "${beside:--}" "${lost:--}" "${bridges:--}"
    case $2:"$flood $alone $beside" in
        nats-*) ;;
        *:*-*) goal "$1.$2.measured" 0 least 1 ;;
        *) judge "$1" "$2" "$flood" "$alone" "$beside" "$lost" "$bridges" ;;
    esac >>"$RESULTS/goals"
}

for link in "${LINKS[@]}"; do
    for broker in "${BROKERS[@]}"; do start_measurement "$link" "$broker"; done
done
wait
: >"$RESULTS/goals"
printf '%-11s %-11s %7s %10s %10s %6s %8s\n' link broker Mbit/s 'p99 alone' 'beside, ms' lost bridges
for link in "${LINKS[@]}"; do
    for broker in "${BROKERS[@]}"; do [ ! -e "$RESULTS/$link.$broker" ] || report "$link" "$broker"; done
done
cat "$RESULTS/goals"
[ "$SHORT" -eq 0 ]
