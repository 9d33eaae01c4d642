#!/usr/bin/env bash
# The cases of star.sh. Each runs on a started star, prints a line of figures with 'report', and names its goals with
# 'aim'. Sourced by star.sh, never run.
#
# star.sh sets the variables that describe the run.
# shellcheck disable=SC2153,SC2154

# A flood has payloads of 1000 B. As in tests/slow/traffic.py, an edge adds 79 B to each, and packet headers take 6 %.
PAYLOAD_PER_MILLE=$((940 * 1000 / 1079))
# Estimated bytes on the wire for a lone ctrl message of 100 B. Each direction has one packet with a frame, and one with
# QUIC's acknowledgement. The frame is the message, or its end-to-end acknowledgement.
LONE_MESSAGE_BYTES=300 LONE_ACKNOWLEDGEMENT_BYTES=180
# Time from a change of the load to the measurement.
SETTLE_SECONDS=4
# The same for a line that the hub must find, and the time that it gets after the line has changed.
SEARCH_SECONDS=20 CHANGE_SECONDS=15
# Time in which new bridges exchange their keys and routes over a thin line.
START_SECONDS=20
# The same for a large star, until each calm edge has also announced its cost to all the others.
LARGE_START_SECONDS=100
# Time for which a late message still counts, after the flood has ended.
LATE_SECONDS=60
# Messages of the quiet tenant per second, on all edges together.
QUIET_PER_S=20

kbit() { say "$((($1 + 500) / 1000)) kbit/s"; }
percent() { awk -v part="$1" -v whole="$2" 'BEGIN { printf "%.1f\n", whole ? 100 * part / whole : 0 }'; }

# flood_rate BITS_PER_S: prints the messages per second of a flood. Their payload alone is half as much again as the rate.
flood_rate() { say "$(($1 * 3 / 2 / 8000))"; }

# start_printed NAME: starts the flows on standard input.
start_printed() {
    local flows
    mapfile -t flows
    start_flows "$1" "${flows[@]}"
}

settle_and_measure() {
    sleep "$SETTLE_SECONDS"
    measure_flows "$1"
}

start_quiet() {
    local rate
    rate=$(awk -v sum="$QUIET_PER_S" -v count="$REGIONS" 'BEGIN { print sum / count }')
    start_printed quiet < <(flows_to_all "$DIRECTION" quiet "$REGIONS" "$rate" class=ctrl bytes=100)
}

start_flood() { start_printed flood < <(star_flows "$DIRECTION" light 1 "$REGIONS" "$(flood_rate "$RATE")"); }

# Prints the number of connections that have ended since the brokers started.
bridge_ends() {
    local node ups is_up sum=0
    [ "$METHOD" != nats ] || { leaf_ends && return; }
    for node in $(nodes | grep -vx "$HUB"); do
        ups=$(metric "$node" glocal_edge_ups_total) && is_up=$(metric "$node" glocal_edge_up) || return 1
        sum=$((sum + ups - is_up))
    done
    say "$sum"
}

# start_rivals FIRST: weight 1 floods the regions from FIRST on, except for the last. Weight 3 floods that one.
start_rivals() {
    local direction directions=("$DIRECTION")
    [ "$DIRECTION" != both ] || directions=(out in)
    start_printed flood < <(for direction in "${directions[@]}"; do
        star_flows "$direction" light "$1" "$((REGIONS - 1))" "$(flood_rate "$RATE")"
        star_flows "$direction" heavy "$REGIONS" "$REGIONS" "$(flood_rate "$RATE")"
    done)
}

