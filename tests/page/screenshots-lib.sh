#!/usr/bin/env bash
# Fabrics with load and faults, for screenshots of the page. Sourced by run/tests/page_test.sh, never run.

OTHERS_BIN=${OTHERS_BIN:-$MESH_BIN}
SHOWN=hq-core
REGIONS=(berlin boston chicago dublin lagos lima osaka oslo pune)
# Tenants with agents.
BUSY=(acme globex initech umbrella wayne hooli stark tyrell)
# Number of clients that run in the background.
CLIENTS=0

plan_node() { printf '[[node]]\nname = "%s"\nrole = "%s"\nhosts = ["127.0.0.1"]\nlisten = "127.0.0.1"\n\n' "$1" "$2"; }
plan_edge() { printf '[[edge]]\nname = "%s"\ndial = "%s"\naccept = "%s"\ntenants = [%s]\n\n' "$@"; }

# plan REGIONS SITES TENANTS: a hub in each region, with this many sites behind it. With sites, hubs have a second edge in pairs.
plan() {
    local regions=("${REGIONS[@]:0:$1}") region site tenant index terms
    printf 'fabric = "production"\noperator = "operator"\nsuperusers = []\n\n[[region]]\nname = "hq"\n\n'
    plan_node hq/core global
    for index in "${!regions[@]}"; do
        region=${regions[index]}
        printf '[[region]]\nname = "%s"\n\n' "$region"
        plan_node "$region/hub" region
        plan_edge "hq-$region" "$region/hub" hq/core '"*"'
        if [ "$2" -gt 0 ] && ((index % 2 == 1)); then plan_edge "${regions[index - 1]}-$region" "$region/hub" "${regions[index - 1]}/hub" '"*"'; fi
        for ((site = 1; site <= $2; site++)); do
            plan_node "$region/site-$site" agent
            plan_edge "$region-site-$site" "$region/site-$site" "$region/hub" "\"$region-*\""
        done
    done
    for tenant in "${BUSY[@]}"; do
        case $tenant in
            globex) terms='session_messages_per_s = 300' ;;
            initech) terms='stream_bytes = "1 MiB"' ;;
            *) terms= ;;
        esac
        printf '[[tenant]]\nid = "%s"\nregions = ["hq", "berlin"]\nhome = "hq/core"\n%s\n\n' "$tenant" "$terms"
        printf '[[agent]]\nname = "%s"\nregion = "%s"\ntenant = "%s"\n\n' shop hq "$tenant" billing berlin "$tenant"
    done
    for ((index = ${#BUSY[@]}; index < $3; index++)); do
        region=${regions[index % $1]}
        printf '[[tenant]]\nid = "%s-customer-%d"\nregions = ["%s"]\nhome = "hq/core"\n\n' "$region" "$index" "$region"
    done
}

as_shop() { MESH_BIN=$OTHERS_BIN client "$1/shop@hq" $SHOWN "${@:2}" >/dev/null; }

# background WHO NODE COMMAND…: a client that runs until the mesh ends.
background() {
    CLIENTS=$((CLIENTS + 1))
    MESH_BIN=$OTHERS_BIN CLIENT_SECONDS_MAX=1200 client_exec "$@" <&0 >/dev/null 2>&1 &
    echo $! >"$MESH_DIR/run/client-$CLIENTS.sub"
}

start_load() {
    local tenant rate=160
    for tenant in "${BUSY[@]}"; do
        as_shop "$tenant" stream create invoices --queue
        background "$tenant/billing@berlin" berlin-hub sub 'orders.>'
        background "$tenant/shop@hq" $SHOWN sub 'orders.*' 'alarms.>'
        background "$tenant/shop@hq" $SHOWN pub orders.new "$(printf '%0200d' 0)" --count 10000000 --rate $rate
        rate=$((rate * 2 / 3))
    done
    background acme/shop@hq $SHOWN pub invoices.new job --count 10000000 --rate 8
    background hooli/shop@hq $SHOWN pub invoices.new job --count 10000000 --rate 5
    background hooli/billing@berlin berlin-hub stream pull invoices --ack --follow
    as_shop initech stream create scans
    head -c 980000 /dev/zero | as_shop initech stream put scans
}

# screenshots PREFIX REGIONS SITES TENANTS NODE…: these brokers fail after a while.
screenshots() {
    local brokers=$((1 + $2 * (1 + $3))) node
    temporary_mesh page
    plan "${@:2:3}" >"$MESH_DIR/plan.toml"
    plan_with_free_ports "$MESH_DIR/plan.toml" >"$MESH_DIR/fabric.toml"
    MESH_BIN=$OTHERS_BIN make_fabric
    for node in $(nodes); do
        if [ "$node" = $SHOWN ]; then start_node "$node"; else NODE_BIN=$OTHERS_BIN start_node "$node"; fi
        await_node "$node"
    done
    await_bridges $SHOWN berlin-hub
    say "$brokers brokers run, with $4 tenants"
    start_load

    # These pauses only give the charts a past.
    sleep 30
    for node in "${@:5}"; do stop_node "$node" >/dev/null; done
    as_shop wayne pub T.acme.live.orders.new forged --ack 2>/dev/null || true
    sleep 15
    background globex/shop@hq $SHOWN pub sensors.raw 1 --count 10000000 --rate 700
    background stark/shop@hq $SHOWN pub sensors.raw 1 --count 10000000 --rate 500
    in_browser page-shots.js $SHOWN --prefix "$1" --brokers $brokers --tenant acme
    # All at once, because each takes a second to leave.
    for node in $(nodes); do stop_node "$node" >/dev/null 2>&1 & done
    stop_subscribers
    wait
    end_test
    trap - EXIT
}

make_screenshots() {
    mkdir -p "$1"
    screenshots "$1/3" 2 0 ${#BUSY[@]} boston-hub
    screenshots "$1/100" 9 10 1000 pune-hub lima-site-4
}
