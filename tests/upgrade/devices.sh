#!/usr/bin/env bash
# Devices of MQTT work while a fabric of 0.6.0 gets stored sessions, whichever store is upgraded first. tests/upgrade/run.sh calls it.
#
#   tests/upgrade/devices.sh EARLIER_BINARY      MESH_BIN names today's
#
#   plant, a site ── hub, the home ── lab, which has no store and keeps the earlier release
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../run/lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

EARLIER=$(realpath "${1:?'usage: tests/upgrade/devices.sh EARLIER_BINARY'}")
temporary_mesh upgrade-devices
BROKERS=(hub plant lab)
AGENT=$MESH_DIR/agents/acme/press@site

print_plan() {
    printf 'fabric = "devices"\noperator = "operator"\nmqtt = { stored = false }\n[[region]]\nname = "site"\n'
    printf '[[node]]\nname = "site/%s"\nrole = "%s"\nmqtt_port = 0\n' hub region plant agent lab agent
    printf '[[edge]]\nname = "%s-hub"\ndial = "site/%s"\naccept = "site/hub"\ntenants = ["*"]\n' plant plant lab lab
    printf '[[tenant]]\nid = "acme"\nregions = ["site"]\nhome = "site/hub"\n[[tenant.site]]\nname = "plant"\nbroker = "site/plant"\n'
    printf '[[agent]]\nname = "press"\nregion = "site"\ntenant = "acme"\n'
}

# at BROKER pub|sub OPTION…
at() {
    timeout "$CLIENT_SECONDS_MAX" "mosquitto_$2" -h localhost -p "$(node_key "site-$1" mqtt_port)" --cafile "${AGENT%/*}/root.pem" \
        --cert "$AGENT.pem" --key "$AGENT.key" -q 1 "${@:3}"
}

has_value() { same "$(at "$1" sub -t "$2" -C 1 -W 5)" "$3"; }

is_joined() { metric_is site-hub 2 glocal_edge_up && at plant pub -r -t probe -m "$1" && has_value lab probe "$1"; }

# upgrade BROKER
upgrade() { stop_node "site-$1" >/dev/null && start_node "site-$1" && await_node "site-$1" && wait_for 60 is_joined "$1"; }

# retain VALUE: each broker retains the value under its own name.
retain() {
    local broker
    for broker in "${BROKERS[@]}"; do at "$broker" pub -r -t "state/$broker" -m "$1" || return 1; done
}

all_have() {
    local reader writer
    for reader in "${BROKERS[@]}"; do
        for writer in "${BROKERS[@]}"; do wait_for 20 has_value "$reader" "state/$writer" "$1" || return 1; done
    done
}

# orders_arrive NAME: an absent persistent session at each broker gets one order of each broker, and none twice.
orders_arrive() {
    local broker got
    for broker in "${BROKERS[@]}"; do at "$broker" sub -c -i "$1-$broker" -t "orders/$1" -E || return 1; done
    # The values follow the subscriptions to the other brokers.
    retain "$1" && all_have "$1" || return 1
    for broker in "${BROKERS[@]}"; do at "$broker" pub -t "orders/$1" -m "$broker" || return 1; done
    for broker in "${BROKERS[@]}"; do
        got=$(at "$broker" sub -c -i "$1-$broker" -t "orders/$1" -W 3 2>/dev/null | sort | xargs) || true
        same "$broker: $got" "$broker: hub lab plant" || return 1
    done
}

print_plan >"$MESH_DIR/plan.toml"
for order in 'hub plant' 'plant hub'; do
    read -r first second <<<"$order"
    rm -rf "$MESH_DIR"/{nodes,bundle}
    plan_with_free_ports "$MESH_DIR/plan.toml" >"$MESH_DIR/fabric.toml"
    make_fabric
    for broker in "${BROKERS[@]}"; do NODE_BIN=$EARLIER start_node "site-$broker" && await_node "site-$broker"; done
    wait_for 60 is_joined earlier || die 'the earlier brokers do not work together'
    check 'the earlier release retains' retain earlier

    sed -i 's/stored = false/stored = true/' "$MESH_DIR/fabric.toml"
    make_fabric
    check "$first is upgraded first, and stores sessions" upgrade "$first"
    check 'the retained values stay' all_have earlier
    check 'values and orders reach all brokers' orders_arrive "after-$first"
    check "$second is upgraded" upgrade "$second"
    check 'the retained values stay' all_have "after-$first"
    check 'values and orders reach all brokers' orders_arrive both
    for broker in "${BROKERS[@]}"; do stop_node "site-$broker" >/dev/null; done
done
summary
