#!/usr/bin/env bash
# The memory of a broker has a limit. Clients of two or many tenants take all that they can get, in several ways, one after the other and at
# the same time. The warm process grows by at most 1.15 times memory_bytes, new sessions of these tenants are refused with the reason,
# and another tenant goes on. After each flood, its memory returns to the system. Ends with totals; the exit code is the number of failures.
#
# tier: long
# needs: python
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

usage() {
    cat <<'END'
usage: run/tests/memory_limit_test.sh [--short] [--mqtt] [--threads N] [FLOOD[+FLOOD…][@TENANTS]…]

  --short      the refusals and one flood with little memory, without the bound on the process's memory
  --threads N  only this number of threads, instead of 2 and then 16
  --mqtt       only the floods of MQTT
  FLOOD        only these floods of tests/insider/memory*.py; those joined by + run at the same time
  TENANTS      number of hostile tenants, from 2 (the default) to 16

MEMORY_MIB sets memory_bytes (default 128), and FLOOD_S the seconds for which a flood sends (default 4).
END
}

MEMORY_MIB=${MEMORY_MIB:-128}
# Growth of the process, in percent of memory_bytes (docs/reference/scheduling.md#memory).
PERCENT_MAX=115
# The part of it that may stay after a flood. Half of this is set aside for the store.
KEPT_PERCENT_MAX=25
THREADS=(2 16)
FLOOD_S=${FLOOD_S:-4}
FLOODS=()
while [ $# -gt 0 ]; do
    case $1 in
        --short) MEMORY_MIB=16 THREADS=(2) FLOOD_S=1 FLOODS=(subscriptions large) CHECK_BOUNDS=0 ;;
        --mqtt) FLOODS=(mqtt_readers mqtt_unanswered mqtt_wills mqtt_parked mqtt_filters mqtt_exchanges mqtt_retained mqtt_unanswered@16) ;;
        --threads) THREADS=("${2:?$(usage)}") && shift ;;
        -*) usage >&2 && exit 2 ;;
        *) FLOODS+=("$1") ;;
    esac
    shift
