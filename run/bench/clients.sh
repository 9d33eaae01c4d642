#!/usr/bin/env bash
# The time of 'glocal enrol' and of 'glocal clients' for a large fleet. Ends with lines "goal <name> <measured> <bound> ok|short"; fails when
# one is short.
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
usage: run/bench/clients.sh [--enrolled N] [--clients N]

  --enrolled N   devices that 'glocal enrol' enrols (default 1000)
  --clients N    clients in the list (default 100000). The others are copies of the controller's file for one device

MESH_BIN names another binary than the one that this script builds in target/release; KEEP=1 keeps the logs.
END
}

ENROLLED=1000
CLIENTS=100000
while [ $# -gt 0 ]; do
    case $1 in
        --enrolled) ENROLLED=${2:?'--enrolled needs a number'} && shift ;;
        --clients) CLIENTS=${2:?'--clients needs a number'} && shift ;;
        -h | --help) usage && exit 0 ;;
        *) usage >&2 && exit 2 ;;
    esac
    shift
done

if $BUILD; then (cd "$REPO" && cargo build --release --quiet --locked --bin glocal); fi
temporary_hosts clients-bench
must 'the controller starts' start_controller acme

seq -f 'meter-%.0f' "$ENROLLED" >"$MESH_DIR/names"
began=$(now_ms)
(exec_on hq enrol acme/hq "$MESH_DIR/names" --out "$MESH_DIR/devices") >"$MESH_DIR/run/enrolled"
say "$ENROLLED devices were enrolled in $(($(now_ms) - began)) ms"

# The administrator is a client, too.
folder=$(state_of hq)/fabric/recipients/acme/hq
record=$(<"$folder/meter-1.pem")
for ((number = ENROLLED + 1; number < CLIENTS; number++)); do printf '%s\n' "$record" >"$folder/meter-$number.pem"; done
sync "$folder"

# measure NAME [OPTION…]: the median of three lists.
measure() {
    local began times=()
    for _ in 1 2 3; do
        began=$(now_ms)
        on hq clients "${@:2}" >"$MESH_DIR/run/list"
        times+=("$(($(now_ms) - began))")
    done
    goal "clients.$1_rows" "$(grep -c valid "$MESH_DIR/run/list")" least "$CLIENTS"
    goal "clients.$1_ms" "$(printf '%s\n' "${times[@]}" | median)" most 2000
}

measure operator
measure operator_json --json
measure administrator --context admin
[ "$SHORT" -eq 0 ]
