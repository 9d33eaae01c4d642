#!/usr/bin/env bash
# Two tenants and a superuser on a mesh of one global and two regions, in each naming mode: Cresco's twelve checks of tenant
# namespacing, then what is delivered and what is not, with the names of the mode. Ends with totals; the exit code is the number
# of failures.
#
#   run/tests/tenant_namespacing_test.sh                every mode
#   run/tests/tenant_namespacing_test.sh --mode flat    one of namespaced, flat, transition and strict
#
# tier: default
# options: --mode namespaced
# release: parallel
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
choose_mode "$@"
need_binary
temporary_mesh namespacing

GLOBAL=global-broker-g
A=region-a-broker-a
B=region-b-broker-b
ALICE=tenantA/alice@region-a
ANNA=tenantA/anna@region-b
BOB=tenantB/bob@region-a
BERTA=tenantB/berta@region-b
ADMIN=cresco-system/admin@global

# All tenants share 'global.event'. Only the edge to region-a carries it.
export GLOCAL_BROKER_SHARED_DESTINATIONS=global.event
plan_with_free_ports "$REPO/mesh-configs/two-region/fabric.toml" |
    sed -e '/^name = "global-region-a"/,/^tenants/ s/\["\*"\]/["*", "tn-shared"]/' >"$MESH_DIR/fabric.toml"
printf '[[tenant]]\nid = "tn-shared"\n' >>"$MESH_DIR/fabric.toml"
make_fabric

# ── Helpers of this script ────────────────────────────────────────────────────

# may_subscribe WHO NODE FILTER: the broker confirms.
may_subscribe() {
    local printed
    printed=$(client "$1" "$2" sub "$3" --timeout 0.1 2>&1) || { say "$printed"; return 1; }
    grep -qxF subscribed <<<"$printed"
}

# gets SUBSCRIBER LINE: within 5 s.
gets() { wait_for 5 grep -qxF "$2" "$MESH_DIR/run/$1.out" || { received "$1"; return 1; }; }

# delivered SUBSCRIBER LINE WHO NODE NAME: a message to the name arrives as this line.
delivered() { publish "$3" "$4" "$5" "${2#* }" --ack && gets "$1" "$2"; }

# without SUBSCRIBER TEXT: it has messages, but none with the text.
without() {
    received "$1"
    [ -s "$MESH_DIR/run/$1.out" ] && ! received "$1" | grep -q "$2"
}

# answered WHO NODE: a request gets the answer of tenantA's service.
answered() { client "$1" "$2" request "$(named "$1" time.now)" '' --timeout 2 2>&1 | grep -q noon; }
unanswered() {
    local printed status=0
    printed=$(client "$1" "$2" request "$(named "$1" time.now)" '' --timeout "$(patience 2)" 2>&1) || status=$?
    say "exit code $status: $printed"
    [ "$status" -eq 1 ] && ! grep -q noon <<<"$printed"
}

# ── Every mode ────────────────────────────────────────────────────────────────

cresco_twelve() {
    local all='T.*.>'
    # Flat names have no wildcard for tenants.
    [ "$MODE" != flat ] || all='>'
    check '1  region-a is bridged to the global' wait_for 20 bridged $A
    check '2  region-b is bridged to the global' wait_for 20 bridged $B
    check '3  no DENY in the log of the global after bring-up' no_deny $GLOBAL
    check '4  no DENY in the log of region-a after bring-up' no_deny $A
    check '5  no DENY in the log of region-b after bring-up' no_deny $B
    check '6  tenantA subscribes to its own' may_subscribe $ALICE $A "$(names_of tenantA)"
    check "7  tenantA is denied tenantB's" denied_read $ALICE $A "$(names_of tenantB)"
    check "8  tenantB is denied tenantA's" denied_read $BERTA $B "$(names_of tenantA)"
    check '9  tenantA is denied all tenants' denied_read $ALICE $A "$all"
    check "10 the superuser subscribes to tenantA's" may_subscribe $ADMIN $A "$(names_of tenantA)"
    check "11 the superuser subscribes to tenantB's" may_subscribe $ADMIN $B "$(names_of tenantB)"
    check '12 the superuser subscribes to all tenants' may_subscribe $ADMIN $GLOBAL 'T.*.>'
}

refusals() {
    check "tenantA is denied to publish to tenantB's" denied_write $ALICE $A T.tenantB.ctrl.orders.new
    check "tenantB is denied to publish to tenantA's" denied_write $BERTA $B T.tenantA.ctrl.orders.new
    check "tenantA is denied one class of tenantB's" denied_read $ALICE $A 'T.tenantB.live.orders.*'
    check 'tenantA is denied all tenants of one class' denied_read $ALICE $A 'T.*.live.>'
    check 'a queue group opens no door' refused "$(foreign $ALICE T.tenantB)" READ $ALICE $A 'T.tenantB.>' \
        sub 'T.tenantB.>' --queue workers --count 1 --timeout "$(patience 5)"
    check 'a composite destination is refused' refused 'composite destination' WRITE $ALICE $A 'T.tenantA.ctrl.x,T.tenantB.ctrl.y' \
        pub 'T.tenantA.ctrl.x,T.tenantB.ctrl.y' hello --ack
    check 'refusals are counted by tenant and reason' metric_at_least $A 3 glocal_denied_total tenant=tenantA reason=cross-tenant
}

once_in_order() {
    received anna
    [ "$(received anna | grep from-alice)" = "$(printf "$(named $ALICE orders.new) from-alice-%d\n" 1 2 3)" ]
}

