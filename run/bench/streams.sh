#!/usr/bin/env bash
# Durable streams: speed beside nats-server and PostgreSQL, fairness under a flood, and the cost of idle tenants, subjects and
# streams. Ends with lines "goal <name> <measured> <bound> ok|short"; fails when one is short. docs/reference/performance.md has the method.
# shellcheck disable=SC2317 # parts are called by their names
set -euo pipefail
# Binaries that are named are taken as they are.
BUILD=true
[ -z "${MESH_BIN:-}" ] || [ -z "${RAW_LOAD_BIN:-}" ] || BUILD=false
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/bench/peers/brokers-lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/peers/brokers-lib.sh"

usage() {
    cat <<'END'
usage: run/bench/streams.sh [--part NAME]… [OPTION…]

Parts; without --part, all of them:
  rates      one connection on a log, beside nats-server with and without syncs and the bare disk: awaited publishes and fetches,
             pipelined messages of 100 B to 1 MiB, and 1,000 consumers
  speed      a work queue with 36 workers, at a steady rate and as fast as possible
  fairness   eleven tenants alone, and while a twelfth publishes 200 times as much as each of them
  long       a tenant's work queue alone, and during long work on another of its streams: METRICS, new consumers, an export, a purge,
             and a slow replay
  searches   METRICS, a new consumer and the last message of a subject, in three large logs with gaps and after a restart
  idle       CPU of two brokers with idle tenants and subjects, the steady rate beside them, and their recovery from faults
  memory     memory of an idle stream
  cell       the work queue on a cell, over HTTP and NATS, beside a plain PostgreSQL queue and with an open snapshot
  ladder     four tenants on a cell push single messages over HTTP and pop batches of 50, at rising rates, beside a plain PostgreSQL queue
  neighbours the same as 'fairness', on a cell
  takeover   time until a publish succeeds after the active broker of a cell with idle tenants is killed

  --server NAME   speed: glocal, nats-default, nats-2.15 (which syncs each message) or postgres; may be repeated (default: all)
  --load NAME     rates: only this load; may be repeated
  --baseline PATH fairness: also measures this binary of an earlier release, in turns
  --apart         fairness: also sends the flood to a second broker, which has the same disk and gets only idle time of the same
                  processor. That shows the part of the delay which the machine causes
  --ballast N     rates, fairness, cell and neighbours: first stores this many messages in another stream of Glocal
  --seconds N     length of a measurement (default 4); half of it in each round of fairness
  --rate N        steady rate in messages/s (default 2400); a twelfth of it is one tenant's share
  --rounds N      fairness and neighbours: rounds (default 10). Rates have three
  --messages N    long: messages in the other stream (default 2000000); searches: in each log (default 1000000)
  --tenants N     idle and takeover: tenants, each with a stream (default 100000)
  --subjects N    idle: subjects, each with a message (default 1000000)
  --streams N     memory: streams in each of three steps (default 50000); below 25000 the store's cache distorts the result

MESH_BIN and RAW_LOAD_BIN name other binaries than those that this script builds in target/release. The stores are in TMPDIR,
by default /var/tmp; KEEP=1 keeps them and the logs. Servers and load share all processors in the parts 'rates' and 'speed'. In
the others without a cell, the server has the first processor and the load the second.
END
}

PARTS=() SERVERS=() LOADS=() BASELINE='' APART=false BALLAST='' LENGTH_S=4 RATE=2400 ROUNDS=10 MESSAGES='' TENANTS=100000 SUBJECTS=1000000 STREAMS=50000
while [ $# -gt 0 ]; do
    case $1=${2:-} in
        --part=rates | --part=speed | --part=fairness | --part=long | --part=searches | --part=idle | --part=memory) PARTS+=("$2") ;;
        --part=cell | --part=ladder | --part=neighbours | --part=takeover) PARTS+=("$2") ;;
        --server=glocal | --server=nats-default | --server=nats-2.15 | --server=postgres) SERVERS+=("$2") ;;
        --load=?*) LOADS+=("$2") ;;
        --baseline=?*) BASELINE=$2 ;;
        --apart=*) APART=true && shift && continue ;;
        --ballast=[1-9]*) BALLAST=$2 ;;
        --seconds=[1-9]*) LENGTH_S=$2 ;;
        --rate=[1-9]*) RATE=$2 ;;
        --rounds=[1-9]*) ROUNDS=$2 ;;
        --messages=[1-9]*) MESSAGES=$2 ;;
        --tenants=[1-9]*) TENANTS=$2 ;;
        --subjects=[1-9]*) SUBJECTS=$2 ;;
        --streams=[1-9]*) STREAMS=$2 ;;
        -h=* | --help=*) usage && exit 0 ;;
        *) usage >&2 && exit 2 ;;
    esac
    shift 2