# measure_shares SETTLE_SECONDS [PHASE]: reports the shares of the rivals in USABLE.
measure_shares() {
    local tenant goodput of_share use seconds fair=$((USABLE * PAYLOAD_PER_MILLE / 1000)) figures='' least=85
    local -A quarters=([heavy]=3 [light]=1)
    [ "$METHOD" != stated ] || least=90
    # Only whole messages count, so each edge of weight 1 needs time for 30 of them.
    seconds=$((30 * 8000 * (REGIONS - 1) * 4 / fair))
    [ "$DIRECTION" != both ] || fair=$((2 * fair))
    sleep "$1"
    measure_flows "${DURATION:-$((seconds > 20 ? seconds : 20))}"
    for tenant in heavy light; do
        goodput=$(flow_goodput $tenant)
        of_share=$(percent "$goodput" "$((fair * quarters[$tenant] / 4))")
        figures+="weight ${quarters[$tenant]}: $(kbit "$goodput"), $(flow_share_percent $tenant) % of all, $of_share % of its share; "
        aim "${2:+$2.}weight_${quarters[$tenant]}.share_percent" "$of_share" least $least
    done
    use=$(percent "$(wire_rate "$FORTH")" "$USABLE")
    report "${2:+$2: }${figures}line $use % used, $(wire_loss_percent "$FORTH") % of packets dropped"
    aim "${2:+$2.}used_percent" "$use" least $least
}

case_shares() {
    [ "$REGIONS" -le 5 ] || sleep "$LARGE_START_SECONDS"
    start_rivals 1
    if [[ $METHOD == unstated || $METHOD == overstated ]]; then measure_shares $SEARCH_SECONDS; else measure_shares $SETTLE_SECONDS; fi
}

case_changing() {
    start_rivals 1
    sleep $SEARCH_SECONDS
    USABLE=$((RATE / 2))
    shape_line "$USABLE" "$USABLE"
    measure_shares $CHANGE_SECONDS halved
    USABLE=$RATE
    shape_line "$USABLE" "$USABLE"
    measure_shares $CHANGE_SECONDS doubled
}

case_lan() {
    local offered=$((4 * RATE))
    start_printed lan < <(star_flows "$DIRECTION" quiet 1 1 "$((offered / 8000))")
    start_rivals 2
    measure_shares $SEARCH_SECONDS
    report "the edge beside the line carries $(kbit "$(flow_goodput quiet)") of $(kbit "$offered"), with a p99 of $(flow_p99_ms quiet) ms"
    aim lan.carried_percent "$(percent "$(flow_goodput quiet)" "$offered")" least 97
}

case_policer() {
    local mentions
    police_line "$RATE"
    start_rivals 1
    measure_shares $SEARCH_SECONDS early
    measure_shares $SEARCH_SECONDS late
    # Only the sender sees its queues, so only the direction 'out' concerns the hub's uplink.
    [[ $METHOD == unstated && $DIRECTION == out ]] || return 0
    "$MESH_BIN" status --state-dir "$MESH_DIR/nodes/$HUB/state" >"$MESH_DIR/status" 2>&1 || true
    mentions=$(grep -c uplink_rate "$MESH_DIR/status" || true)
    report "status names uplink_rate in $mentions lines"
    goal "$RUN.status_names_uplink_rate" "$mentions" least 1 >>"$WORK/goals"
}

# All regions have just connected at once. The hub passes the key of each to all others.
case_connect() {
    local ends
    measure_flows "${DURATION:-40}"
    ends=$(bridge_ends)
    report "$ends connections ended; the line has carried $(kbit "$(wire_rate up)"), and dropped $(wire_loss_percent up) % of its packets"
    aim ended_bridges "$ends" most 0
}

# compare_with_own NAME BITS_PER_S LEAST_PERCENT: the method 'own' saves its rate, and a later method must keep a part of it.
compare_with_own() {
    local saved=$WORK/own.$CASE.$DIRECTION.$1
    if [ "$METHOD" = own ]; then
        say "$2" >"$saved"
    elif [ -e "$saved" ]; then
        aim "$1.of_own_percent" "$(percent "$2" "$(<"$saved")")" least "$3"
    fi
}

