#!/usr/bin/env bash
# Steady traffic between brokers, and each tenant's share of it. It works with and without the line of line.sh. Sourced by
# lib.sh, never run.
#
# start_flows runs one process for any number of publishers and subscribers, and that process logs each message.
# measure_flows marks an interval. The other functions print a figure of the latest interval, from those logs.

# Start and end of the interval, in milliseconds.
MEASURED_FROM_MS=0
MEASURED_TO_MS=0
# For each direction of the line: the bytes, the packets and the dropped packets of the interval.
declare -gA MEASURED_WIRE=()

# start_flows NAME FLOW…: returns when each flow has reached its subscribers, and runs. The brokers need a 'nats_port'.
# A flow is one argument, such as 'who=acme/app@hub from=hub-broker to=r1-broker rate=100'; see tests/support/flows.py.
start_flows() {
    local base=$MESH_DIR/run/$1 options=()
    if has_line; then options=(--netns "$(netns line-outside)" --node-netns "$LINE_NODE" "$(netns line-inside)"); fi
    [ -z "$LINE_NEIGHBOUR" ] || options+=(--node-netns "$LINE_NEIGHBOUR" "$(netns line-inside)")
    rm -f "$base.ready"
    # In a session of its own, Linux wakes the process in time on a busy machine.
    MESH_DIR=$MESH_DIR setsid python3 -m support.flows --ready-file "$base.ready" "${options[@]}" "$@" \
        >"$base.flows" 2>"$base.err" </dev/null &
    echo "$!" >"$base.sub"
    wait_for 100 flows_are_ready_or_dead "$base" && [ -e "$base.ready" ] && return 0
    fail "the flows '$1' start" "$(tail -n 5 "$base.err")"
    return 1
}

flows_are_ready_or_dead() { [ -e "$1.ready" ] || not_alive "$1.sub"; }

# stop_flows NAME: ends the publishers and the subscribers. Their logs stay.
stop_flows() { stop_subscriber "$1"; }

# measure_flows SECONDS: lets this time pass, as the new interval.
measure_flows() {
    local direction directions=()
    if has_line; then directions=(up down); fi
    MEASURED_WIRE=()
    for direction in "${directions[@]}"; do MEASURED_WIRE[$direction]=$(line_counters "$direction"); done
    MEASURED_FROM_MS=$(now_ms)
    sleep "$1"
    for direction in "${directions[@]}"; do
        MEASURED_WIRE[$direction]=$(awk '{ printf "%.0f %.0f %.0f", $4 - $1, $5 - $2, $6 - $3 }' \
            <<<"${MEASURED_WIRE[$direction]} $(line_counters "$direction")")
    done
    MEASURED_TO_MS=$(now_ms)
}

# wire_rate up|down: prints the bits per second that the line has carried.
wire_rate() {
    local counters=${MEASURED_WIRE[$1]:?needs up or down, after open_line and measure_flows}
    say "$((${counters%% *} * 8000 / (MEASURED_TO_MS - MEASURED_FROM_MS)))"
}

# wire_loss_percent up|down: prints the part of the packets that the line's buffer has dropped.
wire_loss_percent() {
    awk '{ printf "%.1f\n", $3 ? 100 * $3 / ($2 + $3) : 0 }' <<<"${MEASURED_WIRE[$1]:?needs up or down, after open_line and measure_flows}"
}

# Each of the following functions takes TENANT [NODE]. It leaves out the messages from and to NODE, and fails if the tenant
# has no flow. A message to several brokers counts once for each of them.

# Prints the bits of payload per second that have arrived in the interval.
flow_goodput() { flow_figure goodput "$@"; }

# Prints the tenant's part of the goodput of all tenants.
flow_share_percent() { flow_figure share "$@"; }

# Prints the number of messages that were published in the interval.
flow_published() { flow_figure published "$@"; }

# Prints how many of those have not arrived yet.
flow_missing() { flow_figure missing "$@"; }

# Succeeds if the tenant has published in the interval, and all those messages have arrived.
flow_is_complete() { [ "$(flow_published "$@")" -gt 0 ] && [ "$(flow_missing "$@")" -eq 0 ]; }

# Prints the 99th percentile of their latency. A missing message counts with its present age.
flow_p99_ms() { flow_figure latencies "$@" | sort -n | awk '{ v[NR] = $1 } END { if (NR) print v[NR - int(NR / 100)]; else exit 1 }'; }

# Prints the longest time in the interval for which one of the tenant's flows has delivered nothing to one of its brokers.
flow_pause_ms() { flow_figure pause "$@"; }

flow_figure() {
    awk -v figure="$1" -v tenant="$2" -v ignored="${3:-}" -v from_ms="$MEASURED_FROM_MS" -v to_ms="$MEASURED_TO_MS" \
        -v now_ms="$(now_ms)" -f "$REPO/run/lib/flows.awk" "$MESH_DIR"/run/*.flows
}
