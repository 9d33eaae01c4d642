#!/usr/bin/env bash
# This broker beside the brokers of others, in turns, under the same raw load and with the same certificates: one publisher
# and one subscriber, request/reply, new and idle connections, across one link, fan-out. Ends with lines
# "goal <name> <measured> <bound> ok|short"; fails when one is short.
set -euo pipefail
# Binaries that are named are taken as they are.
BUILD=true
[ -z "${MESH_BIN:-}" ] || [ -z "${RAW_LOAD_BIN:-}" ] || BUILD=false
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=run/lib.sh
source "$HERE/../lib.sh"
# shellcheck source=run/bench/peers/brokers-lib.sh
source "$HERE/peers/brokers-lib.sh"

PEERS=nats-2.9,nats-2.15,zenoh,mosquitto,activemq
ROWS=pair-16,pair-256,pair-1024,request,connect,idle,link,link-1024,link-65536,link-traced,link-small-bulk,link-bulk,link-request,transit,fanout
usage() {
    cat <<END
usage: run/bench/peers.sh [--rounds N] [--count N] [--only PEER,…] [--rows ROW,…] [--many N] [--mtu N [--no-offload]] [--defaults] [--write]
                          [--install-only]

  --rounds N      rounds of each broker in each row, after one that is not counted; figures are medians; 5
  --count N       messages of each round; requests, deliveries and new connections go with it; 400000
  --only PEER,…   which others: $PEERS; 'none' for none
  --rows ROW,…    what is measured: $ROWS
  --many N        messages of 256 B to N subjects in turn, in a row of its own (many-N); with as many as --count, none repeats.
                  May be repeated. Without --rows, nothing else is measured
  --mtu N         measures in a network namespace whose loopback has this MTU, such as Ethernet's 1500; needs root
  --no-offload    with --mtu: the device has no UDP segmentation offload, so each datagram is received alone; needs ethtool
  --defaults      gives each broker all processors and its default settings, and the pair and link rows 100 subjects in turn. No goals
  --write         replaces docs/figures/peers.md by the tables of this run, and draws their chart; needs Python 3.11
  --install-only  installs the others below target/peers, and ends

examples:
  run/bench/peers.sh --install-only                                  once; zenohd takes twenty minutes to build
  run/bench/peers.sh                                                 everything, an hour
  run/bench/peers.sh --only nats-2.9,nats-2.15 --rows pair-16,pair-256 --rounds 3
  run/bench/peers.sh --only none --rows pair-256,connect,idle        this broker and the bare relay
  run/bench/peers.sh --only nats-2.15 --defaults                     as users run the two brokers
  run/bench/peers.sh --only nats-2.15 --defaults --mtu 1500 --rows link-1024,link-request
  run/bench/peers.sh --only nats-2.9 --many 1 --many 100 --many 10000

A peer that cannot be installed is left out, by name and with the reason, and so are the goals that need it. Without
--defaults, brokers have the first processor and the load the second. MESH_BIN and RAW_LOAD_BIN name other binaries than
those that this script builds in target/release. KEEP=1 keeps the logs and every round's figures.
END
}

ROUNDS=5 COUNT=400000 WRITE=false INSTALL_ONLY=false MANY=() ROWS_NAMED=false MTU='' HAS_OFFLOAD=true ARGUMENTS=("$@")
while [ $# -gt 0 ]; do
    case $1 in
        --rounds) ROUNDS=${2:?--rounds needs a number} && shift ;;
        --count) COUNT=${2:?--count needs a number} && shift ;;
        --only) PEERS=${2:?--only needs names} && shift ;;
        --rows) ROWS=${2:?--rows needs names} && ROWS_NAMED=true && shift ;;
        --many) MANY+=("${2:?--many needs a number}") && shift ;;
        --mtu) MTU=${2:?--mtu needs a number} && shift ;;
        --no-offload) HAS_OFFLOAD=false ;;
        --defaults) HAS_DEFAULTS=true ;;
        --write) WRITE=true ;;
        --install-only) INSTALL_ONLY=true ;;
        -h | --help) usage && exit 0 ;;
        *) usage >&2 && exit 2 ;;
    esac
    shift