done
[ ${#PARTS[@]} -gt 0 ] || PARTS=(rates speed fairness long searches idle memory cell ladder neighbours takeover)
[ ${#SERVERS[@]} -gt 0 ] || SERVERS=(glocal nats-default nats-2.15 postgres)

RAW_LOAD_BIN=${RAW_LOAD_BIN:-$TARGET_DIR/release/examples/raw-load}
if $BUILD; then (cd "$REPO" && cargo build --release --quiet --bin glocal --example raw-load); fi
need_binary
[ -x "$RAW_LOAD_BIN" ] || die "'$RAW_LOAD_BIN' is not built" "cargo build --release --example raw-load"

# /tmp is often in memory.
WORK=$(mktemp -d "${TMPDIR:-/var/tmp}/glocal-streams.XXXXXX")
HOME_NODE=region-a-broker
DATABASES=()
finish() {
    stop_brokers
    stop_databases
    cat "$WORK/goals"
    if [ -n "${KEEP:-}" ]; then say "logs are kept in $WORK"; else rm -rf "$WORK"; fi
}
: >"$WORK/goals"
trap finish EXIT

# calculate EXPRESSION [DECIMALS]
calculate() { awk "BEGIN { printf \"%.${2:-2}f\", ($1) }"; }
# result RUN KEY [DECIMALS]: the median over the rounds of a run.
result() { calculate "$(sed -n "s/.*\"$2\":\([-0-9.e]*\).*/\1/p" "$WORK/$1.json" | median)" "${3:-1}"; }
judge() { goal "streams.$1" "${@:2}" >>"$WORK/goals"; }

# ── Servers ───────────────────────────────────────────────────────────────────

# new_fabric TENANTS [PLAN]: one broker, which is the home of all tenants, and further lines of the plan.
new_fabric() {
    MESH_DIR=$(mktemp -d "$WORK/mesh.XXXXXX")
    NODE=$MESH_DIR/nodes/$HOME_NODE
    {
        printf 'fabric = "streams"\noperator = "operator"\nsuperusers = []\n[[region]]\nname = "region-a"\n'
        printf '[[node]]\nname = "region-a/broker"\nrole = "region"\nhosts = ["localhost"]\nlisten = "127.0.0.1"\nnats_port = 4222\n'
        seq -f $'[[tenant]]\nid = "tenant%06.0f"\nregions = ["region-a"]\nhome = "region-a/broker"' 0 "$(($1 - 1))"
        printf '%s\n' "${2:-}"
    } >"$MESH_DIR/plan.toml"
    plan_with_free_ports "$MESH_DIR/plan.toml" >"$MESH_DIR/fabric.toml"
    make_fabric
}

# By default, the broker waits 50 ms for a TLS handshake before it sends INFO. While the other tenants connect, a flood would then run
# alone for seconds, and its rate would look too high.
PROMPT_INFO=(-D nats_tls_first_ms=0)

serve_glocal() {
    rm -f "$WORK/ready"
    broker "$MESH_DIR/glocal.log" "$MESH_BIN" run -c "$NODE/node.toml" -D ready_file="$WORK/ready" "${PROMPT_INFO[@]}"
    wait_for 60 test -s "$WORK/ready" || did_not_start glocal "$MESH_DIR/glocal.log"
    AT[glocal]=127.0.0.1:$(node_key $HOME_NODE nats_port) PID[glocal]=$BROKER_PID
}

# serve_pair TENANTS: the home, and a neighbour whose edge carries all tenants.
serve_pair() {
    new_fabric "$1" '[[region]]
name = "global"
[[node]]
name = "global/broker"
role = "global"
hosts = ["localhost"]
[[edge]]
name = "up"
dial = "region-a/broker"
accept = "global/broker"
tenants = ["*"]'
    broker "$MESH_DIR/global.log" "$MESH_BIN" run -c "$MESH_DIR/nodes/global-broker/node.toml"
    FAR_PID[glocal]=$BROKER_PID
    serve_glocal
    await_bridge 1
}

bridges() { grep -c 'bridge up:' "$MESH_DIR/global.log"; }
has_had_bridges() { [ "$(bridges)" -ge "$1" ]; }
# await_bridge N: waits until the neighbour has its Nth bridge.
await_bridge() { wait_for 60 has_had_bridges "$1" || did_not_start 'the bridge' "$MESH_DIR/global.log"; }

# serve_nats NAME: nats-default does not sync before it answers. The server of any other name does.
serve_nats() {
    local port sync=', sync_interval: always'
    port=$(free_ports 1)
    [ "$1" != nats-default ] || sync=''
    nats_broker "$1" one nats-2.15 "$port" <<<"jetstream { store_dir: \"$WORK/$1\"$sync }"
    AT[$1]=127.0.0.1:$port PID[$1]=$BROKER_PID
}

serve_postgres() {
    local port directory log=$WORK/postgres.log as=(env -C /)
    port=$(free_ports 1)
    directory=$(mktemp -d "$WORK/postgres.XXXXXX")
    cp "$NODE"/{node.pem,node.key,root.pem} "$directory"
    # PostgreSQL refuses to run as root.
    if [ "$(id -u)" -eq 0 ]; then
        as+=(setpriv --reuid nobody --regid "$(id -g nobody)" --clear-groups)
        chmod o+x "$WORK"
        chown -R nobody "$directory"
    fi
    "${as[@]}" "${PROGRAM[$1]%/*}/initdb" --no-sync --no-locale -U postgres "$directory/data" >"$log" 2>&1 || did_not_start "$1" "$log"
    echo 'hostssl all all 127.0.0.1/32 trust clientcert=verify-ca' >"$directory/data/pg_hba.conf"
    broker "$log" "${as[@]}" "${PROGRAM[$1]}" -D "$directory/data" -h 127.0.0.1 -p "$port" -k '' --ssl=on --ssl_ca_file=../root.pem \
        --ssl_cert_file=../node.pem --ssl_key_file=../node.key --shared_buffers=512MB --max_wal_size=4GB
    wait_for 30 grep -q 'ready to accept' "$log" || did_not_start "$1" "$log"
    AT[$1]=127.0.0.1:$port PID[$1]=$BROKER_PID
}

# ── Loads ─────────────────────────────────────────────────────────────────────

# load_exec SERVER RUN MODE OPTION…: in place of this shell. Adds a round to the run.
load_exec() { on 1 "$RAW_LOAD_BIN" "${@:3}" --server "${AT[$1]}" --region "$MESH_DIR/regions/region-a" >>"$WORK/$2.json"; }
load() { (load_exec "$@") || die "the load '$2' has failed" 'KEEP=1 keeps the logs'; }

# add_ballast SERVER
add_ballast() {
    [ -n "$BALLAST" ] || return 0
    load "$1" "$1.ballast" background fill --count "$BALLAST"
    say "$BALLAST messages of ballast stored in $(result "$1.ballast" seconds) s"
}

commits() { metric $HOME_NODE glocal_stream_commits_total || die '/metrics has not answered in time'; }
row() { printf '%-20s %-12s %10s %11s %14s %13s %13s %6s %5s %12s\n' "$@"; }
heading() { row load server messages/s 'stored p99' 'delivered p99' 'finished p50' 'finished p99' cores load commits/msg; }

is_ours() { [[ $1 == glocal || $1 == cell* ]]; }

# queue SERVER NAME OPTION…: measures the run SERVER.NAME, prints its row, and sets COMMITS per message.
queue() {
    local run=$1.$2 kind=(--broker "broker=${PID[$1]}") before cores=-
    COMMITS=-
    [ "$1" != postgres ] || kind=(--postgres)
    [[ $1 != *-http ]] || kind+=(--http)
    ! is_ours "$1" || before=$(commits)
    load "$1" "$run" queue "${kind[@]}" --seconds "$LENGTH_S" "${@:3}"
    if is_ours "$1"; then
        [ "$(commits)" -gt "$before" ] || die '/metrics has counted no commit'
        COMMITS=$(calculate "($(commits) - $before) / $(result "$run" count)" 3)
    fi
    [ "$1" = postgres ] || cores=$(result "$run" broker_busy 2)
    row "$2" "$1" "$(result "$run" per_s 0)" "$(result "$run" stored_p99_ms) ms" "$(result "$run" delivered_p99_ms) ms" \
        "$(result "$run" finished_p50_ms) ms" "$(result "$run" finished_p99_ms) ms" "$cores" "$(result "$run" load_busy 2)" "$COMMITS"
}

# steady SERVER NAME OPTION…: by default, the workers pull one message at a time.
steady() {
    queue "$@" --rate "$RATE"
    is_ours "$1" || return 0
    # The measured time includes the last messages' latency.
    judge "$2.per_s" "$(result "$1.$2" per_s 0)" least "$((RATE * 97 / 100))"
    judge "$2.cores" "$(result "$1.$2" broker_busy 2)" most 1
    judge "$2.commits_per_message" "$COMMITS" most 0.999
    judge "$2.p99_ms" "$(result "$1.$2" finished_p99_ms)" most "$(calculate "$SYNC_MS > 0.5 ? 100 * $SYNC_MS : 50" 0)"
}

# disk RUN OPTION…: adds a round of the bare disk to the run.
disk() { "$REPO/run/bench/disk.py" "$WORK/disk" "${@:2}" >>"$WORK/$1.json"; }

# ── Parts ─────────────────────────────────────────────────────────────────────

# shellcheck source=run/bench/streams-rates-lib.sh
source "$REPO/run/bench/streams-rates-lib.sh"
# shellcheck source=run/bench/streams-cell-lib.sh
source "$REPO/run/bench/streams-cell-lib.sh"

# Payloads of the mixed loads in bytes, 2.3 KiB on average. These loads have no goals.
MIXED=32,256,64,1024,256,128,4096,256,1024,16384

part_speed() {
    local server peer name HAS_DEFAULTS=true
    new_fabric 1
    for server in "${SERVERS[@]}"; do
        if [ "$server" != glocal ]; then
            peer=${server/nats-default/nats-2.15}
            install_peers "$peer"
            [ ${#LEFT_OUT[@]} -eq 0 ] || die "${LEFT_OUT[*]}" 'or choose other servers with --server'
            say "$server is version ${VERSION[$peer]}"
        fi
        "serve_${server%-*}" "$server"
    done
    sync -f "$WORK"
    heading
    for server in "${SERVERS[@]}"; do steady "$server" steady --subjects 100000; done
    for server in "${SERVERS[@]}"; do steady "$server" steady_ids --subjects 100000 --ids; done
    for server in "${SERVERS[@]}"; do queue "$server" maximum --batch 100; done
    for server in "${SERVERS[@]}"; do queue "$server" maximum_subjects --batch 100 --subjects 100000; done
    for server in "${SERVERS[@]}"; do queue "$server" maximum_ids --batch 100 --subjects 100000 --ids; done
    for server in "${SERVERS[@]}"; do queue "$server" steady_mixed --rate "$RATE" --subjects 100000 --ids --size $MIXED; done
    for server in "${SERVERS[@]}"; do queue "$server" maximum_mixed --batch 100 --subjects 100000 --ids --size $MIXED; done
    [ -n "${PID[glocal]:-}" ] || return 0
    for name in maximum maximum_subjects maximum_ids; do
        judge "$name.per_s" "$(result "glocal.$name" per_s 0)" least 20000
        # The goal is to be faster than the servers that sync, too.
        for server in nats-2.15 postgres; do
            [ -n "${PID[$server]:-}" ] || continue
            judge "$name.times_$server" "$(calculate "$(result "glocal.$name" per_s) / $(result "$server.$name" per_s)")" least 1
        done
    done
}

commits_above() { [ "$(commits)" -gt "$1" ]; }

# fairness_round SERVER ROUND [FLOODED_SERVER ITS_FABRIC]: the other tenants alone, and beside floods of small and of large messages.
fairness_round() {
    local share=$((RATE / 12)) flooded=${3:-$1} fabric=${4:-$MESH_DIR} others size before flood end
    others=(queue --first-tenant 1 --tenants 11 --workers 3 --batch 10 --rate "$share" --seconds "$(calculate "$LENGTH_S / 2")")
    others+=(--broker "broker=${PID[$1]}")
    load "$1" "$1.alone" "${others[@]}"
    for size in "${FLOOD_SIZES[@]}"; do
        before=$(MESH_DIR=$fabric commits) end=$WORK/end.$1.$2.$size
        # The flood has no rate limit, and its stream drops old messages. So every publish reaches the disk.
        MESH_DIR=$fabric load_exec "$flooded" "$1.flood.$size" queue --workers 0 --rate "$((200 * share))" --size "$size" \
            --config '"max_bytes":67108864' --until "$end" &
        flood=$!
        MESH_DIR=$fabric wait_for 20 commits_above "$((before + 10))" || die 'the flood has not begun'
        load "$1" "$1.flooded.$size" "${others[@]}"
        touch "$end"
        wait "$flood" || die 'the flood has failed'
    done
}

FLOOD_SIZES=(256 65536)

latencies() { say "finished p50 $(result "$1" finished_p50_ms) ms, p99 $(result "$1" finished_p99_ms) ms, $(result "$1" broker_busy 2) cores"; }
p99_ratio() { calculate "$(result "$1" finished_p99_ms 3) / $(result "$2" finished_p99_ms 3)"; }

# report_fairness PART SERVER…: judges the first server.
report_fairness() {
    local server size
    say "11 tenants at $((RATE / 12)) messages/s each; the flood offers $((200 * RATE / 12))/s; medians of $ROUNDS rounds"
    for server in "${@:2}"; do
        say "$server, alone: $(latencies "$server.alone")"
        for size in "${FLOOD_SIZES[@]}"; do
            say "$server, while the flood stores $(result "$server.flood.$size" per_s 0)/s of $size B: $(latencies "$server.flooded.$size")"
        done
    done
    for size in "${FLOOD_SIZES[@]}"; do judge "$1.$size.p99_ratio" "$(p99_ratio "$2.flooded.$size" "$2.alone")" most 1.5; done
}

# Compares a flood of large messages alone and beside one small tenant.
beside_one_tenant() {
    local round small
    local flood=(rates --window 128 --size 65536 --count 12000 --seconds "$LENGTH_S")
    for ((round = 0; round < ROUNDS; round++)); do
        load glocal large.alone "${flood[@]}"
        load_exec glocal small queue --first-tenant 1 --workers 3 --batch 10 --rate "$((RATE / 12))" --until "$WORK/end.small.$round" &
        small=$!
        load glocal large.shared "${flood[@]}"
        touch "$WORK/end.small.$round"
        wait "$small" || die 'the small tenant has failed'
    done
    say "a flood of 64 KiB stores $(result large.alone per_s 0)/s alone, and $(result large.shared per_s 0)/s beside one small tenant"
    judge fairness.flood_beside_one "$(calculate "$(result large.shared per_s) / $(result large.alone per_s)")" least 0.8
}

part_fairness() {
    local servers=(glocal) server round size
    local -A fabrics
    if [ -n "$BASELINE" ]; then
        servers+=(baseline)
        MESH_BIN=$BASELINE new_fabric 12
        MESH_BIN=$BASELINE serve_glocal
        fabrics[baseline]=$MESH_DIR AT[baseline]=${AT[glocal]} PID[baseline]=${PID[glocal]}
    fi
    if $APART; then
        new_fabric 12
        serve_glocal
        chrt --idle --all-tasks --pid 0 "$BROKER_PID" || die 'the second broker cannot get the idle priority'
        fabrics[idle]=$MESH_DIR AT[idle]=${AT[glocal]}
    fi
    new_fabric 12
    serve_glocal
    add_ballast glocal
    fabrics[glocal]=$MESH_DIR
    for ((round = 0; round < ROUNDS; round++)); do
        for server in "${servers[@]}"; do MESH_DIR=${fabrics[$server]} fairness_round "$server" "$round"; done
        if $APART; then AT[apart]=${AT[glocal]} PID[apart]=${PID[glocal]} && fairness_round apart "$round" idle "${fabrics[idle]}"; fi
    done
    if $APART; then servers+=(apart); fi

    report_fairness fairness "${servers[@]}"
    MESH_DIR=${fabrics[glocal]} beside_one_tenant
    [ -n "$BASELINE" ] || return 0
    for size in "${FLOOD_SIZES[@]}"; do
        judge "fairness.$size.p99_to_baseline" "$(p99_ratio "glocal.flooded.$size" "baseline.flooded.$size")" most 1
    done
}

# beside NAME COMMAND…: measures the queue until the command ends. The load fails if a message is lost, refused or repeated.
beside() {
    local run=$1 measuring
    shift
    load_exec glocal "$run" queue --workers 3 --batch 10 --rate "$((RATE / 12))" --until "$WORK/end.$run" &
    measuring=$!
    # The work must not meet the creation of the queue.
    sleep 1
    "$@"
    touch "$WORK/end.$run"
    wait "$measuring" || die "the queue has failed beside '$run'"
    say "$run: $(result "$run" seconds) s, finished p50 $(result "$run" finished_p50_ms) ms, p99 $(result "$run" finished_p99_ms) ms"
    [ "$run" = quiet ] ||
        judge "long.$run.p99_ratio" "$(calculate "$(result "$run" finished_p99_ms) / $(result quiet finished_p99_ms)")" most 3
}

# repeat WORK: repeats work on the large stream for a fixed time.
repeat() {
    (sleep "$((3 * LENGTH_S))" && touch "$WORK/end.work.$1") &
    load glocal "work.$1" background "$1" --until "$WORK/end.work.$1"
}

export_streams() { "$MESH_BIN" stream export tenant000000 "$WORK/export" --state-dir "$NODE/state" >/dev/null; }

part_long() {
    local MESSAGES=${MESSAGES:-2000000}
    new_fabric 1
    serve_glocal
    load glocal fill background fill --count "$MESSAGES"
    say "$MESSAGES messages stored in $(result fill seconds) s; the queue has $((RATE / 12)) messages/s"
    beside quiet sleep "$((3 * LENGTH_S))"
    beside metrics repeat metrics
    beside consumers repeat consumers
    beside export export_streams
    beside purge load glocal work.purge background purge
    [ "$(result work.purge count 0)" = "$MESSAGES" ] || die 'the purge has missed messages'
    load glocal fill.large background fill --count 2000 --size 65536
    beside replay repeat replay
    judge long.lost "$(metric $HOME_NODE glocal_stream_lost_total)" most 0
}

part_searches() {
    local logs=(few many long) count=${MESSAGES:-1000000} tenant round run
    new_fabric ${#logs[@]}
    serve_glocal
    for tenant in "${!logs[@]}"; do
        load glocal "fill.${logs[tenant]}" searches "${logs[tenant]}" --first-tenant "$tenant" --count "$count" --fill
    done
    for ((round = 0; round < 3; round++)); do
        stop_broker glocal
        serve_glocal
        for tenant in "${!logs[@]}"; do
            load glocal "searches.${logs[tenant]}" searches "${logs[tenant]}" --first-tenant "$tenant" --count "$count"
        done
    done
    say "$count messages in each log; the slowest of two literal and two wildcard filters; medians of 3 restarts"
    for run in "${logs[@]/#/searches.}"; do
        say "$run: METRICS $(result "$run" metrics_ms) ms, new consumer $(result "$run" consumer_ms) ms, last message $(result "$run" last_ms) ms"
        judge "$run.metrics_ms" "$(result "$run" metrics_ms)" most 200
        judge "$run.consumer_ms" "$(result "$run" consumer_ms)" most 30
        judge "$run.last_ms" "$(result "$run" last_ms)" most 30
    done
}

resident() { awk '/^RssAnon:/ { printf "%.0f", $2 * 1024 }' "/proc/${PID[glocal]}/status"; }

# cpu_percent SECONDS PID…: the use of one core by each process during the next seconds, including threads that have ended.
cpu_percent() {
    python3 - "$@" <<'END'
import sys, time
seconds, clocks = float(sys.argv[1]), [~int(pid) << 3 | 2 for pid in sys.argv[2:]]  # as clock_getcpuclockid(3)
before = {clock: time.clock_gettime(clock) for clock in clocks}
time.sleep(seconds)
print(*(f"{(time.clock_gettime(clock) - before[clock]) / seconds * 100:.2f}" for clock in clocks))
END
}

is_quiet() { [ "$(calculate "$(cpu_percent 1.5 "${PID[glocal]}") < 3" 0)" = 1 ]; }
settle() { wait_for 120 is_quiet || die 'the broker is still busy after 120 s'; }

part_idle() {
    local empty percent began
    # The empty pair runs at the same time, so that noise of the machine affects both.
    serve_pair 1
    empty=("${PID[glocal]}" "${FAR_PID[glocal]}")
    serve_pair "$((TENANTS + 2))"
    say "no streams yet: $(($(resident) >> 20)) MiB"
    load glocal subjects queue --first-tenant 1 --workers 0 --size 16 --count "$SUBJECTS" --subjects "$SUBJECTS" --config '"max_msgs_per_subject":1'
    say "$(result subjects count 0) subjects stored in $(result subjects seconds) s: $(($(resident) >> 20)) MiB"
    load glocal tenants create-streams --first-tenant 2 --tenants "$TENANTS"
    say "$(result tenants count 0) tenants have connected and created a stream in $(result tenants seconds) s: $(($(resident) >> 20)) MiB"
    # A tenant is idle one minute after its last publisher has gone. Until then it has interest and a lane on the bridge.
    sleep 90
    settle
    # A minute covers all periodic work, except that a bundle file of this size is read again every ten minutes.
    read -ra percent < <(cpu_percent 60 "${PID[glocal]}" "${FAR_PID[glocal]}" "${empty[@]}")
    say "idle: the home takes ${percent[0]} % of a core and its neighbour ${percent[1]} %; with one tenant ${percent[2]} % and ${percent[3]} %"
    judge idle.extra_cpu_percent "$(calculate "${percent[0]} - ${percent[2]}")" most 0.1
    judge idle.neighbour_extra_cpu_percent "$(calculate "${percent[1]} - ${percent[3]}")" most 0.1
    began=$(now_ms)
    say "/metrics has $(http_get "$(node_key $HOME_NODE ops_listen)" /metrics | wc -l) lines, and takes $(($(now_ms) - began)) ms"
    heading
    steady glocal steady_beside_idle --subjects 100000 --ids
    kill -STOP "${FAR_PID[glocal]}"
    sleep 3
    kill -CONT "${FAR_PID[glocal]}"
    settle
    end_process "${PID[glocal]}"
    began=$SECONDS
    serve_glocal
    await_bridge 2
    settle
    say "after a restart, the home is idle again in $((SECONDS - began)) s: $(($(resident) >> 20)) MiB"
    # The start and the restart need one bridge each. A neighbour that stalls keeps its own.
    judge idle.lost_bridges "$(($(bridges) - 2))" most 0
}

# grow NAME OPTION…: gives each tenant 100 more streams, and appends the broker's memory after a restart to RESIDENT.
grow() {
    load glocal "$1" create-streams --tenants "$OWNERS" --streams 100 --prefix "$@"
    stop_broker glocal
    serve_glocal
    # The answers show that the broker has read the streams of all tenants.
    load glocal "$1.loaded" create-streams --tenants "$OWNERS" --streams 0
    [ "$(result "$1" count)" = "$(result "$1.loaded" count)" ] || die 'streams are missing after the restart'
    settle
    RESIDENT+=("$(resident)")
    say "$(result "$1" count 0) streams: $((RESIDENT[-1] >> 10)) KiB"
}

part_memory() {
    local one two
    OWNERS=$(((STREAMS + 99) / 100)) RESIDENT=()
    new_fabric "$OWNERS"
    serve_glocal
    # Long descriptions fill the store's cache, so that it cannot grow in the next steps.
    grow ballast --description-bytes 2000
    grow one --filters 1
    grow two --filters 2
    one=$(((RESIDENT[1] - RESIDENT[0]) / OWNERS / 100)) two=$(((RESIDENT[2] - RESIDENT[1]) / OWNERS / 100))
    say "an idle stream takes $one B with one filter and $two B with two"
    ((one < two && two < 2 * one)) || die 'these sizes are noise' 'raise --streams'
    judge idle.stream_bytes "$((2 * one - two))" most 500
}

disk sync
SYNC_MS=$(calculate "1000 / $(result sync per_s)" 3)
say "$("$MESH_BIN" --version); fdatasync takes $SYNC_MS ms in ${WORK%/*} ($(stat -f -c %T "$WORK")); messages have 256 B unless they are mixed"
for part in "${PARTS[@]}"; do
    printf '\n== %s, after %d s\n' "$part" "$SECONDS"
    "part_$part"
    stop_brokers
    stop_databases
done
printf '\n== goals, after %d s\n' "$SECONDS"
[ "$SHORT" -eq 0 ]
