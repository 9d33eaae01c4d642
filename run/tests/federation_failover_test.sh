#!/usr/bin/env bash
# Failover of a mesh: a ring of five brokers, each in a network namespace of its own, one publisher and one subscriber
# two hops apart, every class at a steady rate. Again and again the broker between them is killed (kill -9) or frozen (kill -STOP),
# the link is cut, or one direction of it is lost without a word; the other way round the ring is open. Another tenant sends a load over
# the same edges in both directions, so that writes are blocked when the fault happens. Traffic must go on within two seconds,
# no message of a reliable class may be lost or come twice, and each of the others that does not come is counted once. Ends with
# totals; the exit code is the number of failures.
# Cases RB-37 (what dials again takes the place of the link it had) and FB-42 (a dead broker is detected on time at any load).
#
#   run/tests/federation_failover_test.sh --cycles 20 --load 500     one of the runs for the figures in docs/reference/performance.md
#
# tier: complete
# needs: ip namespaces
# options: --short
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/netns.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/netns.sh"

usage() {
    cat <<'END'
usage: run/tests/federation_failover_test.sh [--cycles N] [--load N] [--only kill|freeze|cut|one-way]
       run/tests/federation_failover_test.sh --short

  --cycles N   how often each kind of fault happens (default 4)
  --load N     messages per second of 1 KiB that cross the edges in each direction (default 500, 0 for none)
  --only KIND  one kind alone
  --short      one killed broker under a light load, without the bounds on silence and rates

MESH_BIN and HOP_BIN name other binaries than those in target/release; KEEP=1 keeps the logs.
END
}

CYCLES=4
LOAD=500
KINDS=(kill freeze cut one-way)
while [ $# -gt 0 ]; do
    case $1 in
        --cycles) CYCLES=${2:?'--cycles needs a number'} && shift ;;
        --load) LOAD=${2:?'--load needs a number'} && shift ;;
        --only) KINDS=("${2:?'--only needs a kind'}") && shift ;;
        --short) CYCLES=1 LOAD=50 KINDS=(kill) CHECK_BOUNDS=0 ;;
        -h | --help) usage && exit 0 ;;
        *) usage >&2 && exit 2 ;;
    esac
    shift
done

need_binary
need_netns
HOP_BIN=${HOP_BIN:-$TARGET_DIR/release/examples/hop}
[ -x "$HOP_BIN" ] || (cd "$REPO" && cargo build --release --quiet --locked --example hop)

# Longest silence that a fault may cost, in milliseconds.
BOUND_MS=2000
temporary_mesh failover
WITNESS=
LOADER=
FROZEN=
finish() {
    [ -z "$WITNESS" ] || kill "$WITNESS" 2>/dev/null || true
    [ -z "$LOADER" ] || kill "$LOADER" 2>/dev/null || true
    [ -z "$FROZEN" ] || kill "$FROZEN" 2>/dev/null || true
    # A frozen broker cannot end.
    kill -CONT "$(cat "$(pid_file "$(node_of b)")")" 2>/dev/null || true
    end_test netns_clean
}
trap finish EXIT

# ── Five namespaces in a ring, and one that watches: 10.78.<n>.2 is broker n as it sees it, 10.77.<n>.0 the edge from n on.

LETTERS=(a b c d e)
netns_add watch
for n in 0 1 2 3 4; do
    netns_add "${LETTERS[n]}"
    netns_join watch "${LETTERS[n]}" "watch$n" "10.78.$n"
done
for n in 0 1 2 3 4; do netns_join "${LETTERS[n]}" "${LETTERS[(n + 1) % 5]}" "edge$n" "10.77.$n"; done

