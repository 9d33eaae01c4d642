#!/usr/bin/env bash
# An honest tenant beside attacks by a tenant, a stranger and a stolen broker key (tests/insider). The honest tenant sends 200
# messages/s on the same broker and over a bridge. With each attack, no message is lost, latency stays within its limit, new
# sessions are taken at once, no bridge goes down, and memory is bounded. Ends with totals; the exit code is the number of failures.
#
#   run/tests/insider_test.sh                 every attack for some seconds
#   run/tests/insider_test.sh --long a3 h2    these two, each for 20 s
#   run/tests/insider_test.sh --short         one attack and one flood of a controller, without the bounds on latency and memory
#   run/tests/insider_test.sh --site          the attacks over MQTT, at a site
#
# tier: complete
# needs: python openssl curl jq
# options: --short
# priority: 90
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

ATTACK_S=2
# The 99th percentile of the latency: at most this, or three times its value before the attack, whichever is more.
LATENCY_MS_MAX=50
NEW_SESSION_MS_MAX=500
# A broker may use memory_bytes, and some for its tenants and neighbours (docs/reference/scheduling.md#memory).
MEMORY_MIB=512
RESIDENT_MIB_MAX=$((MEMORY_MIB + 2 * 192 + 1))

WANTED=()
IS_SITE=false
for argument in "$@"; do
    case $argument in
        --site) IS_SITE=true && WANTED+=(m{1..5}) ;;
        --long) ATTACK_S=20 ;;
        --short) WANTED+=(a5 c1) && export CHECK_BOUNDS=0 ;;
        a[1-9] | a10 | a12 | c[1-6] | g1 | g3 | h[12] | j[1-4] | l1 | m[1-5] | s1 | w1) WANTED+=("$argument") ;;
        -h | --help) say 'usage: run/tests/insider_test.sh [--long|--short|--site] [a1…a10|a12|c1…c6|g1|g3|h1|h2|j1…j4|l1|m1…m5|s1|w1]…' && exit 0 ;;
        *) say 'usage: run/tests/insider_test.sh [--long|--short|--site] [a1…a10|a12|c1…c6|g1|g3|h1|h2|j1…j4|l1|m1…m5|s1|w1]…' >&2 && exit 2 ;;
    esac
done
need_binary

INSIDER=$REPO/tests/insider
temporary_mesh insider
export MESH_BIN MESH_DIR GLOCAL_CONFIG_DIR=$MESH_DIR/contexts

GLOBAL=global-broker-g
A=region-a-broker-a
B=region-b-broker-b

# Attackers have the lowest priority, and begin late with TLS.
export GLOCAL_MEMORY_BYTES=$((MEMORY_MIB << 20)) GLOCAL_NATS_TLS_FIRST_MS=1500
sed '/^name = "region-a\/broker-a"/a nats_ws_port = 8081\nmqtt_port = 8883' "$REPO/mesh-configs/two-region/fabric.toml" >"$MESH_DIR/plan.toml"
if $IS_SITE; then
    site='[[tenant.site]]\nname = "a"\nbroker = "region-a/broker-a"'
    sed -i -e "/^id = \"tenantB\"/,/^home/ { /^home/a $site" -e '}' "$MESH_DIR/plan.toml"
fi
"$REPO/run/mesh-up.sh" --dir "$MESH_DIR" --plan "$MESH_DIR/plan.toml" --dynamic >"$MESH_DIR/up.log" ||
    die 'the mesh did not start' "$(cat "$MESH_DIR/up.log")"

# ── One attack ────────────────────────────────────────────────────────────────

# The brokers that run, the bridges that must stay up, and where the honest tenant is.
RUNNING=("$GLOBAL" "$A" "$B")
EDGES=(global-region-a global-region-b)
HONEST=(--at "$A" --beyond "$B")

# How often a bridge has failed since the start, as the global says.
failures() {
    local edge sum=0
    for edge in "${EDGES[@]}"; do sum=$((sum + $(metric "$GLOBAL" glocal_edge_failures_total "edge=$edge"))); done
    say "$sum"
}

# forget_peaks: from now on, the peak of a broker's memory counts afresh.
forget_peaks() {
    local node
    for node in "${RUNNING[@]}"; do echo 5 >"/proc/$(cat "$(pid_file "$node")")/clear_refs"; done
}

# The most memory that any broker has taken, in MiB.
peak_mib() {
    local node
    for node in "${RUNNING[@]}"; do awk '/^VmHWM/ { printf "%d\n", $2 / 1024 }' "/proc/$(cat "$(pid_file "$node")")/status"; done |
        sort -n | tail -n 1
}