done
# One broker gets all floods, so memory that does not return adds up.
[ ${#FLOODS[@]} -gt 0 ] || FLOODS=(
    idle subscriptions beginnings large websockets answers refusals readers tiny crowd publishers backlogs rounded bursts singles largest handshakes
    pages workers streams configs backlogs+handshakes rounded+handshakes workers+handshakes pages+publishers+handshakes
    http_heads http_pipelines http_uploads http_bodies http_acks http_lists http_settings http_subscribers http_workers http_downloads
    quic_readers quic_holes quic_crumbs quic_closers quic_handshakes+rounded
    mqtt_beginnings mqtt_answers mqtt_readers mqtt_unanswered mqtt_wills mqtt_parked mqtt_exchanges mqtt_retained
    beginnings+large+websockets+answers+refusals+readers+tiny+publishers+singles+workers+streams+handshakes
    beginnings@16 large@16 readers@16 publishers@16 backlogs@16 rounded@16 largest@16 pages@16 workers@16 http_bodies@6 http_workers@6
    quic_holes@6 mqtt_readers@16 mqtt_unanswered@16
)
need_binary
PYTHON=python3
[[ ${FLOODS[*]} != *quic_* ]] || PYTHON=$(python_with_aioquic)
# One subscriber stays through all floods.
CLIENT_SECONDS_MAX=3600

temporary_mesh memory
export MESH_DIR
HOSTILE=()
trap 'end_children "${HOSTILE[@]}"; end_test' EXIT

NODE=region-a-broker
ALICE=tenantA/alice@region-a
BOB=tenantB/bob@region-a
HOSTILE_AGENTS=("$ALICE" tenant{2..16}/carol@region-a)
# The floods run while this file exists.
RUNNING=$MESH_DIR/run/running
# One tenant can reserve a quarter of the memory, at 40 KiB for each session, and the next one half as much.
SESSIONS=$(((MEMORY_MIB << 10) / 4 / 40))
sed 's/^broker_port = .*/&\nnats_port = 4222\nnats_ws_port = 8080\nhttp_port = 8443\nmqtt_port = 8883/' "$REPO/mesh-configs/single.fabric.toml" >"$MESH_DIR/plan.toml"
plan_with_free_ports "$MESH_DIR/plan.toml" >"$MESH_DIR/fabric.toml"

add_tenants() {
    printf '[[tenant]]\nid = "%s"\nregions = ["region-a"]\n' "$@" >>"$MESH_DIR/fabric.toml"
    printf '[[agent]]\nname = "carol"\nregion = "region-a"\ntenant = "%s"\n' "$@" >>"$MESH_DIR/fabric.toml"
    make_fabric
}

# memory_kib VmRSS|VmHWM: the broker's resident memory, or its peak. Pages of the program's file do not count: the kernel can drop
# them, and their number depends on its page cache.
memory_kib() {
    awk -v field="$1:" '$1 == field { all = $2 } $1 == "RssFile:" { print all - $2 }' "/proc/$(cat "$(pid_file $NODE)")/status"
}

charged_mib() {
    local part sum=0
    for part in used reserved aside; do sum=$((sum + $(metric $NODE "glocal_memory_${part}_bytes"))); done
    say $((sum >> 20))
}

forget_peak() { echo 5 >"/proc/$(cat "$(pid_file $NODE)")/clear_refs"; }

# works NAME: a new session of the other tenant subscribes, another one publishes, and everybody gets the message.
works() {
    local status=0
    subscriber "$1" $BOB $NODE steady && client $BOB $NODE pub steady "$1" && SENT=$((SENT + 1)) &&
        wait_for 5 received_lines "$1" 1 && wait_for 5 received_lines steady "$SENT" || status=1
    stop_subscriber "$1"
    return $status
}

# start_warm THREADS: starts a broker that has served a message, but has no store yet.
start_warm() {
    # Clients that are late with TLS are not sent INFO in clear.
    start_node $NODE "GLOCAL_MEMORY_BYTES=$((MEMORY_MIB << 20))" "GLOCAL_RUNTIME_THREADS=$1" GLOCAL_NATS_TLS_FIRST_MS=1500
    await_node $NODE || die "$NODE does not start"
    SENT=0
    { subscriber steady $BOB $NODE steady && works warm; } || die "$NODE delivers no message"
    WARM_KIB=$(memory_kib VmRSS)
}

# has_printed LINE FILE PID: the flood has printed this line, or has ended.
has_printed() { grep -qx "$1" "$2" || ! kill -0 "$3"; }

# start_floods TENANTS FLOOD…: each flood connects for each hostile tenant. They divide the sessions, and the last one takes the rest.
start_floods() {
    local tenants=$1 flood agent most output program
    shift
    HOSTILE=() OUTPUTS=()
    for agent in "${HOSTILE_AGENTS[@]:0:tenants}"; do
        for flood in "$@"; do
            most=$((2 * SESSIONS))
            [ "$tenants" -eq 2 ] || most=$((2 * SESSIONS / tenants))
            [ $# -le 3 ] || most=$((SESSIONS / ($# + 1)))
            [ $# -le 3 ] || [ "$agent" = $ALICE ] || most=$((most / 2))
            output=$MESH_DIR/run/flood.$flood.${agent%%/*}
            : >"$output"
            program=memory.py
            [[ $flood != *_* ]] || program=memory_${flood%%_*}.py
            "$PYTHON" "$REPO/tests/insider/$program" "$flood" "$FLOOD_S" --node $NODE --agent "$agent" --after "$RUNNING" \
                --sessions $most >"$output" 2>&1 &
            HOSTILE+=("$!") OUTPUTS+=("$output")
            poll_for 300 has_printed connected "$output" "$!" || return 1
        done
    done
}

await_floods() {
    local at
    for at in "${!HOSTILE[@]}"; do poll_for 300 has_printed full "${OUTPUTS[at]}" "${HOSTILE[at]}" || return 1; done
}

# What a client of a hostile tenant is told at the limit.
refused_with_reason() {
    local told
    told=$(client $ALICE $NODE pub any thing 2>&1) && return 1
    say "$told"
    grep -q 'no memory left for this tenant' <<<"$told" && metric_at_least $NODE 1 glocal_denied_total tenant=tenantA reason=memory
}

# has_connected FLOODS SESSIONS: floods of sessions have got nearly all that their tenants may have.
has_connected() {
    case $1 in
        subscriptions* | configs | quic_closers | mqtt_parked | mqtt_filters | pages | handshakes) [ "$2" -ge 1 ] ;;
        backlogs* | rounded* | bursts | quic_handshakes+rounded) [ "$2" -gt 32 ] ;;
        # These sessions reserve five times as much.
        http_* | quic_*) [ "$2" -ge $((SESSIONS / 5)) ] ;;
        # A will is reserved, too, and a store has a second copy of it.
        mqtt_wills) [ "$2" -ge $((SESSIONS / 5)) ] ;;
        *) [ "$2" -ge "$SESSIONS" ] ;;
    esac
}

kept_kib() { say $(($(memory_kib VmRSS) - WARM_KIB)); }

# Only the store and one session are left.
is_released() { [ "$(charged_mib)" -le $((MEMORY_MIB / 8 + 1)) ]; }

has_returned() { [ $(($(kept_kib) * 100)) -le $(((MEMORY_MIB << 10) * KEPT_PERCENT_MAX)) ]; }

# beside THREADS FLOOD[+FLOOD…][@TENANTS]: the floods at the same time, and the other tenant beside them.
beside() {
    local name="$1 threads, $2" mix tenants floods problems=() sessions charged grown_kib pid
    IFS=@ read -r mix tenants <<<"$2"
    IFS=+ read -ra floods <<<"$mix"
    forget_peak
    start_floods "${tenants:-2}" "${floods[@]}" || problems+=('a flood did not finish connecting')
    sessions=$(metric $NODE glocal_sessions)
    has_connected "$mix" "$sessions" || problems+=("only $sessions sessions have connected")
    [ "$2" != subscriptions ] || check "$1 threads: new sessions are refused with the reason, and counted" refused_with_reason

    touch "$RUNNING"
    sleep 1
    works during || problems+=('the other tenant fails during the flood')
    await_floods || problems+=('a flood did not finish sending')
    works after || problems+=('the other tenant fails when the memory is full')
    charged=$(charged_mib)
    rm "$RUNNING"
    for pid in "${HOSTILE[@]}"; do wait "$pid" || problems+=('a flood has failed'); done
    HOSTILE=()
    wait_for 30 metric_is $NODE 1 glocal_sessions || problems+=('sessions of the floods are left')

    grown_kib=$(($(memory_kib VmHWM) - WARM_KIB))
    if checks_bounds && [ $((grown_kib * 100)) -gt $(((MEMORY_MIB << 10) * PERCENT_MAX)) ]; then problems+=('too much memory'); fi
    # Unfinished handshakes over QUIC outlast their clients.
    wait_for 60 is_released || problems+=('the memory stays charged')
    if checks_bounds && ! wait_for 10 has_returned; then problems+=('the memory does not return'); fi
    name+=": $sessions sessions, $charged MiB charged; grows by $((grown_kib >> 10)) of $((MEMORY_MIB * PERCENT_MAX / 100)) MiB"
    name+=", and keeps $(($(kept_kib) >> 10))"
    if [ ${#problems[@]} -eq 0 ]; then pass "$name"; else fail "$name" "$(printf '%s\n' "${problems[@]}" && tail -qn 1 "${OUTPUTS[@]}")"; fi
}

# run_floods FLOOD…: one broker for each number of threads gets all of them.
run_floods() {
    local threads flood
    [ $# -gt 0 ] || return 0
    for threads in "${THREADS[@]}"; do
        start_warm "$threads"
        for flood in "$@"; do beside "$threads" "$flood"; done
        stop_subscribers
        stop_mesh >/dev/null
    done
}

# A broker keeps places for each tenant. So two tenants get most sessions before the others are added.
OF_TWO=() OF_MANY=()
for flood in "${FLOODS[@]}"; do
    if [[ $flood == *@* ]]; then OF_MANY+=("$flood"); else OF_TWO+=("$flood"); fi
done
add_tenants tenant2
run_floods "${OF_TWO[@]}"
add_tenants tenant{3..16}
run_floods "${OF_MANY[@]}"

summary || exit "$FAILED"
