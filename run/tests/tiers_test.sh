#!/usr/bin/env bash
# Isolation on the unchanged mesh of docs/start/tiers.md: each client against each other client, tenant and broker.
# All tenants use the same subjects. tests/it/isolation_matrix/tiers.rs tries all protocols and forms of names there.
#
# tier: complete
# release: parallel
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
need_binary
temporary_mesh tiers

CLIENTS=(office press saw desk van gina gus)
declare -A WHO=([office]=acme/office@east [press]=acme/press@plant [saw]=acme/saw@mill
    [desk]=beta/desk@west [van]=beta/van@north [gina]=gamma/gina@east [gus]=gamma/gus@west)
declare -A NODE=([office]=east-global [press]=plant-site [saw]=mill-site
    [desk]=west-global [van]=north-relay [gina]=east-global [gus]=west-global)
# The only subjects that the devices may write and read. The other clients may use all.
declare -A WRITES=([press]=readings.plant.press [saw]=readings.mill.saw)
declare -A READS=([press]=orders.plant.press [saw]=orders.mill.saw)
SUBJECTS=("${WRITES[@]}" "${READS[@]}")
# The brokers that must never hold a tenant's messages.
declare -A OUTSIDE=([beta]='east-global plant-site mill-site' [gamma]='north-relay plant-site mill-site')

tenant_of() { say "${WHO[$1]%%/*}"; }
may_write() { [ "${WRITES[$1]:-$2}" = "$2" ]; }
may_read() { [ "${READS[$1]:-$2}" = "$2" ]; }

# is_refused PATTERN CLIENT NODE COMMAND…
is_refused() {
    local printed status=0
    printed=$(client "${WHO[$2]}" "${@:3}" 2>&1) || status=$?
    say "exit code $status: $printed"
    [ "$status" -eq 1 ] && grep -qE "$1" <<<"$printed"
}

# expected READER: prints the lines that its subscriber must get.
expected() {
    local writer subject
    for writer in "${CLIENTS[@]}"; do
        [ "$(tenant_of "$writer")" = "$(tenant_of "$1")" ] || continue
        for subject in "${SUBJECTS[@]}"; do
            if may_write "$writer" "$subject" && may_read "$1" "$subject"; then say "$subject $writer"; fi
        done
    done
}

has_exactly_its_own() { diff <(expected "$1" | sort) <(received "$1" | grep -v ' probe$' | sort); }

# probe_arrives WRITER READER SUBJECT: shows that the reader's subscription has crossed the mesh.
probe_arrives() {
    publish "${WHO[$1]}" "${NODE[$1]}" "$3" probe
    poll_for 1 grep -qxF "$3 probe" "$MESH_DIR/run/$2.out"
}

plan_with_free_ports "$REPO/mesh-configs/tiers/fabric.toml" >"$MESH_DIR/fabric.toml"
make_fabric
mapfile -t NODES < <(nodes)
for node in "${NODES[@]}"; do start_node "$node" GLOCAL_BRIDGE_GRACE_MS=8000; done
await_bridges "${NODES[@]}"
for name in "${CLIENTS[@]}"; do subscriber "$name" "${WHO[$name]}" "${NODE[$name]}" "${READS[$name]:->}"; done
for pair in press:office saw:office office:press office:saw van:desk desk:van gina:gus gus:gina; do
    writer=${pair%:*} reader=${pair#*:}
    subject=${WRITES[$writer]:-${READS[$reader]:-from.$writer}}
    check "$writer reaches $reader" wait_for 20 probe_arrives "$writer" "$reader" "$subject"
done

say '── names of other tenants'
for name in "${CLIENTS[@]}"; do
    for tenant in acme beta gamma; do
        [ "$tenant" != "$(tenant_of "$name")" ] || continue
        check "$name cannot read $tenant" denied_read "${WHO[$name]}" "${NODE[$name]}" "T.$tenant.>"
        check "$name cannot write $tenant" denied_write "${WHO[$name]}" "${NODE[$name]}" "T.$tenant.live.orders.plant.press"
    done
done

say '── the same subjects in all tenants'
for name in "${CLIENTS[@]}"; do
    for subject in "${SUBJECTS[@]}"; do
        command=(pub "$subject" "$name" --class ctrl --ack)
        if may_write "$name" "$subject"; then
            check "$name writes $subject" client "${WHO[$name]}" "${NODE[$name]}" "${command[@]}"
        else
            check "$name cannot write $subject" is_refused not-in-allow-list "$name" "${NODE[$name]}" "${command[@]}"
        fi
    done
done
for name in "${CLIENTS[@]}"; do wait_for 20 has_exactly_its_own "$name" || true; done
for name in "${CLIENTS[@]}"; do check "$name has received exactly its own messages" has_exactly_its_own "$name"; done

say '── brokers'
for name in office saw; do check "the plant refuses $name" is_refused confined "$name" plant-site whoami; done
for name in van gina; do
    tenant=$(tenant_of "$name")
    check "west has received messages of $tenant" metric_at_least west-global 1 glocal_relayed_in_total "tenant=$tenant"
    for node in ${OUTSIDE[$tenant]}; do
        check "$node has not" metric_is "$node" 0 glocal_relayed_in_total "tenant=$tenant"
    done
    check "the mill refuses $name" is_refused refused "$name" mill-site whoami
done
for node in "${NODES[@]}"; do check "no neighbour has sent $node a forbidden tenant" metric_is "$node" 0 glocal_edge_refused_total; done
summary || exit "$FAILED"