deliveries() {
    local n
    subscriber anna $ANNA $B "$(named $ANNA 'orders.>')" || true
    subscriber berta $BERTA $B "$(named $BERTA 'orders.>')" global.event || true
    subscriber bob $BOB $A "$(named $BOB 'orders.>')" global.event || true
    subscriber admin $ADMIN $GLOBAL 'T.*.>' || true
    subscriber events $ADMIN $GLOBAL global.event || true

    check "tenantA's interest in region-b reaches region-a" wait_for 10 across anna $ALICE $A
    check "tenantB's interest in region-b reaches region-a" wait_for 10 across berta $BOB $A

    for n in 1 2 3; do publish $ALICE $A "$(named $ALICE orders.new)" "from-alice-$n" --ack || true; done
    check 'messages of tenantA cross region-a, global and region-b' \
        delivered anna "$(named $ALICE orders.end) over" $ALICE $A "$(named $ALICE orders.end)"
    check 'each arrives once, and in order' once_in_order
    check 'messages of tenantB cross as well' \
        delivered berta "$(named $BOB orders.new) from-bob" $BOB $A "$(named $BOB orders.new)"
    check "tenantB's subscriber in region-b got nothing of tenantA" without berta from-alice
    check "tenantB's subscriber in region-a got nothing of tenantA" without bob from-alice
    check "tenantA's subscriber in region-b got nothing of tenantB" without anna from-bob
    check 'the superuser sees tenantA' gets admin "T.tenantA.live.$(named $ALICE orders.new) from-alice-3"
    check 'the superuser sees tenantB' gets admin "T.tenantB.live.$(named $BOB orders.new) from-bob"

    check 'tenantB gets the shared event of tenantA' delivered bob 'global.event shared' $ALICE $A global.event
    check 'the edge that may carry it does' gets events 'global.event shared'
    check 'the edge that may not does not' without berta shared
}

replies() {
    SUB_COMMAND=reply subscriber service $ANNA $B "$(named $ANNA time.now)" noon || true
    check 'a request of tenantA in region-a is answered in region-b' wait_for 10 answered $ALICE $A
    check "tenantB's request finds nobody" unanswered $BOB $A
}

# ── Names of one mode ─────────────────────────────────────────────────────────

# Reasons of refusals.
OTHERS_INBOX='read of peer inbox in region denied'
STRICT='flat name in strict mode'

# The inbox of an agent is the same message for flat and for qualified names.
names_in_flat_mode() {
    subscriber inbox $ALICE $A region-a_alice || true
    check 'tenantB reaches no inbox of tenantA by its flat name' publish $BOB $A region-a_alice forged --ack
    check 'a flat name arrives as it was written' delivered inbox 'region-a_alice own' $ALICE $A region-a_alice
    check 'nothing of tenantB is in the inbox' without inbox forged
    check "an agent is denied another agent's inbox" denied "$OTHERS_INBOX" READ $BOB $A region-a_alice
    check 'an agent is denied inboxes of other regions' denied_write $ANNA $B region-a_alice
    check "a name without a tenant is denied" denied_write $ALICE $A orders.new
    check "tenantA is denied to publish to tenantB's flat names" denied_write $ALICE $A tenantB.orders.new
}

names_in_transition_mode() {
    subscriber flat $ALICE $A region-a_alice tenantA.news T.tenantA.prices || true
    subscriber inbox $ALICE $A 'T.tenantA.*.inbox.region-a.alice' || true
    subscriber other $BOB $A 'tenantA.>' tenantB.mark || true
    check 'a namespaced publish meets a flat subscription' delivered flat 'region-a_alice one' $ALICE $A T.tenantA.live.inbox.region-a.alice
    check 'a flat publish meets a namespaced subscription' \
        delivered inbox 'T.tenantA.live.inbox.region-a.alice two' $ALICE $A region-a_alice
    check 'so do names of the tenant' delivered flat 'tenantA.news three' $ALICE $A T.tenantA.live.tenantA.news
    check 'so do names without a class' delivered flat 'T.tenantA.prices four' $ALICE $A prices
    check "tenantB's flat names are its own, also those of tenantA" publish $BOB $A region-a_alice forged --ack
    check 'a marker for tenantB' delivered other 'tenantB.mark here' $BOB $A tenantB.mark
    check 'a marker for tenantA' delivered flat 'region-a_alice here' $ALICE $A region-a_alice
    check 'tenantA has nothing of tenantB' without flat forged
    check 'tenantB has nothing of tenantA' without other three
    check "an agent is denied another agent's inbox" denied "$OTHERS_INBOX" READ $ANNA $B region-a_alice
}

names_in_strict_mode() {
    subscriber inbox $ALICE $A inbox.region-a.alice || true
    check 'a namespaced inbox works' delivered inbox 'inbox.region-a.alice one' $ALICE $A T.tenantA.live.inbox.region-a.alice
    check 'flat names are denied to subscribers' denied "$STRICT" READ $ALICE $A region-a_alice
    check 'flat names are denied to publishers' denied "$STRICT" WRITE $ALICE $A region-a_alice
    check 'names without a class are denied' denied "$STRICT" WRITE $ALICE $A T.tenantA.orders.new
}

names_in_namespaced_mode() {
    subscriber inbox $ALICE $A inbox.region-a.alice || true
    subscriber same $ALICE $A region-a_alice || true
    check 'a flat name is an ordinary name' delivered same 'region-a_alice one' $ALICE $A region-a_alice
    check 'the inbox of an agent has another name' delivered inbox 'inbox.region-a.alice two' $ALICE $A inbox.region-a.alice
    check 'the flat name is none of it' without inbox one
}

for mode in "${MODES[@]}"; do
    say "── $mode"
    restart_mesh "$mode" $GLOBAL $A $B
    await_bridges $GLOBAL $A $B
    cresco_twelve
    refusals
    deliveries
    replies
    "names_in_${mode}_mode"
done
summary || exit "$FAILED"
