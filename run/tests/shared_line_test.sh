#!/usr/bin/env bash
# A hub's stated line gives each tenant its weighted share across all edges, in both directions. An apply changes the line's
# rate under traffic, and 'glocal edges' shows the line. The brokers run on loopback, so only the stated rate limits them.
#
# tier: complete
# needs: python jq
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/star.sh
source "$REPO/run/lib/star.sh"

need_binary
temporary_mesh shared-line

SLOW=400000 FAST=1200000
# Each tenant alone could fill the fast line. Without a line, both would get the same.
FLOOD_PER_S=160
INTERVAL_SECONDS=4

# shares_line ABOVE AT_MOST: in a new interval, weight 3 gets at least twice as much as weight 1, which is not starved. Their
# sum lies between these rates. A busy machine can spoil one interval, so repeat this with wait_for.
shares_line() {
    local heavy light
    measure_flows $INTERVAL_SECONDS
    heavy=$(flow_goodput heavy) && light=$(flow_goodput light) || return 1
    say "weight 3 gets $heavy bit/s, and weight 1 gets $light bit/s" >>"$MESH_DIR/intervals"
    ((heavy >= 2 * light && heavy <= 6 * light && heavy + light > $1 && heavy + light <= $2))
}

# comes_to_share ABOVE AT_MOST: prints the figures of each attempt.
comes_to_share() {
    local status=0
    : >"$MESH_DIR/intervals"
    wait_for 30 shares_line "$@" || status=$?
    cat "$MESH_DIR/intervals"
    return "$status"
}

# set_rate SETTING BITS_PER_S
set_rate() {
    sed -i "s|^$1 = .*|$1 = \"$(($2 / 1000)) kbit/s\"|" "$MESH_DIR/fabric.toml"
    make_fabric
}

# check_direction out|in SETTING: only this setting changes, so the test notices if the two are swapped.
check_direction() {
    local flows ups
    say "── $2"
    start_star GLOCAL_BRIDGE_GRACE_MS=8000
    mapfile -t flows < <(star_flows "$1" light 1 3 $FLOOD_PER_S && star_flows "$1" heavy 4 4 $FLOOD_PER_S)
    start_flows "$1" "${flows[@]}"
    check 'weight 3 on one edge gets clearly more than weight 1 on three' comes_to_share 0 $SLOW
    check 'edges shows the line' wait_for 20 shows_line "$2" $SLOW

    ups=$(metric $HUB glocal_edge_ups_total)
    set_rate "$2" $FAST
    check 'an apply raises the rate under traffic, and the shares hold' comes_to_share $((SLOW * 5 / 4)) $FAST
    check 'without a reconnect' metric_is $HUB "$ups" glocal_edge_ups_total
    check 'edges shows the new rate' wait_for 20 shows_line "$2" $FAST

    # New brokers have no backlog of this direction.
    stop_flows "$1"
    kill_mesh
}

main() {
    make_star 4 "$(line_settings $SLOW)"
    check_direction out uplink_rate
    set_rate uplink_rate $SLOW
    check_direction in downlink_rate
    summary
}

# shows_line uplink_rate|downlink_rate BITS_PER_S: the hub reports this rate for its line, while both tenants flood it.
shows_line() {
    "$MESH_BIN" edges --json --state-dir "$MESH_DIR/nodes/$HUB/state" | jq -e --arg direction "${1%_rate}" --argjson rate "$2" '
        .lines[] | select(.direction == $direction) | .rate_bits_per_s == $rate and (.edges | length) == 4 and
            .used_bits_per_s > $rate / 2 and .ignored_by == [] and
            ([.shares[] | select(.weight == 3) | .guaranteed_bits_per_s > $rate / 2 and .achieved_bits_per_s > $rate / 3] == [true])'
}

main