# The ring's plan with these addresses.
awk '
    function at(letter) { return index("abcde", letter) - 1 }
    /^\[\[/ { block = $0 }
    block ~ /node/ && /^name *=/ { split($0, q, "\""); letter = substr(q[2], length(q[2])) }
    block ~ /node/ && /^hosts *=/ { print "hosts = [\"10.78." at(letter) ".2\"]"; next }
    block ~ /node/ && /^listen *=/ { print "listen = \"0.0.0.0\""; next }
    block ~ /node/ && /^ops_listen *=/ { sub(/127\.0\.0\.1/, "10.78." at(letter) ".2") }
    block ~ /edge/ && /^name *=/ { split($0, q, "\""); letter = substr(q[2], 1, 1) }
    block ~ /edge/ && /^accept *=/ {
        print
        split($0, q, "\"")
        printf "address = \"10.77.%d.2:%d\"\n", at(letter), 33010 + 10 * at(substr(q[2], length(q[2])))
        next
    }
    { print }' "$REPO/mesh-configs/ring/fabric.toml" >"$MESH_DIR/fabric.toml"
make_fabric
# Every fault must hit the way that is in use. So the long way costs more than the short one with its penalties for flapping.
for letter in c d; do
    sed -i 's/^name = "c-d"$/&\nmetric = 10000/' "$MESH_DIR/nodes/region-$letter-broker-$letter/node.toml"
done

node_of() { printf 'region-%s-broker-%s' "$1" "$1"; }

# Starts a broker in its namespace.
start_in_netns() {
    local wrapper=$MESH_DIR/run/$1.sh
    mkdir -p "$MESH_DIR/run"
    # shellcheck disable=SC2016 # the wrapper expands them
    printf '#!/usr/bin/env bash\nexec ip netns exec %q %q "$@"\n' "$(netns "$1")" "$MESH_BIN" >"$wrapper"
    chmod +x "$wrapper"
    NODE_BIN=$wrapper start_node "$(node_of "$1")"
}

# Metrics are read from where everybody can be seen.
HTTP_VIA=(in_netns watch)

all_bridged() {
    local letter
    for letter in "${LETTERS[@]}"; do bridged "$(node_of "$letter")" || return 1; done
}

for letter in "${LETTERS[@]}"; do start_in_netns "$letter"; done
for letter in "${LETTERS[@]}"; do
    await_node "$(node_of "$letter")" || die "$(node_of "$letter") does not start"
done
if ! wait_for 20 all_bridged; then
    fail 'five brokers form a ring' "$(tail -n 3 "$MESH_DIR"/run/*.log)"
    summary || exit "$FAILED"
fi
pass 'five brokers form a ring'

# ── The witness publishes at a and listens at c: the short way leads over b.

mkfifo "$MESH_DIR/to-witness" "$MESH_DIR/from-witness"
address() { printf '10.78.%d.2:%d' "$1" $((33010 + 10 * $1)); }
in_netns watch "$HOP_BIN" --agents "$MESH_DIR/agents" witness \
    --publisher "tenantA/ada@region-a=$(address 0)" --subscriber "tenantA/ada@region-c=$(address 2)" \
    <"$MESH_DIR/to-witness" >"$MESH_DIR/from-witness" 2>"$MESH_DIR/witness.err" &
WITNESS=$!
exec 8>"$MESH_DIR/to-witness" 9<"$MESH_DIR/from-witness"

# answer: the next line of the witness.
answer() {
    local line
    IFS= read -r -t 60 line <&9 || die "the witness says nothing: $(cat "$MESH_DIR/witness.err")"
    say "$line"
}
gap() {
    echo gap >&8
    answer | sed 's/.*"gap_ms":\([0-9]*\).*/\1/'
}
[ "$(answer)" = '{"ready":true}' ] || die 'the witness is not ready'

if [ "$LOAD" -gt 0 ]; then
    mkfifo "$MESH_DIR/to-load"
    in_netns watch "$HOP_BIN" --agents "$MESH_DIR/agents" load --rate "$LOAD" \
        --near "tenantB/bea@region-a=$(address 0)" --far "tenantB/bea@region-c=$(address 2)" \
        <"$MESH_DIR/to-load" >"$MESH_DIR/load.out" 2>"$MESH_DIR/load.err" &
    LOADER=$!
    exec 7>"$MESH_DIR/to-load"
    wait_for 20 test -s "$MESH_DIR/load.out" || die "the load does not start: $(cat "$MESH_DIR/load.err")"
fi

fault() {
    case $1 in
        freeze) kill -STOP "$(cat "$(pid_file "$(node_of b)")")" ;;
        kill)
            # The wait takes the shell's word about it.
            kill -KILL "$(cat "$(pid_file "$(node_of b)")")"
            wait "$(cat "$(pid_file "$(node_of b)")")" 2>/dev/null || true
            ;;
        cut) ip -n "$(netns a)" link set edge0 down ;;
        # What b sends to a is lost; a still reaches b.
        one-way) ip -n "$(netns b)" route add blackhole 10.77.0.1/32 ;;
    esac
}

heal() {
    case $1 in
        freeze) kill -CONT "$(cat "$(pid_file "$(node_of b)")")" ;;
        kill) start_in_netns b && await_node "$(node_of b)" ;;
        cut) ip -n "$(netns a)" link set edge0 up ;;
        one-way) ip -n "$(netns b)" route del blackhole 10.77.0.1/32 ;;
    esac
}

# What is published for clients of the frozen broker arrives when it goes on, once and in order. Another witness publishes at a and
# listens at b.
begin_beside_freeze() {
    mkfifo "$MESH_DIR/to-frozen"
    in_netns watch "$HOP_BIN" --agents "$MESH_DIR/agents" witness --rate 50 --class ctrl --class bulk \
        --publisher "tenantB/bea@region-a=$(address 0)" --subscriber "tenantB/bea@region-b=$(address 1)" \
        <"$MESH_DIR/to-frozen" >"$MESH_DIR/frozen.out" 2>&1 &
    FROZEN=$!
    exec 6>"$MESH_DIR/to-frozen"
    wait_for 20 test -s "$MESH_DIR/frozen.out" || die "the witness at b does not start"
}
end_beside_freeze() {
    echo end >&6
    exec 6>&-
    wait "$FROZEN" || true
    FROZEN=
    all_came_once() {
        tail -n 1 "$MESH_DIR/frozen.out"
        [ "$(grep -o '"doubled":0,"lost":0,"misordered":0,"published":[1-9]' "$MESH_DIR/frozen.out" | wc -l)" = 2 ]
    }
    check 'freeze: clients of the broker that was frozen get every message of ctrl and bulk, once and in order' all_came_once
}

