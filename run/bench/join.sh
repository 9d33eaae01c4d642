#!/usr/bin/env bash
# Many agents join with one token, while another tenant sends requests through the controller's broker. Ends with lines
# "goal <name> <measured> <bound> ok|short"; fails when one is short.
#
# Real agents join from their own machines. So their keys are made beforehand, and one curl sends all requests, each over a new TLS
# connection. A process for each agent would cost more than the controller's work.
set -euo pipefail
# A binary that is named is taken as it is.
BUILD=true
[ -z "${MESH_BIN:-}" ] || BUILD=false
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

usage() {
    cat <<'END'
usage: run/bench/join.sh [--agents N] [--at-once N]

  --agents N    agents that join (default 2000)
  --at-once N   joins at the same time (default 32)

MESH_BIN names another binary than the one that this script builds in target/release; KEEP=1 keeps the logs.
END
}

AGENTS=2000
AT_ONCE=32
while [ $# -gt 0 ]; do
    case $1 in
        --agents) AGENTS=${2:?'--agents needs a number'} && shift ;;
        --at-once) AT_ONCE=${2:?'--at-once needs a number'} && shift ;;
        -h | --help) usage && exit 0 ;;
        *) usage >&2 && exit 2 ;;
    esac
    shift
done

if $BUILD; then (cd "$REPO" && cargo build --release --quiet --locked --bin glocal); fi
need_tool openssl
need_tool curl
temporary_hosts join-bench
must 'the controller starts' start_controller other acme
TOKEN=$(agent_token 'acme/hq/press-*' --uses "$AGENTS")

mkdir "$MESH_DIR/crowd"
BASES=()
for ((number = 1; number <= AGENTS; number++)); do
    BASES+=("$MESH_DIR/crowd/$number")
    new_request "${BASES[-1]}"
done

# Prints one JSON object for 1,000 requests of the other tenant in two seconds.
requests() { on hq bench request --rate 500/s --duration 2 --json; }

# Processor time of the controller, in milliseconds.
cpu_ms() { sed 's/^.*) //' "/proc/$(<"$(broker_file hq)")/stat" | awk -v hz="$(getconf CLK_TCK)" '{ print int(($12 + $13) * 1000 / hz) }'; }

crowd() {
    local began
    began=$(now_ms)
    enrol_all "$TOKEN" "$AT_ONCE" "${BASES[@]}" >"$MESH_DIR/run/statuses" || true
    say "$(($(now_ms) - began))" >"$MESH_DIR/run/took"
}

requests >"$MESH_DIR/run/alone.json"
cpu_before=$(cpu_ms)
crowd &
crowd_pid=$!
until [ -s "$MESH_DIR/run/took" ]; do requests >>"$MESH_DIR/run/beside.json"; done
wait "$crowd_pid"
cpu=$(($(cpu_ms) - cpu_before))

took=$(<"$MESH_DIR/run/took")
joined=$(grep -c '^200 ' "$MESH_DIR/run/statuses" || true)
names=$(for base in "${BASES[@]}"; do base64 --decode --ignore-garbage "$base.answer" || true; done |
    { LC_ALL=C grep -aoE 'press-[A-Za-z0-9_-]+' || true; } | sort -u | wc -l)
# worst FILE: the highest p99 of its runs, in milliseconds.
worst() { jq -s 'map(.latency.p99_us) | max / 10 | round / 100' "$MESH_DIR/run/$1.json"; }

say "$joined of $AGENTS agents joined in $took ms, $AT_ONCE at once; the controller and its broker used $cpu ms of CPU"
say "p99 of the other tenant: $(worst alone) ms alone, $(worst beside) ms in the worst two seconds beside the joins"
goal join.agents "$joined" least "$AGENTS"
goal join.different_names "$names" least "$AGENTS"
goal join.all_ms "$took" most "$((AGENTS * 30))"
goal join.other_tenant_p99_ms "$(worst beside)" most 50
goal join.other_tenant_failed "$(jq -s 'map(.failed) | add' "$MESH_DIR/run/beside.json")" most 0
[ "$SHORT" -eq 0 ] || KEEP=1
[ "$SHORT" -eq 0 ]
