#!/usr/bin/env bash
# A hub whose regions r1, r2, … each dial it, and flows across its edges. Sourced after lib.sh, never run.
#
# The tenant 'heavy' has the weight 3. The tenants 'light' and 'quiet' have the weight 1. The direction 'out' leads from the
# hub to the regions, and 'in' leads back.

HUB='hub-broker'

# make_star REGIONS [HUB_SETTINGS [EDGE_SETTINGS]]: writes the plan, and applies it. The settings are lines of TOML.
make_star() {
    local region regions tenant
    mapfile -t regions < <(seq -f 'r%g' "$1")
    {
        printf 'fabric = "star"\noperator = "operator"\n\n[[region]]\nname = "hub"\n\n'
        printf '[[node]]\nname = "hub/broker"\nrole = "global"\nnats_port = 0\n%s\n\n' "${2:-}"
        for region in "${regions[@]}"; do
            printf '[[region]]\nname = "%s"\n\n' "$region"
            printf '[[node]]\nname = "%s/broker"\nrole = "region"\nnats_port = 0\n\n' "$region"
            printf '[[edge]]\nname = "%s"\ndial = "%s/broker"\naccept = "hub/broker"\ntenants = ["*"]\n%s\n\n' "$region" "$region" "${3:-}"
        done
        for tenant in heavy:3 light:1 quiet:1; do
            printf '[[tenant]]\nid = "%s"\nweight = %s\n' "${tenant%:*}" "${tenant#*:}"
            printf 'regions = ["hub"%s]\n\n' "$(printf ', "%s"' "${regions[@]}")"
            printf '[[agent]]\nname = "app"\nregion = "hub"\ntenant = "%s"\n\n' "${tenant%:*}"
        done
    } >"$MESH_DIR/star.toml"
    plan_with_free_ports "$MESH_DIR/star.toml" >"$MESH_DIR/fabric.toml"
    make_fabric
}

# line_settings BITS_PER_S: prints the hub's settings for a line with this rate in each direction.
line_settings() { printf 'uplink_rate = "%s kbit/s"\ndownlink_rate = "%s kbit/s"\n' "$(($1 / 1000))" "$(($1 / 1000))"; }

# start_star [VARIABLE=VALUE…]: starts the hub first, so that no region backs off, and waits for the bridges.
start_star() {
    local node nodes
    mapfile -t nodes < <(nodes)
    start_node $HUB "$@"
    await_node $HUB || die 'the hub does not start'
    for node in "${nodes[@]}"; do [ "$node" = $HUB ] || start_node "$node" "$@"; done
    await_bridges "${nodes[@]}"
}

# star_flows out|in TENANT FIRST LAST MESSAGES_PER_S [WORD…]: prints a flow for each region from FIRST to LAST, one a line.
# The rate is their sum.
star_flows() {
    local number ends rate
    rate=$(awk -v sum="$5" -v count="$(($4 - $3 + 1))" 'BEGIN { print sum / count }')
    for ((number = $3; number <= $4; number++)); do
        if [ "$1" = out ]; then ends="from=$HUB to=r$number-broker"; else ends="from=r$number-broker to=$HUB"; fi
        say "who=$2/app@hub $ends rate=$rate ${*:6}"
    done
}

# flows_to_all out|in TENANT REGIONS MESSAGES_PER_S [WORD…]: prints flows with this rate on each edge. The hub publishes each
# of its messages once, for all regions.
flows_to_all() {
    if [ "$1" = out ]; then
        say "who=$2/app@hub from=$HUB to=$(seq -s , -f 'r%g-broker' "$3") rate=$4 ${*:5}"
    else
        star_flows in "$2" 1 "$3" "$(awk -v rate="$4" -v count="$3" 'BEGIN { print rate * count }')" "${@:5}"
    fi
}
