#!/usr/bin/env bash
# The plan sets the rates of an edge under traffic. 'glocal edges', the dashboard and a trace show each tenant's share, and
# the rates agree with the subscribers' counts. Messages flow from b2 through hq to b1, and the second edge is slow.
#
# tier: complete
# needs: node node_20 chromium jq
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

temporary_hosts edge-traffic
BROWSER=$REPO/tests/clients/browser
"$BROWSER/install.sh" >/dev/null
CHROMIUM=$(command -v chromium || command -v chromium-browser || command -v google-chrome)
PLAN=$(state_of hq)/fabric/plan.toml
CONFIG=$(state_of hq)/node.toml

# says PATTERN COMMAND…: the command succeeds, and its output matches.
says() {
    local printed status=0
    printed=$("${@:2}" 2>&1) || status=$?
    say "$printed"
    [ "$status" -eq 0 ] && grep -qE -- "$1" <<<"$printed"
}

is_misuse() {
    local status=0
    "$@" || status=$?
    [ "$status" -eq 2 ]
}

change_edge() { on hq fabric add edge plant/b1 hq/broker "$@"; }

# edge_has HOST FILTER VALUE [OPTION…]: a value in that host's report of the slow edge.
edge_has() { same "$(on "$1" edges --json "${@:4}" | jq -c ".edges[] | select(.name == \"$EDGE\") | $2")" "$3"; }

only_queues() {
    local trace
    trace=$(on beta-source trace load --class bulk --json)
    say "$trace"
    jq -e --arg edge "$EDGE" '[.steps[].stops[]] == [] and .steps[1].queues[0].edge == $edge' <<<"$trace" &&
        [[ $trace != *acme* ]]
}

must 'the controller starts' start_controller acme beta gamma delta
must 'b1 joins' join_broker plant/b1 acme,beta,delta
must 'b2 joins' join_broker lab/b2 acme,beta,gamma,delta
must 'both edges are up' eventually 20 has_edges_up hq 2
EDGE=$(on b1 edges --json | jq -r '.edges[0].name')
OTHER=$(on b2 edges --json | jq -r '.edges[0].name')

say '# the plan'
sed -i -e 's/^id = "acme"/&\nweight = 3/' -e 's|^dial = "plant/b1"|&\nrate = "256 kbit/s"|' "$PLAN"
# b1 serves delta, but its edge does not carry it any more.
sed -i '/^dial = "plant\/b1"/,/^tenants/s/, "delta"//' "$PLAN"
must 'a plan with a rate applies' on hq fabric apply --yes --wait
for host in hq b1; do check "$host has the rate" eventually 20 says "$EDGE: sends at most 256 kbit/s" on $host edges; done
for rate in 1kbit/s 2MB/s fast; do check "--rate $rate is refused" is_misuse change_edge --rate $rate; done
check 'a new edge needs tenants' is_misuse on hq fabric add edge plant/b1 lab/b2 --rate 1Mbit/s

say '# under traffic'
for load in acme:tele:110 beta:bulk:40; do
    IFS=: read -r tenant class rate <<<"$load"
    must 'a subscriber joins' join_agent "$tenant/plant/sink" "$tenant-sink"
    must 'a publisher joins' join_agent "$tenant/lab/source" "$tenant-source"
    must 'the subscriber listens' listen "$tenant" "$tenant-sink" sub load
    in_background "$tenant-source" "$tenant-source" pub load "$(printf '%01000d' 0)" \
        --class "$class" --rate "$rate/s" --count 1000000
done
check 'both tenants queue' eventually 30 edge_has hq '[.shares[] | [.tenant, .weight, .delay_ms > 0]]' \
    '[["acme",3,true],["beta",1,true]]'
ups=$(metric hq glocal_edge_ups_total "edge=$EDGE")
check 'one direction gets a higher rate' says 'hq/broker sends at most 1 Mbit/s' change_edge --accept-rate 1Mbit/s --wait
check 'the other one keeps its rate' edge_has b1 .rate_bits_per_s 256000
check 'the traffic follows' eventually 60 edge_has hq '[.shares[].bytes_per_s] | add * 8 | . > 512000 and . < 1100000' true
check 'without a reconnect' metric_is hq "$ups" glocal_edge_ups_total "edge=$EDGE"
check "a tenant's report has only its own share" edge_has hq '[.shares[].tenant]' '["beta"]' --tenant beta
check 'a trace shows the queue at the relay, no stop and no other tenant' eventually 30 only_queues
checks node "$BROWSER/page-shares.js" --binary "$MESH_BIN" --state "$(state_of hq)" --executable "$CHROMIUM" \
    --directory "$MESH_DIR" --edge "$EDGE"
on hq edges
on beta-source trace load --class bulk
stop_subscribers

say "# the broker's own file"
LIMITS='[.rate_bits_per_s, .tenant_rate_bits_per_s, .metric]'
check 'the plan gets a cap and a metric' change_edge --tenant-rate 128kbit/s --metric 500
check 'the cost follows' eventually 60 edge_has b1 '.cost > 500' true
printf '\n[[edges]]\nname = "%s"\npeer = "plant/b1"\nrate = 512000\ntenant_rate = 200000\n' "$EDGE" >>"$CONFIG"
check 'check names the edge that the file disables' says "warning: .*disables .*'$OTHER'" on hq check "$CONFIG"
check 'so does reload' says "warning: .*disables .*'$OTHER'" on hq reload
check 'so does edges' says "^$OTHER: disabled" on hq edges
check 'the lower rates win' edge_has hq "$LIMITS" '[512000,128000,500]'
check "the plan's settings are removed" change_edge --rate none --tenant-rate none --metric 0
check "the file's settings stay" edge_has hq "$LIMITS" '[512000,200000,0]'
check 'the peer has none' eventually 20 edge_has b1 "$LIMITS" '[null,null,0]'

summary || exit "$FAILED"