# percentile P: of numbers on standard input, one a line.
percentile() { sort -n | awk -v p="$1" '{ v[NR] = $1 } END { i = int((NR * p + 99) / 100); print v[i < 1 ? 1 : i] }'; }

# detoured: how many messages of the witness have taken the long way round the ring.
detoured() { metric "$(node_of d)" glocal_relayed_out_total tenant=tenantA class=live; }
detoured_more_than() { [ "$(detoured)" -gt "$1" ]; }

takes_the_short_way() {
    local before
    before=$(detoured)
    sleep 0.5
    ! detoured_more_than "$before"
}

for kind in "${KINDS[@]}"; do
    gaps=$MESH_DIR/gaps.$kind
    [ "$kind" != freeze ] || begin_beside_freeze
    for ((cycle = 1; cycle <= CYCLES; cycle++)); do
        # The way over b must be in use again, or its loss would cost nothing. Routes avoid an edge that was silent for some seconds more.
        wait_for 20 all_bridged || die "the ring does not close again before $kind $cycle"
        wait_for 20 takes_the_short_way || die "traffic does not return to the short way before $kind $cycle"
        gap >/dev/null
        before=$(detoured)
        fault "$kind"
        sleep 2.5
        wait_for 20 detoured_more_than "$before" || fail "$kind $cycle: traffic takes the other way"
        gap >>"$gaps"
        heal "$kind"
        [ "$CYCLES" -lt 20 ] || [ $((cycle % 10)) -ne 0 ] || say "$kind: $cycle of $CYCLES"
    done
    told="$LOAD messages/s: median $(percentile 50 <"$gaps"), p99 $(percentile 99 <"$gaps"), longest $(percentile 100 <"$gaps") ms of silence in $CYCLES cycles"
    if ! checks_bounds || [ "$(percentile 99 <"$gaps")" -lt "$BOUND_MS" ]; then pass "$kind: $told"; else fail "$kind: $told"; fi
    [ "$kind" != freeze ] || end_beside_freeze
done
wait_for 20 all_bridged || true

# A load that stopped would make every fault an easy one.
if [ "$LOAD" -gt 0 ]; then
    echo end >&7
    wait "$LOADER" || true
    LOADER=
    load_went_on() {
        cat "$MESH_DIR/load.err" && tail -n 1 "$MESH_DIR/load.out"
        # shellcheck disable=SC2016 # fields of awk
        local enough='$3 > $2 * 0.9 && $1 > $2 / 2' some='$3 > 0 && $1 > 0'
        checks_bounds || enough=$some
        tail -n 1 "$MESH_DIR/load.out" | tr -cs '0-9' ' ' | awk "{ exit !(NF == 3 && $enough) }"
    }
    check "$LOAD messages/s crossed the edges in each direction all the time" load_went_on
fi

echo end >&8
totals=$(answer)
wait "$WITNESS" || true
WITNESS=
say "$totals" | sed -e 's/"acknowledged/\n&/' -e 's/{"arrived/\n  &/g'
# field CLASS NAME: a number of the totals.
field() { sed -n "s/.*\"$1\":{[^}]*\"$2\":\([0-9]*\).*/\1/p" <<<"$totals"; }
none() {
    say "$1: $2 is $(field "$1" "$2") of $(field "$1" published)"
    [ "$(field "$1" "$2")" = 0 ]
}
for class in ctrl bulk; do
    for what in lost doubled misordered; do check "$class: none $what" none "$class" "$what"; done
done
for class in live tele; do
    for what in doubled misordered; do check "$class: none $what" none "$class" "$what"; done
done

# What did not come is counted, once: as lost at a, also if it came too late; as not sent at a; or as left in the subscriber's queue at c.
accounted() {
    local class=$1 missing lost unsent left=0 reason
    missing=$(field "$class" lost)
    lost=$(metric "$(node_of a)" glocal_lost_total tenant=tenantA class="$class")
    unsent=$(metric "$(node_of a)" glocal_dropped_total tenant=tenantA class="$class" reason=no-route)
    for reason in aged lane-full gone; do
        left=$((left + $(metric "$(node_of c)" glocal_dropped_total tenant=tenantA class="$class" reason="$reason")))
    done
    say "$class: $missing of $(field "$class" published) missing; $lost lost on the way, $unsent without a way, $left left at c"
    [ "$missing" = $((lost + unsent + left)) ]
}
# counts_of CLASS: whatever any broker has counted of it, to find what was counted nowhere or elsewhere.
counts_of() {
    local letter
    for letter in a b c d e; do
        http_get "$(node_key "$(node_of "$letter")" ops_listen)" /metrics | grep -E '^glocal_(lost|dropped|edge_dropped|published|unmatched|delivered)' |
            grep "class=\"$1\"" | grep -v ' 0$' | sed "s/^/      $letter: /" || true
    done
}
for class in live tele; do
    # What is missing is asked for again, and counted when it is missing twice.
    wait_for 30 accounted "$class" || counts_of "$class"
    check "$class: every message has come or is counted, once" accounted "$class"
done

summary || exit "$FAILED"
