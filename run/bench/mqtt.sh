#!/usr/bin/env bash
# MQTT beside Mosquitto and nats-server, with the same certificates and the same load. Ends with lines
# "goal <name> <measured> <bound> ok|short"; fails when one is short.
set -euo pipefail
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# A binary that is named is taken as it is.
NEEDS_BUILD=true
[ -z "${MESH_BIN:-}" ] || NEEDS_BUILD=false
# shellcheck source=run/lib.sh
source "$HERE/../lib.sh"

usage() {
    cat <<'END'
usage: run/bench/mqtt.sh [--part messages|singles|devices|sessions|absent]… [--broker glocal|earlier|mosquitto|nats]…
                         [--bursts] [--seconds N] [--rounds N] [--devices N]

Takes about 6 minutes. All clients speak MQTT 3.1.1 over mutual TLS, and each measurement has a new broker.

  --part messages   the broker's processor time for a message of 256 B, with QoS 0 and 1. Four publishers go through 10,000 topics, and
                    each has one subscriber. They write 50 messages at a time, which the goals are for, and then one at a time
  --part singles    the same for 500 messages of 100 B a second, which 100 devices send in turns to one subscriber
  --part devices    the memory of an idle connection with one subscription, and the time in which all connect again
  --part sessions   messages/s of 256 B with QoS 1, from 100 publishers to 100 persistent sessions. Each has 20 on their way.
                    It runs at one broker and from a site to its hub, each also with syncs that take 10 ms longer
  --part absent     only with Glocal: the memory with a stored session of each absent device, and the time of a start with them
  --broker NAME     only this one. 'earlier' is the Glocal in EARLIER_BIN, for all parts but the last
  --bursts          the part 'messages' only writes 50 at a time
  --seconds N       length of each measurement; 4
  --rounds N        measurements of processor time, of which the median counts; 3
  --devices N       number of devices; 10000

examples:
  run/bench/mqtt.sh
  run/bench/mqtt.sh --part messages --broker glocal --rounds 1

MESH_BIN names another binary than the one that this script builds. KEEP=1 keeps the logs.
END
}

PARTS=() BROKERS=() RUN_SECONDS=4 ROUNDS=3 DEVICES=10000 BATCHES=(50 1)
while [ $# -gt 0 ]; do
    case $1:${2:-} in
        --bursts:*) BATCHES=(50) && shift && continue ;;
        --part:messages | --part:singles | --part:devices | --part:sessions | --part:absent) PARTS+=("$2") ;;
        --broker:glocal | --broker:earlier | --broker:mosquitto | --broker:nats) BROKERS+=("$2") ;;
        --seconds:[1-9]*) RUN_SECONDS=$2 ;;
        --rounds:[1-9]*) ROUNDS=$2 ;;
        --devices:[1-9]*) DEVICES=$2 ;;
        -h:* | --help:*) usage && exit 0 ;;
        *) usage >&2 && exit 2 ;;
    esac
    shift 2