done
$HAS_OFFLOAD || [ -n "$MTU" ] || die "--no-offload needs --mtu" "see run/bench/peers.sh --help"
[ ${#MANY[@]} -eq 0 ] || $ROWS_NAMED || ROWS=
for row in ${ROWS//,/ }; do
    case $row in
        pair-16 | pair-256 | pair-1024 | request | connect | idle | transit | fanout) ;;
        link | link-1024 | link-65536 | link-traced | link-small-bulk | link-bulk | link-request) ;;
        *) die "there is no row '$row'" "see run/bench/peers.sh --help" ;;
    esac
done

WORK=$(mktemp -d "${TMPDIR:-/tmp}/glocal-peers.XXXXXX")
finish() {
    stop_brokers
    if [ -n "${KEEP:-}" ]; then say "logs and figures are kept in $WORK"; else rm -rf "$WORK"; fi
}
trap finish EXIT

# shellcheck disable=SC2086 # names, one a word
[ "$PEERS" = none ] || install_peers ${PEERS//,/ }
for name in "${PRESENT[@]}"; do say "$name: ${VERSION[$name]}"; done
for line in "${LEFT_OUT[@]}"; do say "left out: $line"; done
! $INSTALL_ONLY || exit 0

RAW_LOAD_BIN=${RAW_LOAD_BIN:-$TARGET_DIR/release/examples/raw-load}
if $BUILD; then (cd "$REPO" && cargo build --release --quiet --locked --bin glocal --example raw-load); fi
need_binary
[ -x "$RAW_LOAD_BIN" ] || die "'$RAW_LOAD_BIN' is not built" "cargo build --release --example raw-load"
# The namespace has no route to the package registries, so everything is installed and built before.
if [ -n "$MTU" ]; then
    if [ -z "${HAS_OWN_NETWORK:-}" ]; then
        MESH_BIN=$MESH_BIN RAW_LOAD_BIN=$RAW_LOAD_BIN HAS_OWN_NETWORK=1 unshare --net "$BASH" "$0" "${ARGUMENTS[@]}"
        exit
    fi
    ip link set lo mtu "$MTU" up
    $HAS_OFFLOAD || ethtool -K lo tx-udp-segmentation off
fi
# A thousand subscribers and five thousand idle connections are as many files, at both ends.
ulimit -n 20000 2>/dev/null || ulimit -n "$(ulimit -Hn)"

"$MESH_BIN" fabric apply "$REPO/mesh-configs/single.fabric.toml" --out "$WORK" >"$WORK/apply.log"
NODE=$WORK/nodes/region-a-broker
AGENTS=$WORK/agents/tenantA MESH_AGENTS=

present() { case " ${PRESENT[*]} " in *" $1 "*) true ;; *) false ;; esac; }
wanted() { case ",$ROWS," in *",$1"*) true ;; *) false ;; esac; }

# start NAME: a broker by itself.
start() {
    case $1 in
        glocal | glocal-nats) start_glocal "$1" ;;
        relay) start_relay "$1" ;;
        nats-*) start_nats "$1" ;;
        mosquitto) start_mosquitto "$1" ;;
        activemq) start_activemq "$1" ;;
        zenoh) start_zenoh "$1" ;;
    esac
}

# What speaks a broker's protocol.
load_of() {
    case $1 in
        glocal | glocal-mesh*) LOAD=("$RAW_LOAD_BIN" "$2" --protocol native) ;;
        relay) LOAD=("$RAW_LOAD_BIN" "$2" --protocol bare) ;;
        glocal-nats* | nats-*) LOAD=("$RAW_LOAD_BIN" "$2" --protocol nats) ;;
        zenoh*) LOAD=("$TARGET_DIR/peers/zenoh/build/release/zenoh-load" "$2") ;;
        mosquitto* | activemq*) LOAD=("$RAW_LOAD_BIN" "$2" --protocol mqtt) ;;
    esac
}