case_tcp() {
    local seconds=${DURATION:-60} server client reverse=() heavy light
    need_tool iperf3
    [ "$DIRECTION" = out ] || reverse=(--reverse)
    ip netns exec "$(netns line-outside)" iperf3 --server --one-off &>/dev/null &
    server=$!
    start_rivals 1
    ip netns exec "$(netns line-inside)" iperf3 --client "${LINE_HOST[outside]}" --congestion cubic "${reverse[@]}" \
        --time "$((SEARCH_SECONDS + seconds + 5))" &>/dev/null &
    client=$!
    sleep $SEARCH_SECONDS
    measure_flows "$seconds"
    end_children "$client" "$server"
    heavy=$(flow_goodput heavy) light=$(flow_goodput light)
    report "weight 3: $(kbit "$heavy"); weight 1: $(kbit "$light"); line $(percent "$(wire_rate "$FORTH")" "$USABLE") % used"
    compare_with_own bridges "$((heavy + light))" 50
}

# Weight 3 has too little by the shares of one line, so the hub makes trials. Those of the first minute count, too.
case_separate() {
    local number links=() tenant figures=''
    for ((number = 1; number <= REGIONS; number++)); do links+=("r$number-broker:$RATE"); done
    split_line "${links[@]}"
    start_printed quiet < <(star_flows "$DIRECTION" quiet 1 1 "$QUIET_PER_S" class=ctrl bytes=100)
    start_printed flood < <(
        star_flows "$DIRECTION" light 2 "$((REGIONS - 1))" "$(flood_rate "$((RATE * (REGIONS - 2)))")"
        star_flows "$DIRECTION" heavy "$REGIONS" "$REGIONS" "$(flood_rate "$RATE")"
    )
    sleep $SETTLE_SECONDS
    measure_flows "${DURATION:-60}"
    for tenant in heavy light; do
        figures+="$tenant $(kbit "$(flow_goodput $tenant)"); "
        compare_with_own $tenant "$(flow_goodput $tenant)" 90
    done
    report "${figures}p99 of the edge without a flood $(flow_p99_ms quiet) ms"
}

case_idle() {
    local idle forth back worst
    sleep "$START_SECONDS"
    settle_and_measure "${DURATION:-10}"
    forth=$(wire_rate "$FORTH") back=$(wire_rate "$BACK")
    idle="idle: $(kbit "$forth") forth, $(kbit "$back") back"
    aim idle.keep_alive_percent "$(percent "$((forth > back ? forth : back))" "$USABLE")" most 10

    start_printed quiet < <(flows_to_all "$DIRECTION" quiet "$REGIONS" 1 class=ctrl bytes=100)
    settle_and_measure "${DURATION:-10}"
    forth=$(($(wire_rate "$FORTH") - REGIONS * LONE_MESSAGE_BYTES * 8))
    back=$(($(wire_rate "$BACK") - REGIONS * LONE_ACKNOWLEDGEMENT_BYTES * 8))
    worst=$((forth > back ? forth : back))
    worst=$(percent "$((worst > 0 ? worst : 0))" "$USABLE")
    report "$idle; nearly idle: $(kbit "$(wire_rate "$FORTH")") forth, $(kbit "$(wire_rate "$BACK")") back, $worst % of the line beside the messages"
    aim nearly_idle.keep_alive_percent "$worst" most 10
    aim nearly_idle.lost "$(lost_of_quiet)" most 0
}

# lost_of_quiet [NODE]: waits for late messages, and prints how many are still missing.
lost_of_quiet() {
    local deadline=$((SECONDS + LATE_SECONDS))
    # Each attempt reads all logs, so the attempts are rare.
    until flow_is_complete quiet "$@" || [ "$SECONDS" -ge "$deadline" ]; do sleep 1; done
    flow_missing quiet "$@"
}