done
[ ${#PARTS[@]} -gt 0 ] || PARTS=(messages singles devices)
[ ${#BROKERS[@]} -gt 0 ] || BROKERS=(glocal mosquitto nats)
! $NEEDS_BUILD || cargo build --release --locked --quiet --manifest-path "$REPO/Cargo.toml"
need_binary
ulimit -n "$(ulimit -Hn)"
PATH=$PATH:/usr/sbin

if [[ " ${BROKERS[*]} " == *' mosquitto '* ]]; then
    type -P mosquitto >/dev/null || die 'Mosquitto is missing' 'run/test.sh installs it, or: apt-get install mosquitto'
    mosquitto -h | sed -n 1p || true
fi
if [[ " ${BROKERS[*]} " == *' nats '* ]]; then
    IFS=$'\t' read -r _ NATS_VERSION NATS_SERVER < <("$HERE/peers/install.sh" nats-2.15)
    [ "$NATS_VERSION" != - ] || die "nats-server is missing: $NATS_SERVER"
    say "nats-server version $NATS_VERSION"
fi

temporary_mesh bench-mqtt
PID='' SITE_PID='' SITE_PORT=''
# Settings of the next measurement: a site for the publishers, and a library that slows syncs.
HAS_SITE=false PRELOAD=''
stop_broker() {
    [ -z "$SITE_PID" ] || end_children "$SITE_PID"
    [ -z "$PID" ] || end_children "$PID"
    PID='' SITE_PID='' SITE_PORT=''
}
trap 'stop_broker; end_test' EXIT
NODE=site-hub
# Only the earlier release needs the setting `stored`.
printf '%s\n' 'fabric = "bench"' 'operator = "operator"' 'mqtt = { stored = true }' '[[region]]' 'name = "site"' \
    '[[node]]' 'name = "site/hub"' 'role = "region"' 'mqtt_port = 0' \
    '[[node]]' 'name = "site/plant"' 'role = "agent"' 'mqtt_port = 0' \
    '[[edge]]' 'name = "plant-hub"' 'dial = "site/plant"' 'accept = "site/hub"' 'tenants = ["factory"]' \
    '[[tenant]]' 'id = "acme"' 'regions = ["site"]' 'home = "site/hub"' \
    '[[tenant]]' 'id = "factory"' 'regions = ["site"]' 'home = "site/hub"' '[[tenant.site]]' 'name = "plant"' 'broker = "site/plant"' \
    '[[agent]]' 'name = "device"' 'region = "site"' 'tenant = "acme"' \
    '[[agent]]' 'name = "device"' 'region = "site"' 'tenant = "factory"' >"$MESH_DIR/plan.toml"
plan_with_free_ports "$MESH_DIR/plan.toml" >"$MESH_DIR/fabric.toml"
make_fabric
FILES=$MESH_DIR/nodes/$NODE

# start_node_of_glocal NODE
start_node_of_glocal() {
    # A tenant may reserve a quarter of the memory, and each connection reserves 40 KiB.
    start_node "$1" GLOCAL_MEMORY_BYTES=4GiB GLOCAL_TENANT_MEMORY_BYTES=2GiB GLOCAL_LAME_DUCK_MS=0 "LD_PRELOAD=$PRELOAD"
    await_node "$1" || die 'Glocal does not start'
}

start_glocal() {
    start_node_of_glocal $NODE
    PID=$(<"$(pid_file $NODE)") PORT=$(node_key $NODE mqtt_port)
    $HAS_SITE || return 0
    start_node_of_glocal site-plant
    SITE_PID=$(<"$(pid_file site-plant)") SITE_PORT=$(node_key site-plant mqtt_port)
    wait_for 20 metric_is site-plant 1 glocal_edge_up || die 'the site has no bridge'
}

start_earlier() { NODE_BIN=${EARLIER_BIN:?} start_glocal; }

# start_one_mosquitto [SETTING…]
start_one_mosquitto() {
    PORT=$(free_ports 1)
    # Its default of 20 unanswered deliveries would limit its batches.
    printf '%s\n' "user $(id -un)" 'allow_anonymous true' 'set_tcp_nodelay true' 'max_inflight_messages 1024' 'max_queued_messages 100000' \
        "listener $PORT 127.0.0.1" 'require_certificate true' "cafile $FILES/root.pem" "certfile $FILES/node.pem" "keyfile $FILES/node.key" \
        "$@" >"$MESH_DIR/mosquitto-$PORT.conf"
    start_peer mosquitto -c "$MESH_DIR/mosquitto-$PORT.conf"
}

start_mosquitto() {
    start_one_mosquitto
    $HAS_SITE || return 0
    local hub_pid=$PID hub_port=$PORT
    start_one_mosquitto 'connection hub' "address localhost:$hub_port" 'topic bench/# out 1' "bridge_cafile $FILES/root.pem" \
        "bridge_certfile $AGENT.pem" "bridge_keyfile $AGENT.key"
    SITE_PID=$PID SITE_PORT=$PORT PID=$hub_pid PORT=$hub_port
}

start_nats() {
    PORT=$(free_ports 1)
    rm -rf "$MESH_DIR/jetstream"
    # It needs JetStream for MQTT, and stores each message of QoS 1 there.
    cat >"$MESH_DIR/nats.conf" <<END
server_name: bench
listen: 127.0.0.1:$(free_ports 1)
jetstream { store_dir: "$MESH_DIR" }
mqtt {
  listen: 127.0.0.1:$PORT
  tls { ca_file: "$FILES/root.pem", cert_file: "$FILES/node.pem", key_file: "$FILES/node.key", verify: true, timeout: 30 }
}
END
    start_peer "$NATS_SERVER" -c "$MESH_DIR/nats.conf"
}

listens() { ports_in_use | grep -x "$PORT"; }

start_peer() {
    "$@" >>"$MESH_DIR/peers.log" 2>&1 &
    PID=$!
    wait_for 20 listens || die "$1 does not start" "$(tail -n 5 "$MESH_DIR/peers.log")"
}

# measure BROKER PART [OPTION…]: appends the figures to the file that the other arguments name.
measure() {
    local file=$MESH_DIR/figures${*// /} status=0 AGENT=$MESH_DIR/agents/acme/device@site
    ! $HAS_SITE || AGENT=$MESH_DIR/agents/factory/device@site
    rm -rf "$MESH_DIR"/nodes/*/state
    "start_$1"
    python3 -B "$REPO/tests/mqtt/bench.py" "${@:2}" --port "$PORT" --pid "$PID" --seconds "$RUN_SECONDS" --devices "$DEVICES" \
        ${SITE_PORT:+--publishers-port "$SITE_PORT"} --topics 10000 --root "$FILES/root.pem" --cert "$AGENT.pem" --key "$AGENT.key" >>"$file" || status=$?
    stop_broker
    [ "$status" -ne 0 ] || return 0
    # Mosquitto sometimes stalls under this load. Its other rounds then count.
    if [ "$1" != glocal ] && [ "$2" = messages ]; then say "$*: a round has failed"; else fail "$* is measured"; fi
}

# figure COLUMN BROKER PART [OPTION…]: prints the median of these measurements.
figure() {
    local column=$1
    shift
    cut -d ' ' -f "$column" "$MESH_DIR/figures${*// /}" | median
}

part_messages() {
    local batch qos broker round load cpu own best
    printf '\n%-10s %4s %10s %16s %12s\n' broker QoS 'per write' 'µs per message' 'messages/s'
    for batch in "${BATCHES[@]}"; do
        for qos in 0 1; do
            load=(messages --qos "$qos" --batch "$batch") own='' best=''
            # The brokers take turns, so that a change of the machine's speed hits all.
            for ((round = 0; round < ROUNDS; round++)); do
                for broker in "${BROKERS[@]}"; do measure "$broker" "${load[@]}"; done
            done
            for broker in "${BROKERS[@]}"; do
                cpu=$(figure 1 "$broker" "${load[@]}")
                if [ "$cpu" = 0 ]; then
                    [ "$broker" != glocal ] || die 'Glocal has finished no round'
                    printf '%-10s %4d %10d   has finished no round\n' "$broker" "$qos" "$batch"
                    continue
                fi
                printf '%-10s %4d %10d %15.2f %12.0f\n' "$broker" "$qos" "$batch" "$cpu" "$(figure 2 "$broker" "${load[@]}")"
                if [ "$broker" = glocal ]; then own=$cpu; elif [ "$broker" != earlier ]; then best=$(printf '%s\n' "$cpu" ${best:+"$best"} | sort -g | sed -n 1p); fi
            done
            if [ "$batch" -gt 1 ] && [ -n "$own" ] && [ -n "$best" ]; then
                GOALS+=("cpu_of_qos${qos}_to_best_peer $(awk -v own="$own" -v best="$best" 'BEGIN { printf "%.2f", own / best }') most 0.5")
            fi
        done
    done
}

part_singles() {
    local qos broker round load ratio
    printf '\n%-10s %4s %16s %10s\n' broker QoS 'µs per message' wake-ups
    for qos in 0 1; do
        load=(singles --qos "$qos")
        for ((round = 0; round < ROUNDS; round++)); do
            for broker in "${BROKERS[@]}"; do measure "$broker" "${load[@]}"; done
        done
        for broker in "${BROKERS[@]}"; do
            printf '%-10s %4d %15.1f %10.2f\n' "$broker" "$qos" "$(figure 1 "$broker" "${load[@]}")" "$(figure 2 "$broker" "${load[@]}")"
        done
        [[ " ${BROKERS[*]} " == *' glocal '* && " ${BROKERS[*]} " == *' mosquitto '* ]] || continue
        ratio=$(awk -v own="$(figure 1 glocal "${load[@]}")" -v peer="$(figure 1 mosquitto "${load[@]}")" 'BEGIN { printf "%.2f", own / peer }')
        GOALS+=("cpu_of_single_qos${qos}_to_mosquitto $ratio most 0.8")
    done
}

part_devices() {
    local broker
    printf '\n%-10s %8s %10s %14s %14s\n' broker devices 'KiB each' 'reconnect, s' 'its CPU, s'
    for broker in "${BROKERS[@]}"; do
        measure "$broker" devices
        printf '%-10s %8d %10s %14s %14s\n' "$broker" "$DEVICES" "$(figure 1 "$broker" devices)" "$(figure 2 "$broker" devices)" \
            "$(figure 3 "$broker" devices)"
        [ "$broker" != glocal ] ||
            GOALS+=("idle_connection_kib $(figure 1 glocal devices) most 32" "reconnect_seconds $(figure 2 glocal devices) most 20")
    done
}

part_sessions() {
    local broker round way slow load=(messages --qos 1 --batch 10 --pairs 100 --persistent) brokers rate syncs=('' '10 ms more')
    if [[ $(ldd "$MESH_BIN" 2>&1) != *libc.so* ]]; then
        say 'Slow syncs are left out, because a static program loads no library.'
        syncs=('')
    fi
    cc -shared -fPIC -o "$MESH_DIR/slow-sync.so" "$HERE/slow-sync.c"
    printf '\n%-10s %-14s %-12s %12s\n' broker way syncs 'messages/s'
    for way in 'one broker' 'site to hub'; do
        for slow in "${syncs[@]}"; do
            HAS_SITE=false PRELOAD=${slow:+$MESH_DIR/slow-sync.so} brokers=()
            [ "$way" = 'one broker' ] || HAS_SITE=true
            # Mosquitto does not sync for a message, and nats-server has no bridge for MQTT alone.
            for broker in "${BROKERS[@]}"; do
                case $broker:$slow:$HAS_SITE in glocal:* | earlier:* | mosquitto::* | nats::false) brokers+=("$broker") ;; esac
            done
            rm -f "$MESH_DIR"/figures*--persistent
            for ((round = 0; round < ROUNDS; round++)); do
                for broker in "${brokers[@]}"; do measure "$broker" "${load[@]}"; done
            done
            for broker in "${brokers[@]}"; do
                rate=$(figure 2 "$broker" "${load[@]}")
                printf '%-10s %-14s %-12s %12.0f\n' "$broker" "$way" "${slow:-as they are}" "$rate"
                [ "$broker$slow" != glocal ] || GOALS+=("persistent_per_s_${way// /_} $rate least 20000")
            done
        done
    done
    HAS_SITE=false PRELOAD=''
}

has_all_sessions() { "$MESH_BIN" sessions --state-dir "$FILES/state" --json | grep -Eq "\"stored\": ?$DEVICES\b"; }

part_absent() {
    local began seconds
    measure glocal absent --persistent
    began=$SECONDS
    start_glocal
    wait_for 120 has_all_sessions || fail 'all sessions are there after a start'
    seconds=$((SECONDS - began))
    stop_broker
    say "$DEVICES absent sessions: $(figure 1 glocal absent --persistent) MiB, and $seconds s for a start"
    GOALS+=("absent_mib $(figure 1 glocal absent --persistent) most 250" "absent_start_seconds $seconds most 5")
}

GOALS=()
for part in "${PARTS[@]}"; do "part_$part"; done
say
for line in "${GOALS[@]}"; do
    read -r name measured how bound <<<"$line"
    # A measurement that has failed has no figure.
    [ "$FAILED" -gt 0 ] || goal "$name" "$measured" "$how" "$bound"
done
[ "$FAILED" -eq 0 ] && [ "$SHORT" -eq 0 ]