# measure ROW NAME MODE OPTION…: one round; its figures, one a line, into the results, unless it is the first.
measure() {
    local row=$1 name=$2 mode=$3 agents=$AGENTS extra=() line
    shift 3
    load_of "$name" "$mode"
    [ -z "${FAR_AT[$name]:-}" ] || extra+=(--subscribe-at "${FAR_AT[$name]}" --broker "far=${FAR_PID[$name]}")
    [ -z "${MIDDLE_PID[$name]:-}" ] || extra+=(--broker "middle=${MIDDLE_PID[$name]}")
    # The load program for Zenoh has only one subject.
    if $HAS_DEFAULTS && [[ $mode == pair && $row != many-* && $name != zenoh* ]]; then extra+=(--subjects 100); fi
    case $name in glocal*-mesh*) agents=$MESH_AGENTS ;; esac
    line=$(on 1 "${LOAD[@]}" --server "${AT[$name]}" --broker "broker=${PID[$name]}" --cert "$agents/alice@region-a.pem" \
        --key "$agents/alice@region-a.key" "${extra[@]}" "$@" 2>"$WORK/load.err") || {
        say "warning: $row, $name: $(cat "$WORK/load.err")" >&2
        return 0
    }
    [ "$ROUND" -gt 0 ] || return 0
    # Ours is one broker to the tables, whatever it is started for.
    printf '%s' "$line" | tr -d '{}"' | tr , '\n' | awk -v row="$row" -v name="${name%-mesh*}" -F: -v OFS='\t' '{ print row, name, $1, $2 }' >>"$WORK/results"
}

# turns ROW NAMES MODE OPTION…: all rounds of a row, the brokers in turns.
turns() {
    local row=$1 names=$2 name
    shift 2
    say "$row …" >&2
    for ROUND in $(seq 0 "$ROUNDS"); do
        for name in $names; do measure "$row" "$name" "$@"; done
    done
}

BROKERS="glocal glocal-nats ${PRESENT[*]}"
: >"$WORK/results"
# What else the machine does, before this script adds to it.
BUSY=$(cut -d ' ' -f 1 /proc/loadavg)
say "$("$MESH_BIN" --version), ${ROUNDS} rounds, a load of $BUSY" >&2

if [ ${#MANY[@]} -gt 0 ] || wanted pair- || wanted request || wanted connect || wanted fanout; then
    start_glocal glocal glocal-nats
    for name in relay "${PRESENT[@]}"; do start "$name"; done
    PAIRS="$BROKERS relay"
    if $HAS_DEFAULTS; then PAIRS=$BROKERS; fi
    for size in 16 256 1024; do
        if wanted "pair-$size,"; then turns "pair-$size" "$PAIRS" pair --size "$size" --count "$COUNT"; fi
    done
    for many in "${MANY[@]}"; do
        turns "many-$many" "$BROKERS" pair --size 256 --count "$COUNT" --subjects "$many"
    done
    if wanted request; then turns request "$BROKERS" request --count "$((COUNT / 40))"; fi
    if wanted connect; then turns connect "$BROKERS" connect --count "$((COUNT / 400))" --threads 64; fi
    if wanted fanout; then turns fanout "glocal glocal-nats $(printf '%s\n' "${PRESENT[@]}" | grep '^nats-' | tr '\n' ' ')" fanout --count "$((COUNT / 625))"; fi
    for name in relay glocal "${PRESENT[@]}"; do stop_broker "$name"; done
fi

if wanted idle; then
    say 'idle …' >&2
    # In a fresh process each time: what an allocator has kept from before would hide what a connection takes.
    for ROUND in $(seq "$ROUNDS"); do
        for name in $BROKERS; do
            start "$name"
            # A client of zenoh's crate takes as much memory as a hundred others.
            case $name in activemq | zenoh) idle=500 ;; *) idle=5000 ;; esac
            measure idle "$name" idle --count "$idle"
            stop_broker "$name"
        done
    done
