#!/usr/bin/env bash
# Cresco's ten checks of the isolation of two tenants, on a mesh of one global and two regions, with namespacing on and off. Ends
# with totals; the exit code is the number of failures.
#
#   run/tests/tenant_isolation_mesh_test.sh --mode strict    one of namespaced, flat, transition and strict
#
# tier: default
# options: --mode flat
# release: parallel
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
MODES=(namespaced flat)
choose_mode "$@"
need_binary
temporary_mesh isolation

GLOBAL=global-broker-g
A=region-a-broker-a
B=region-b-broker-b
# Agents, their brokers, and the agent of the same tenant in the other region.
declare -A WHO=([alice]=tenantA/alice@region-a [anna]=tenantA/anna@region-b [bob]=tenantB/bob@region-a [berta]=tenantB/berta@region-b)
declare -A NODE=([alice]=$A [anna]=$B [bob]=$A [berta]=$B)
declare -A PEER=([alice]=anna [anna]=alice [bob]=berta [berta]=bob)

plan_with_free_ports "$REPO/mesh-configs/two-region/fabric.toml" >"$MESH_DIR/fabric.toml"
make_fabric
export GLOCAL_BROKER_SECURITY_ENABLED=true

# ── Helpers of this script ────────────────────────────────────────────────────

# gets AGENT PUBLISHER TEXT: the publisher's message reaches the agent.
gets() {
    publish "${WHO[$2]}" "${NODE[$2]}" "$(named "${WHO[$2]}" orders.new)" "$3" || return 1
    wait_for 5 grep -qF "orders.new $3" "$MESH_DIR/run/$1.out" || { say "$1 did not get '$3'"; return 1; }
}

# undisturbed NODE AGENT…: the agents' interest has crossed the mesh to their peers, and the node has refused nothing.
undisturbed() {
    local node=$1 agent peer
    for agent in "${@:2}"; do
        peer=${PEER[$agent]}
        wait_for 10 across "$agent" "${WHO[$peer]}" "${NODE[$peer]}" || { say "$agent gets nothing from $peer"; return 1; }
    done
    no_deny "$node" && metric_is "$node" 0 glocal_denied_total && metric_is "$node" 0 glocal_edge_refused_total
}

# isolated AGENT OWNER: the agent can neither read nor write names of the owner's tenant. A secret crosses the mesh to the owner, then
# a marker takes the same path to the agent. The agent has the marker and not the secret; the owner has nothing that the agent wrote.
isolated() {
    local who=${WHO[$1]} node=${NODE[$1]} names
    names=$(names_of "${WHO[$2]}")
    denied_read "$who" "$node" "$names" && denied_write "$who" "$node" "${names/>/live.orders.new}" &&
        gets "$2" "${PEER[$2]}" "secret of $2" && gets "$1" "${PEER[$1]}" "marker for $1" || return 1
    finds_none -F "secret of $2" "$MESH_DIR/run/$1.out" && finds_none -F forged "$MESH_DIR/run/$2.out"
}

# ── Cresco's ten ──────────────────────────────────────────────────────────────

ten_checks() {
    local agent
    check '1  region-a is bridged to the global with security on' wait_for 20 bridged $A
    check '2  region-b is bridged to the global with security on' wait_for 20 bridged $B
    { bridged $A && bridged $B; } >/dev/null || return 0
    for agent in "${!WHO[@]}"; do subscriber "$agent" "${WHO[$agent]}" "${NODE[$agent]}" "$(names_of "${WHO[$agent]}")" || true; done
    check '3  region-a denies none of its own control traffic' undisturbed $A alice bob
    check '4  region-b denies none of its own control traffic' undisturbed $B anna berta
    check '5  region-a: tenantA publishes and receives its own' gets alice alice 'own of alice'
    check "6  region-a: tenantB is denied tenantA's" isolated bob alice
    check '7  region-a: tenantB may subscribe to its own' gets bob bob 'own of bob'
    check '8  region-b: tenantB publishes and receives its own' gets berta berta 'own of berta'
    check "9  region-b: tenantA is denied tenantB's" isolated anna berta
    check "10 region-b: tenantB is denied tenantA's" isolated berta anna
}

for mode in "${MODES[@]}"; do
    say "── $mode"
    restart_mesh "$mode" $GLOBAL $A $B
    ten_checks
done
summary || exit "$FAILED"
