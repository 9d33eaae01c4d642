#!/usr/bin/env bash
# What an open page or 'glocal top' costs a broker with many sessions. Ends with lines "goal <name> <measured> <bound> ok|short", in percent
# of a core above the cost of the idle broker; fails when one is short.
set -euo pipefail
# A binary that is named is taken as it is.
BUILD=true
[ -z "${MESH_BIN:-}" ] || BUILD=false
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

usage() {
    cat <<'END'
usage: run/bench/watch.sh [--sessions N] [--tenants N] [--seconds N]

  --sessions N   idle sessions, of ten tenants (default 10000)
  --tenants N    tenants in the bundle (default 1000)
  --seconds N    length of each of the seven measurements (default 40; a session is pinged every 20 s)

The page's requests are made with curl, at the pace that the broker tells a browser. MESH_BIN names another binary than the one that this
script builds in target/release.
END
}

SESSIONS=10000
TENANTS=1000
LENGTH_S=40
# The pings of new sessions come in waves. After this time, each measurement has about the same number of them.
SETTLE_S=60
while [ $# -gt 0 ]; do
    case $1 in
        --sessions) SESSIONS=${2:?'--sessions needs a number'} && shift ;;
        --tenants) TENANTS=${2:?'--tenants needs a number'} && shift ;;
        --seconds) LENGTH_S=${2:?'--seconds needs a number'} && shift ;;
        -h | --help) usage && exit 0 ;;
        *) usage >&2 && exit 2 ;;
    esac
    shift
done
[ "$TENANTS" -ge 10 ] || die '--tenants is at least 10'
if $BUILD; then (cd "$REPO" && cargo build --release --quiet --bin glocal); fi
need_binary
need_tool curl
need_tool jq
ulimit -n "$(ulimit -Hn)"

NODE=main-broker
temporary_mesh watch
{
    printf 'fabric = "watch"\noperator = "operator"\n\n[[region]]\nname = "main"\n\n'
    printf '[[node]]\nname = "main/broker"\nrole = "region"\nhosts = ["127.0.0.1"]\nlisten = "127.0.0.1"\n\n'
    for ((n = 0; n < TENANTS; n++)); do printf '[[tenant]]\nid = "tenant%d"\nregions = ["main"]\n\n' $n; done
    for n in {0..9}; do printf '[[agent]]\nname = "ada"\nregion = "main"\ntenant = "tenant%d"\n\n' "$n"; done
} >"$MESH_DIR/plan.toml"
plan_with_free_ports "$MESH_DIR/plan.toml" >"$MESH_DIR/fabric.toml"
make_fabric
start_node $NODE
await_node $NODE || die "$NODE does not start"
STATE=$MESH_DIR/nodes/$NODE/state
OPS=$(node_key $NODE ops_listen)

CLIENT_SECONDS_MAX=$((1200 + 8 * LENGTH_S))
for n in {0..9}; do
    client_exec "tenant$n/ada@main" $NODE bench idle --sessions $((SESSIONS / 10)) --hold "$CLIENT_SECONDS_MAX" >"$MESH_DIR/run/idle$n.out" 2>&1 &
    echo $! >"$MESH_DIR/run/idle$n.sub"
    wait_for 120 metric_at_least $NODE $(((n + 1) * (SESSIONS / 10))) glocal_sessions || die 'the sessions do not open' "$(cat "$MESH_DIR/run/idle$n.out")"
done

ask() { curl --silent --show-error --fail --noproxy '*' "http://$OPS$1" "${@:2}"; }
URL=$("$MESH_BIN" page --state-dir "$STATE" --json | jq -r .url)
SECRET=$(ask /page/secret -X POST --oauth2-bearer "${URL#*key=}" | jq -r .secret)

# page QUERY: asks as a browser does.
page() {
    local end=$((SECONDS + LENGTH_S)) pause
    while [ $SECONDS -lt $end ]; do
        pause=$(ask "/page/state?rows=25&$1" --oauth2-bearer "$SECRET" | jq -e '.refresh_ms / 1000')
        sleep "$pause"
    done
}

top() { "$MESH_BIN" top --state-dir "$STATE" --limit 40 --count $((LENGTH_S / 2 + 1)) >/dev/null; }

# Unlike schedstat, this includes threads that have ended.
ticks() { sed 's/^.*) //' "/proc/$(cat "$(pid_file $NODE)")/stat" | awk '{ print $12 + $13 }'; }

# measure NAME COMMAND…: notes the broker's share of a core while the command runs.
declare -A PERCENT
measure() {
    local began before
    began=$(now_ms)
    before=$(ticks)
    "${@:2}"
    PERCENT[$1]=$(awk -v ticks=$(($(ticks) - before)) -v hz="$(getconf CLK_TCK)" -v ms=$(($(now_ms) - began)) \
        'BEGIN { printf "%.2f", 100000 * ticks / hz / ms }')
}

sleep $SETTLE_S
measure before sleep "$LENGTH_S"
measure overview page 'map=true'
measure tenants page 'table=tenants&sort=incoming'
measure sessions page 'table=sessions&sort=messages'
measure search page 'table=sessions&sort=messages&find=ada'
measure top top
measure after sleep "$LENGTH_S"

say "with $(metric $NODE glocal_sessions) sessions and $TENANTS tenants, the idle broker uses ${PERCENT[before]} % of a core before," \
    "and ${PERCENT[after]} % afterwards"
# The lower figure counts, so noise can only raise the costs.
IDLE=$(printf '%s\n' "${PERCENT[before]}" "${PERCENT[after]}" | sort -n | sed -n 1p)
for name in overview tenants sessions search top; do
    goal "watch.${name}_percent" "$(awk -v used="${PERCENT[$name]}" -v idle="$IDLE" 'BEGIN { printf "%.2f", used - idle }')" most 2
done
metric_at_least $NODE $((SESSIONS / 10 * 10)) glocal_sessions >/dev/null || die 'sessions have ended during the measurement'
[ "$SHORT" -eq 0 ]