fi

if wanted link || wanted transit; then
    start_glocal_mesh glocal-mesh glocal-mesh-transit glocal-nats-mesh
    LINKS='glocal-mesh glocal-nats-mesh'
    for name in "${PRESENT[@]}"; do
        case $name in
            nats-*) for kind in leaf route; do start_nats_link "$name-$kind" "$name" "$kind" && LINKS+=" $name-$kind"; done ;;
            zenoh) for kind in quic tls; do start_zenoh_link "zenoh-$kind" "$kind" && LINKS+=" zenoh-$kind"; done ;;
            mosquitto) start_mosquitto_link mosquitto-bridge && LINKS+=" mosquitto-bridge" ;;
        esac
    done
    # Only the NATS protocol can pass headers to any broker, and Mosquitto's bridge carries no responses.
    NATS_LINKS=$(grep -o '[^ ]*nats[^ ]*' <<<"$LINKS")
    if wanted link,; then turns link "$LINKS" pair --count "$COUNT"; fi
    if wanted link-1024; then turns link-1024 "$LINKS" pair --size 1024 --count "$COUNT"; fi
    if wanted link-65536; then turns link-65536 "$LINKS" pair --size 65536 --count "$((COUNT / 50))"; fi
    if wanted link-traced; then turns link-traced "$NATS_LINKS" pair --traced --count "$COUNT"; fi
    if wanted link-small-bulk; then turns link-small-bulk "$NATS_LINKS" pair --bulk --count "$COUNT"; fi
    if wanted link-bulk; then turns link-bulk "$NATS_LINKS" pair --size 1024 --bulk --count "$COUNT"; fi
    if wanted link-request; then turns link-request "${LINKS/ mosquitto-bridge/}" request --count "$((COUNT / 80))"; fi
    if wanted transit; then turns transit glocal-mesh-transit pair --count "$COUNT"; fi
fi

LABELS="glocal=glocal, native;glocal-nats=glocal, NATS port;relay=bare rustls relay"
for name in "${PRESENT[@]}"; do
    case $name in
        mosquitto) LABELS+=";mosquitto=mosquitto ${VERSION[$name]};mosquitto-bridge=mosquitto ${VERSION[$name]}, bridge" ;;
        zenoh) LABELS+=";zenoh=zenohd ${VERSION[$name]};zenoh-quic=zenohd ${VERSION[$name]}, QUIC;zenoh-tls=zenohd ${VERSION[$name]}, TLS" ;;
        activemq) LABELS+=";activemq=ActiveMQ ${VERSION[$name]}" ;;
        nats-*) LABELS+=";$name=nats-server ${VERSION[$name]};$name-leaf=nats-server ${VERSION[$name]}, leaf;$name-route=nats-server ${VERSION[$name]}, route" ;;
    esac
done
: >"$WORK/tables"
: >"$WORK/goals"
awk -v tables="$WORK/tables" -v goals="$WORK/goals" -v labels="$LABELS" -f "$HERE/peers/judge.awk" "$WORK/results"
cat "$WORK/tables"
if $WRITE; then
    if $HAS_DEFAULTS; then SETTINGS='default settings'; else SETTINGS='one core each'; fi
    write_figures peers 'Glocal beside other brokers' \
        "Medians of $ROUNDS rounds (least–greatest), $COUNT messages in each, brokers in turns, $SETTINGS${MTU:+, MTU $MTU}." "$WORK/tables"
fi
# The goals are about the cost on one core.
! $HAS_DEFAULTS || exit 0
cat "$WORK/goals"
! grep -q ' short$' "$WORK/goals"
