#!/usr/bin/env bash
# Moves a mesh of one global and two regions from flat names to strict mode, region by region, while two tenants publish and
# subscribe in ctrl and live. The steps are those of docs/reference/cresco.md#from-flat-names-to-namespaces. Two of
# them are undone and done again. No message is lost, doubled or out of order, and none reaches the other tenant. Ends with totals; the
# exit code is the number of failures.
#
# tier: long
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
need_binary
# Clients run during the whole test.
CLIENT_SECONDS_MAX=600
temporary_mesh migration

GLOBAL=global-broker-g
A=region-a-broker-a
B=region-b-broker-b
ALICE=tenantA/alice@region-a
ANNA=tenantA/anna@region-b
BOB=tenantB/bob@region-a
BERTA=tenantB/berta@region-b

# ── Traffic ───────────────────────────────────────────────────────────────────

# Reading from it waits for ever, so 'read -t' is a pause without another process.
exec {NEVER}<> <(:)
STREAMS=()

# numbers STREAM: prints 'STREAM 1', 'STREAM 2' and so on until the stream ends, then notes how many there were.
numbers() {
    local n=0
    until [ -e "$MESH_DIR/run/$1.end" ]; do
        echo "$1 $((n += 1))"
        read -rt 0.02 -u "$NEVER" || true
    done
    echo "$1 $n" >>"$MESH_DIR/run/sent"
}

# stream NAME CLASS WHO NODE DESTINATION: publishes about 50 messages a second until the stream ends.
stream() {
    local base=$MESH_DIR/run/$1
    STREAMS+=("$1")
    {
        numbers "$1" | client "$3" "$4" pub "$5" --lines --class "$2" >"$base.log" 2>&1 || echo failed >>"$base.log"
        echo ended >>"$base.log"
    } &
}

# end_streams NAME…: the brokers have accepted every message.
end_streams() {
    local name failed=0
    for name in "$@"; do touch "$MESH_DIR/run/$name.end"; done
    for name in "$@"; do
        wait_for 10 grep -qx ended "$MESH_DIR/run/$name.log" || true
        [ "$(cat "$MESH_DIR/run/$name.log")" = ended ] || { say "$name: $(cat "$MESH_DIR/run/$name.log")" && failed=1; }
    done
    return "$failed"
}