above() { awk -v a="$1" -v b="$2" 'BEGIN { exit !(a > b) }'; }

# late P99 BEFORE: whether a latency is above its limit.
late() { above "$1" "$LATENCY_MS_MAX" && above "$1" "$(awk -v before="$2" 'BEGIN { print 3 * before }')"; }

# beside NAME DESCRIPTION COMMAND…: measures the honest tenant before and while the command runs, and checks every limit.
beside() {
    local name=$1 what=$2 base=$MESH_DIR/run/$1 wrong=() failed peak line
    local near_before near_p50 near_p99 near_max far_before far_p50 far_p99 far_max new sent lost
    shift 2
    failed=$(failures)
    forget_peaks
    # What the attack finds wrong by itself is its last line.
    python3 "$INSIDER/honest.py" "${HONEST[@]}" "$@" >"$base.figures" 2>"$base.out" || wrong+=("$(tail -n 1 "$base.out")")
    if ! read -r near_before near_p50 near_p99 near_max far_before far_p50 far_p99 far_max new sent lost <"$base.figures"; then
        fail "$name, $what" "$(tail -n 5 "$base.out")"
        return
    fi
    peak=$(peak_mib)
    if checks_bounds; then
        if late "$near_p99" "$near_before"; then wrong+=("p99 on the same broker is above its limit; before the attack it was $near_before ms"); fi
        if late "$far_p99" "$far_before"; then wrong+=("p99 over the bridge is above its limit; before the attack it was $far_before ms"); fi
        if above "$new" "$NEW_SESSION_MS_MAX"; then wrong+=("a new session takes more than $NEW_SESSION_MS_MAX ms"); fi
        if [ "$peak" -gt "$RESIDENT_MIB_MAX" ]; then wrong+=("a broker took more than $RESIDENT_MIB_MAX MiB"); fi
    fi
    if [ "$new" = inf ]; then wrong+=("a new session failed"); fi
    if [ "$lost" -gt 0 ]; then wrong+=("messages are lost"); fi
    if [ "$(failures)" -gt "$failed" ]; then wrong+=("a bridge went down"); fi
    line=$(printf '%-4s %s: p50/p99/max %s/%s/%s ms, over the bridge %s/%s/%s ms; lost %s of %s; new session %s ms; memory %s MiB' \
        "$name" "$what" "$near_p50" "$near_p99" "$near_max" "$far_p50" "$far_p99" "$far_max" "$lost" "$((2 * sent))" "$new" "$peak")
    if [ ${#wrong[@]} -eq 0 ]; then pass "$line"; else fail "$line" "$(printf '%s\n' "${wrong[@]}")"; fi
}

# attack NAME DESCRIPTION [ARGUMENT…]: an attack of attacks.py, if it is wanted.
attack() {
    local name=$1 what=$2
    shift 2
    if wanted "$name"; then beside "$name" "$what" "${LOW[@]}" python3 "$INSIDER/attacks.py" "$name" "$@"; fi
}

# Attackers are Python programs that would keep both cores of a small machine busy by themselves. With the lowest priority they take
# no time from brokers and honest clients, so that the broker's scheduler is measured, and not that of the operating system.
LOW=(nice -n 19)
# On a busy machine, they would get no time at all.
checks_bounds || LOW=()

wanted() { [ ${#WANTED[@]} -eq 0 ] || printf '%s\n' "${WANTED[@]}" | grep -qxF "$1"; }

beside none 'no attack' sleep "$ATTACK_S"

# ── By a tenant or a stranger ─────────────────────────────────────────────────

FOR=(--seconds "$ATTACK_S")
attack a1 'UNSUB among 50,000 inboxes' "${FOR[@]}"
attack a2 'requests without an answer among 8,000 inboxes' "${FOR[@]}"
attack a3 'fan-out to 20,000 subscriptions' "${FOR[@]}"
attack a3 'fan-out to 100,000 subscriptions behind a bridge' "${FOR[@]}" --node "$B" --subscriptions 100000 --burst 100 --sessions 1
attack a4 'subscriptions with long names'
attack a5 'subscriptions that come and go' "${FOR[@]}"
attack a6 'silent connections of a stranger' "${FOR[@]}"
attack a7 'sessions that take all file descriptors' "${FOR[@]}"
attack a8 'requests in the old way from a nearly full session'
attack a9 'pings' "${FOR[@]}"
attack a10 'a subscriber that comes and goes' "${FOR[@]}"
attack g1 '300 queue groups behind a bridge'
attack g3 'acknowledged messages to 256 queue groups'
attack s1 'a flood under the eyes of a superuser' "${FOR[@]}"
attack w1 'unfinished messages over WebSocket'
attack j1 'stored messages, and pulls that nobody reads' "${FOR[@]}"
attack j2 'streams that come and go' "${FOR[@]}"
# These two would stall the task of the home, so the honest messages pass through a stream.
HONEST=(--at "$A" --beyond "$B" --stored)
attack j3 'republished messages for 2,000 subscriptions' "${FOR[@]}"
attack j4 '+TERM with 2,000 subscriptions of advisories' "${FOR[@]}"
HONEST=(--at "$A" --beyond "$B")
attack a12 'wildcards in every combination' "${FOR[@]}"
attack m1 'MQTT: subscriptions that come and go' "${FOR[@]}"
attack m2 'MQTT: takeovers of one session, with wills' "${FOR[@]}"
attack m3 'MQTT: retained messages, and subscriptions to all of them' "${FOR[@]}"
attack m4 'MQTT: fan-out to 2,000 parked sessions' "${FOR[@]}"
attack m5 'MQTT: pings and refused publishes' "${FOR[@]}"

# ── A broker whose log nobody reads ───────────────────────────────────────────

if wanted l1; then
    stop_node "$A" >/dev/null
    PIPE=$MESH_DIR/run/log
    mkfifo "$PIPE"
    exec {UNREAD}<>"$PIPE"
    # Until nothing more fits in.
    dd if=/dev/zero of="$PIPE" bs=4096 oflag=nonblock status=none 2>/dev/null || true
    printf '#!/usr/bin/env bash\nexec %q "$@" >%q 2>&1\n' "$MESH_BIN" "$PIPE" >"$MESH_DIR/run/unread.sh"
    chmod +x "$MESH_DIR/run/unread.sh"
    NODE_BIN=$MESH_DIR/run/unread.sh start_node "$A"
    check 'l1   a broker starts while nobody reads its log' wait_for 20 bridged "$A"
    attack l1 'sessions come and go while nobody reads the log' "${FOR[@]}"
    ends() { stop_node "$A" | grep 'has ended'; }
    check 'l1   it ends when it is told to' ends
    exec {UNREAD}>&-
    start_node "$A"
    wait_for 20 bridged "$A" || die "$A does not start" "$(tail -n 5 "$(log_file "$A")")"
fi

# ── A broker's key is stolen ──────────────────────────────────────────────────

if wanted h1 || wanted h2; then
    THIEF=("${LOW[@]}" "$(python_with_aioquic)" "$INSIDER/stolen_key.py")
    stop_node "$A" >/dev/null
    RUNNING=("$GLOBAL" "$B")
    EDGES=(global-region-b)
    HONEST=(--at "$GLOBAL" --beyond "$B")
fi

if wanted h1; then
    beside h1 'a stolen broker key announces senders without end' "${THIEF[@]}" h1
fi

# The operator does what docs/operate/copied-files.md says of a stolen key, and starts no other broker again.
replace_key() {
    local home=$MESH_DIR/nodes/$A serial
    serial=$("$MESH_BIN" pki show "$home/node.pem" | awk '$1 == "serial" { print $2; exit }')
    printf '\n[[revocation]]\ntenant = "operator"\nregion = "region-a"\nserial = "%s"\n' "$serial" >>"$MESH_DIR/fabric.toml"
    mkdir "$MESH_DIR/stolen"
    mv "$home/node.pem" "$home/node.key" "$MESH_DIR/stolen"
    make_fabric
    start_node "$A"
}

if wanted h2; then
    "${THIEF[@]}" h2
    replace_key
    RUNNING=("$GLOBAL" "$A" "$B")
    HONEST=(--at "$A" --beyond "$B")
    check 'h2   a region whose stolen key was replaced is connected again' wait_for 20 bridged "$A"
    beside h2 'after a stolen key has spoken of the future and was revoked' sleep 1
fi

# ── Floods of a controller ────────────────────────────────────────────────────

FLOODS=()
for name in c1 c2 c3 c4 c5 c6; do
    if wanted "$name"; then FLOODS+=("$name"); fi
done
if [ ${#FLOODS[@]} -gt 0 ]; then checks "$INSIDER/controller.sh" "${FLOODS[@]}"; fi

summary || exit "$FAILED"
