#!/usr/bin/env bash
# The memory of a broker has a limit. Clients of one tenant take all that they can get, in several ways, one after the other and at
# the same time. The process stays within memory_bytes and what docs/LIMITS.md allows beside it, new sessions and subscriptions
# of that tenant are refused with the reason, and another tenant goes on. Ends with totals; the exit code is the number of failures.
#
#   run/tests/memory_limit_test.sh --short    the refusals and one flood, without the bound on the process's memory
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

IS_SHORT=false
case $* in
    '') ;;
    --short) IS_SHORT=true CHECK_BOUNDS=0 ;;
    *) say 'usage: run/tests/memory_limit_test.sh [--short]' >&2 && exit 2 ;;
esac
need_binary

# Floods have the lowest priority, so that they take no time from the broker. On a busy machine, they would get no time at all.
LOW=(nice -n 19)
checks_bounds || LOW=()

MEMORY_MIB=16
# Memory of the store of streams (docs/LIMITS.md).
STORE_MIB=64
# Each flood alone, and all together, in seconds.
ALONE_S=2
TOGETHER_S=5
FLOODS=(idle beginnings large websockets answers refusals readers tiny publishers)

temporary_mesh memory
export MESH_DIR
HOSTILE=()
trap 'end_children "${HOSTILE[@]}"; end_test' EXIT

NODE=region-a-broker
ALICE=tenantA/alice@region-a
BOB=tenantB/bob@region-a
sed 's/^broker_port = .*/&\nnats_port = 4222\nnats_ws_port = 8080/' "$REPO/mesh-configs/single.fabric.toml" >"$MESH_DIR/plan.toml"
plan_with_free_ports "$MESH_DIR/plan.toml" >"$MESH_DIR/fabric.toml"
make_fabric
# Clients that are late with TLS are not sent INFO in clear. The allocator keeps more memory with more threads, so their number is fixed.
start_node $NODE "GLOCAL_MEMORY_BYTES=$((MEMORY_MIB << 20))" GLOCAL_RUNTIME_THREADS=2 GLOCAL_NATS_TLS_FIRST_MS=1500
await_node $NODE || die "$NODE does not start"

# The most memory that the broker has taken since the last look, in KiB. Pages of the program's file do not count: the kernel can
# drop them, and their number depends on its page cache.
peak_kib() {
    local process
    process=/proc/$(cat "$(pid_file $NODE)")
    awk '$1 == "VmHWM:" { peak = $2 } $1 == "RssFile:" { print peak - $2 }' "$process/status"
    echo 5 >"$process/clear_refs"
}
TENANTS=$(grep -c '^\[\[tenant\]\]' "$MESH_DIR/fabric.toml")
# docs/LIMITS.md has these terms. One tenant can reserve a quarter of the memory, at 40 KiB for each session.
SESSIONS=$(((MEMORY_MIB << 10) / 4 / 40))
MOST_KIB=$(((8 + MEMORY_MIB << 10) + TENANTS * 256 + SESSIONS * 128))

subscriber steady $BOB $NODE steady || true
SENT=0

# works NAME: a new session of the other tenant subscribes, another one publishes, and everybody gets the message.
works() {
    subscriber "$1" $BOB $NODE steady && client $BOB $NODE pub steady "$1" && SENT=$((SENT + 1)) &&
        wait_for 5 received_lines "$1" 1 && wait_for 5 received_lines steady "$SENT"
}

# beside NAME SECONDS FLOOD…: the floods at the same time, and the other tenant beside them.
beside() {
    local name=$1 seconds=$2 flood status=0 peak began
    shift 2
    HOSTILE=()
    for flood in "$@"; do
        "${LOW[@]}" python3 "$REPO/tests/insider/memory.py" "$flood" "$seconds" --node $NODE >"$MESH_DIR/run/$name.$flood" 2>&1 &
        HOSTILE+=("$!")
    done
    sleep "$((seconds - 1))"
    began=$(now_ms)
    works "beside-$name" >"$MESH_DIR/run/$name.honest" 2>&1 || status=1
    began=$(($(now_ms) - began))
    wait "${HOSTILE[@]}" || status=1
    HOSTILE=()
    peak=$(peak_kib)
    name="$name: at most $((peak >> 10)) of $((MOST_KIB >> 10)) MiB; another tenant subscribes, publishes and receives within $began ms"
    if checks_bounds && [ "$peak" -gt "$MOST_KIB" ]; then status=1; fi
    if [ "$status" -eq 0 ]; then pass "$name"; else fail "$name" "$(cat "$MESH_DIR/run/${name%%:*}".*)"; fi
}

# What a client of the hostile tenant is told at the limit.
refused_with_reason() {
    local told
    told=$(client $ALICE $NODE pub any thing 2>&1) && return 1
    say "$told"
    grep -q 'no memory left for this tenant' <<<"$told"
}

# With all subscriptions that it can have, the tenant gets no more of them, and no new session.
"${LOW[@]}" python3 "$REPO/tests/insider/memory.py" subscriptions "$(patience 10)" --node $NODE >"$MESH_DIR/run/refused" 2>&1 &
HOSTILE=("$!")
if wait_for 9 refused_with_reason; then pass 'new sessions are refused with the reason'; else fail 'new sessions are refused with the reason' "$(refused_with_reason)"; fi
end_children "${HOSTILE[@]}"

if $IS_SHORT; then
    beside large "$ALONE_S" large
    summary || exit "$FAILED"
    exit 0
fi

for flood in "${FLOODS[@]}"; do beside "$flood" "$ALONE_S" "$flood"; done
beside together "$TOGETHER_S" "${FLOODS[@]}"

# These floods are the last ones, because a broker with a store takes more memory from then on.
MOST_KIB=$((MOST_KIB + (STORE_MIB << 10)))
beside pages "$ALONE_S" pages
beside streams "$((ALONE_S + 1))" streams

summary || exit "$FAILED"
