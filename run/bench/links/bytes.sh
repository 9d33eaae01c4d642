#!/usr/bin/env bash
# The part --bytes of run/bench/links.sh: the bytes of IP packets between a site and its home.
set -euo pipefail
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# A binary that is named is taken as it is.
NEEDS_BUILD=true
[ -z "${MESH_BIN:-}" ] || NEEDS_BUILD=false
# shellcheck source=run/lib.sh
source "$HERE/../../lib.sh"
# shellcheck source=run/lib/netns.sh
source "$HERE/../../lib/netns.sh"

usage() {
    cat <<'END'
usage: run/bench/links.sh --bytes [--load NAME]… [--broker NAME]… [--seconds N] [--jobs N]

Counts the bytes of IP packets in both directions, on a link of 10 Mbit/s and 40 ms between a site and its home, which is also
its controller. A reading has 82 bytes of JSON. Needs root.

  --load NAME     only these; by default all of:
                    idle        a source, a mirror and two connected publishers; MB a day
                    ships       five brokers, each with an idle publisher and subscriber; MB a day for each. Only with Glocal
                    backlog     a source copies 20,000 readings; bytes for each
                    random    it copies 5,000 random payloads of 1 KiB; bytes for each
                    thin      it copies 200 kB of random bytes in one message, at 50 kbit/s; bytes for each of them
                    copy        it copies one reading a second, beside an idle mirror; bytes for each
                    mqtt        one reading a second with QoS 1, from a broker without a store to a session at the home; bytes for each
                    mqtt-site   the same from a site, which also queues each reading on its disk
  --broker NAME   only these; by default all of:
                    udp, tunnel                Glocal over UDP and over TCP
                    metered, metered-tunnel    the same on a metered edge, behind a NAT that forgets idle ports after 30 s
                    peer                       a leaf of nats-server, or for MQTT a bridge of Mosquitto; both without TLS
  --seconds N     length of each measurement; 60, and 1200 for 'idle' and 'ships', which covers the longest pause of a metered site
  --jobs N        measurements at a time; 8

examples:
  run/bench/links.sh --bytes                                             everything; 22 minutes
  run/bench/links.sh --bytes --load backlog --broker udp --broker peer

MESH_BIN names another binary than the one that this script builds. KEEP=1 keeps the logs.
END
}

LOADS=() BROKERS=() SECONDS_EACH='' JOBS=8
while [ $# -gt 0 ]; do
    case $1:${2:-} in
        --load:idle | --load:ships | --load:backlog | --load:random | --load:thin | --load:copy | --load:mqtt | --load:mqtt-site) LOADS+=("$2") ;;
        --broker:udp | --broker:tunnel | --broker:metered | --broker:metered-tunnel | --broker:peer) BROKERS+=("$2") ;;
        --seconds:[1-9]*) SECONDS_EACH=$2 ;;
        --jobs:[1-9]*) JOBS=$2 ;;
        -h:* | --help:*) usage && exit 0 ;;
        *) usage >&2 && exit 2 ;;
    esac
    shift 2
done
[ ${#LOADS[@]} -gt 0 ] || LOADS=(idle ships backlog random thin copy mqtt mqtt-site)
[ ${#BROKERS[@]} -gt 0 ] || BROKERS=(udp tunnel metered metered-tunnel peer)
[[ $JOBS$SECONDS_EACH =~ ^[0-9]+$ ]] || die '--seconds and --jobs need whole numbers' 'see run/bench/links.sh --bytes --help'
need_netns
need_tool python3
need_tool jq
if $NEEDS_BUILD; then (cd "$REPO" && cargo build --release --quiet --locked --bin glocal); fi
need_binary
if [[ ${BROKERS[*]} == *peer* ]]; then
    missing=$("$HERE/../peers/install.sh" nats-2.15 mosquitto | awk -F '\t' '$2 == "-" { print $3 }')
    [ -z "$missing" ] || die "$missing" 'choose other brokers with --broker'
fi
export MESH_BIN
RESULTS=$(mktemp -d "${TMPDIR:-/tmp}/glocal-links.XXXXXX")
# shellcheck disable=SC2046 # a word for each process
trap 'end_children $(jobs -p); rm -rf "$RESULTS"' EXIT
trap 'exit 130' INT TERM

declare -A GOAL=([idle]=3 [ships]=3 [mqtt-site]=536 [backlog]=30 [random]=1155 [thin]=1.2 [copy]=400 [mqtt]=500)

# start_measurement LOAD BROKER
start_measurement() {
    local seconds=60
    [ "$1:$2" != ships:peer ] || return 0
    [[ $1 != @(idle|ships) ]] || seconds=1200
    while [ "$(jobs -pr | wc -l)" -ge "$JOBS" ]; do wait -n || true; done
    say "$1, $2 …" >&2
    "$HERE/count.sh" "$1" "$2" "${SECONDS_EACH:-$seconds}" >"$RESULTS/$1.$2" &
}

# report LOAD BROKER: prints a row, and adds its goals to their file.
report() {
    local figure bridges state unit='B each' name=$1.$2
    [ "$name" != ships.peer ] || return 0
    if ! read -r figure bridges state <"$RESULTS/$name"; then
        goal "$name.measured" 0 least 1 >>"$RESULTS/goals"
        return
    fi
    [[ $1 != @(idle|ships) ]] || unit='MB a day' figure=$(awk "BEGIN { printf \"%.2f\", $figure * 0.0864 }")
    printf '%-9s %-15s %8s %s\n' "$1" "$2" "$figure" "$unit"
    [[ $2 == metered* ]] || return 0
    {
        # A tunnel adds the headers of TCP and TLS to each packet.
        [[ $2 == *tunnel && $1 != idle ]] || goal "$name" "$figure" most "${GOAL[$1]}"
        goal "$name.bridges" "$bridges" most "$([ "$1" = ships ] && echo 5 || echo 1)"
        goal "$name.is_ok_at_controller" "$(grep -cx ok <<<"$state")" least 1
    } >>"$RESULTS/goals"
}

for load in "${LOADS[@]}"; do
    for broker in "${BROKERS[@]}"; do start_measurement "$load" "$broker"; done
done
wait
: >"$RESULTS/goals"
printf '%-9s %-15s %8s\n' load broker link
for load in "${LOADS[@]}"; do
    for broker in "${BROKERS[@]}"; do report "$load" "$broker"; done
done
cat "$RESULTS/goals"
[ "$SHORT" -eq 0 ]