case_frozen() {
    local frozen=r1-broker before after lost use pause_before pause
    start_quiet
    start_flood
    settle_and_measure "${DURATION:-10}"
    lost_of_quiet $frozen >/dev/null
    before=$(flow_p99_ms quiet $frozen) pause_before=$(flow_pause_ms light $frozen)

    # The interval includes the time in which the hub has not yet noticed the silence.
    kill -STOP "$(cat "$(pid_file $frozen)")"
    measure_flows "${DURATION:-15}"
    lost=$(lost_of_quiet $frozen)
    after=$(flow_p99_ms quiet $frozen) pause=$(flow_pause_ms light $frozen) use=$(percent "$(wire_rate "$FORTH")" "$USABLE")
    report "at the other regions: quiet p99 $before -> $after ms, $lost lost; longest pause of the flood $pause_before -> $pause ms; line $use % used"
    aim p99_growth_ms "$((after - before))" most 250
    aim lost "$lost" most 0
    aim flood_pause_growth_ms "$((pause - pause_before))" most 2000
    aim used_percent "$use" least 90
}

case_quiet() {
    local alone beside lost
    start_quiet
    measure_flows "${DURATION:-8}"
    lost_of_quiet >/dev/null
    alone=$(flow_p99_ms quiet)
    start_flood
    settle_and_measure "${DURATION:-15}"
    lost=$(lost_of_quiet)
    beside=$(flow_p99_ms quiet)
    report "p99 $alone ms alone, $beside ms beside a flood of $(kbit "$(flow_goodput light)"); $lost of $(flow_published quiet) lost"
    aim p99_growth_ms "$((beside - alone))" most 250
    aim lost "$lost" most 0
}

case_collapse() {
    local ends lost
    start_printed quiet < <(flows_to_all "$DIRECTION" quiet "$REGIONS" 1 class=ctrl bytes=100)
    ends=$(bridge_ends)
    # Each edge alone could fill a third of the line.
    start_printed flood < <(flows_to_all "$DIRECTION" light "$REGIONS" "$((RATE / 3 / 8000))")
    measure_flows "${DURATION:-70}"
    stop_flows flood
    lost=$(lost_of_quiet)
    ends=$(($(bridge_ends) - ends))
    report "$ends connections ended; ctrl: $lost of $(flow_published quiet) lost, p99 $(flow_p99_ms quiet) ms;" \
        "flood $(kbit "$(flow_goodput light)"); $(wire_loss_percent "$FORTH") % of packets dropped"
    aim ended_bridges "$ends" most 0
    aim lost "$lost" most 0
}

# The region downloads what the hub sends up its line.
case_asymmetric() {
    local alone beside upload down up figures
    shape_line "$((RATE * 100 / STATED_PERCENT))" "$((UPLOAD_RATE * 100 / STATED_PERCENT))"
    start_printed download < <(star_flows out light 1 1 "$(flood_rate "$RATE")")
    settle_and_measure "${DURATION:-8}"
    alone=$(flow_goodput light)
    start_printed upload < <(star_flows in quiet 1 1 "$(flood_rate "$UPLOAD_RATE")")
    settle_and_measure "${DURATION:-12}"
    beside=$(flow_goodput light) upload=$(flow_goodput quiet)
    figures="download $(kbit "$alone") alone, $(kbit "$beside") beside an upload of $(kbit "$upload")"
    aim download_kept_percent "$(percent "$beside" "$alone")" least 70
    aim download_of_rate_percent "$(percent "$beside" "$((RATE * PAYLOAD_PER_MILLE / 1000))")" least 70
    [ "$METHOD" = stated ] || { report "$figures" && return; }

    # A narrow line would enforce the rates by itself.
    shape_line "$((10 * RATE))" "$((10 * RATE))"
    settle_and_measure "${DURATION:-8}"
    down=$(wire_rate up) up=$(wire_rate down)
    report "$figures; on a wide line, the wire carries $(kbit "$down") down and $(kbit "$up") up"
    aim wire_down_percent "$(percent "$down" "$RATE")" most 105
    aim wire_up_percent "$(percent "$up" "$UPLOAD_RATE")" most 105
}