# complete: every message of the streams that have ended has arrived, at each subscriber once and in order. Subscribers take turns,
# so a message may be at either of two.
complete() {
    local wrong
    wrong=$(awk '
        FILENAME == ARGV[1] { sent[$1] = $2; next }
        $2 in sent {
            at = FILENAME " " $2
            if (at in last && $3 != last[at] + 1) print at ": " $3 " came after " last[at]
            last[at] = $3
            seen[$2, $3]
        }
        END { for (name in sent) for (n = 1; n <= sent[name]; n++) if (!((name, n) in seen)) print name ": " n " of " sent[name] " is missing" }
    ' "$MESH_DIR/run/sent" "$MESH_DIR"/run/{anna,bob}*.out)
    head -n 20 <<<"$wrong"
    [ -z "$wrong" ]
}

# overlaps OLD NEW TENANT: in each running stream of the tenant, the old subscriber has printed all that precedes the new one's first message.
overlaps() {
    local name last first
    for name in "${STREAMS[@]}"; do
        [[ $name == "$3"-* && ! -e $MESH_DIR/run/$name.end ]] || continue
        last=$(awk -v name="$name" '$2 == name { n = $3 } END { print n + 0 }' "$MESH_DIR/run/$1.out")
        first=$(awk -v name="$name" '$2 == name { print $3; exit }' "$MESH_DIR/run/$2.out")
        [ -n "$first" ] && [ "$last" -ge $((first - 1)) ] || return 1
    done
}

# hand_over OLD NEW TENANT
hand_over() { wait_for 10 overlaps "$@" && stop_subscriber "$1"; }

# A subscriber that gets SIGTERM while messages wait in its socket prints them before it ends.
prints_to_the_end() {
    local pid
    subscriber last $ANNA $B tenantA.last || return 1
    # The subscriber handles signals once it prints.
    publish $ANNA $B tenantA.last first && wait_for 10 received_lines last 1 || return 1
    # The file names 'timeout', whose child is the subscriber.
    pid=$(<"$MESH_DIR/run/last.sub")
    pid=$(tr -d ' ' <"/proc/$pid/task/$pid/children")
    kill -STOP "$pid"
    seq 500 | client $ANNA $B pub tenantA.last --lines --class ctrl --ack >/dev/null
    kill -TERM "$pid"
    kill -CONT "$pid"
    wait_for 10 received_lines last 501
}

# Each tenant tries names of the other, flat and qualified. Whether a name is refused or is one of its own depends on the mode.
forge() {
    local name tries=()
    for name in region-a_bob tenantB.orders.new T.tenantB.live.tenantB.orders.new T.tenantB.orders.new; do
        publish $ALICE $A "$name" 'tenantA forged this' 2>/dev/null & tries+=("$!")
    done
    for name in region-b_anna tenantA.orders.new T.tenantA.live.tenantA.orders.new T.tenantA.orders.new; do
        publish $BERTA $B "$name" 'tenantB forged this' 2>/dev/null & tries+=("$!")
    done
    wait "${tries[@]}" || true
}

isolated() { finds_none -H ' tenantB' "$MESH_DIR"/run/anna*.out && finds_none -H ' tenantA' "$MESH_DIR"/run/bob*.out; }

# ── What an operator does ─────────────────────────────────────────────────────

# configure NODE SETTING: replaces the naming mode in the configuration.
configure() {
    sed -i -e '/^\(tenant_namespacing\|transition\|strict\) *=/d' -e "/^tenant_id *=/a $2" "$MESH_DIR/nodes/$1/node.toml"
}
change() { configure "$@" && "$MESH_BIN" reload --state-dir "$MESH_DIR/nodes/$1/state"; }

# undisturbed: no publisher was refused, no broker has lost a message, and no tenant gets messages of the other.
undisturbed() {
    local node
    forge
    for node in $GLOBAL $A $B; do no_losses "$node" || return 1; done
    finds_none -F DENY "$MESH_DIR"/run/tenant*.log && isolated
}

# The modes, as a client of the broker sees them.
is_flat() { denied "$(foreign "$1" orders.new)" WRITE "$1" "$2" orders.new; }
is_transition() { publish "$1" "$2" orders.new probe --ack && publish "$1" "$2" "$(flat_inbox "$1")" probe --ack; }
is_strict() { denied 'flat name in strict mode' WRITE "$1" "$2" "$(flat_inbox "$1")"; }
flat_inbox() { sed -E 's/.*\/(.*)@(.*)/\2_\1/' <<<"$1"; }

# ── Step 1: flat names ────────────────────────────────────────────────────────

plan_with_free_ports "$REPO/mesh-configs/two-region/fabric.toml" >"$MESH_DIR/fabric.toml"
make_fabric
MODE=flat
for node in $GLOBAL $A $B; do
    configure "$node" 'tenant_namespacing = false'
    start_node "$node"
done
await_bridges $GLOBAL $A $B
subscriber anna $ANNA $B region-b_anna 'tenantA.orders.>' || true
subscriber bob $BOB $A region-a_bob 'tenantB.orders.>' || true
check 'tenantA reaches region-b' wait_for 10 across anna $ALICE $A
check 'tenantB reaches region-a' wait_for 10 across bob $BERTA $B
for class in ctrl live; do
    stream "tenantA-near-$class" $class $ANNA $B region-b_anna
    stream "tenantA-far-$class" $class $ALICE $A tenantA.orders.new
    stream "tenantB-near-$class" $class $BOB $A region-a_bob
    stream "tenantB-far-$class" $class $BERTA $B tenantB.orders.new
done
check 'region-a has flat names' is_flat $ALICE $A
check 'region-b has flat names' is_flat $ANNA $B
check 'nothing is lost, nothing leaks' undisturbed

# ── Step 2: transition, region by region ──────────────────────────────────────

check 'region-a changes to transition' change $A 'transition = true'
check 'region-a has both kinds of names' is_transition $ALICE $A
check 'region-b still has flat names' is_flat $ANNA $B
check 'nothing is lost, nothing leaks' undisturbed
check 'undone: region-a changes back' change $A 'tenant_namespacing = false'
check 'region-a has flat names again' is_flat $ALICE $A
for node in $A $GLOBAL $B; do check "$node changes to transition" change "$node" 'transition = true'; done
check 'region-a has both kinds of names' is_transition $ALICE $A
check 'region-b has both kinds of names' is_transition $ANNA $B
check 'nothing is lost, nothing leaks' undisturbed

# ── Step 3: clients change to namespaced names, in any order ──────────────────

check 'a subscriber that ends prints what was sent to it' prints_to_the_end
# Flat inboxes can be reached from other regions now.
for class in ctrl live; do stream "tenantA-inbox-$class" $class $ALICE $A region-b_anna; done
subscriber anna-namespaced $ANNA $B 'T.tenantA.*.inbox.region-b.anna' 'T.tenantA.*.tenantA.orders.>' || true
check 'the new subscriber of tenantA takes over' hand_over anna anna-namespaced tenantA
for class in ctrl live; do
    check "flat publishers of $class end" end_streams tenant{A,B}-{near,far}-$class tenantA-inbox-$class
    stream "tenantA-near-$class-namespaced" $class $ANNA $B "T.tenantA.$class.inbox.region-b.anna"
    stream "tenantA-far-$class-namespaced" $class $ALICE $A "T.tenantA.$class.tenantA.orders.new"
    stream "tenantB-near-$class-namespaced" $class $BOB $A "T.tenantB.$class.inbox.region-a.bob"
    stream "tenantB-far-$class-namespaced" $class $BERTA $B "T.tenantB.$class.tenantB.orders.new"
done
subscriber bob-namespaced $BOB $A 'T.tenantB.>' || true
check 'the new subscriber of tenantB takes over' hand_over bob bob-namespaced tenantB
check 'nothing is lost, nothing leaks' undisturbed

# ── Step 4: strict mode, region by region ─────────────────────────────────────

# One agent has been forgotten.
subscriber alice $ALICE $A region-a_alice || true
check 'region-a changes to strict' change $A 'strict = true'
check 'region-a denies flat names' is_strict $BOB $A
forgotten() {
    logged $A "DENY READ 'T.tenantA.*.inbox.region-a.alice' for CrescoIdentity{tenant=tenantA, region=region-a, agent=alice, uid=<16 hex digits>} : flat name in strict mode"
}
check 'the log names the agent that still has a flat name' forgotten
check 'undone: region-a changes back' change $A 'transition = true'
check 'the agent subscribes again' subscriber alice $ALICE $A region-a_alice
check 'and changes its name' subscriber alice-namespaced $ALICE $A inbox.region-a.alice
stop_subscriber alice
for node in $A $GLOBAL $B; do check "$node changes to strict" change "$node" 'strict = true'; done
check 'region-a denies flat names' is_strict $BOB $A
check 'region-b denies flat names' is_strict $ANNA $B
check 'nothing is lost, nothing leaks' undisturbed

# ── The sum ───────────────────────────────────────────────────────────────────

check 'all publishers end' end_streams "${STREAMS[@]}"
wait_for 10 complete || true
check 'every message has arrived once and in order' complete
check 'no tenant has a message of the other' isolated
say "$(awk '{ sum += $2 } END { print sum }' "$MESH_DIR/run/sent") messages"
summary || exit "$FAILED"
