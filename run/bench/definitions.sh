#!/usr/bin/env bash
# Measures the time in which a new stream and its change reach all sites. Each site is a broker on loopback.
#
# tier: complete
# needs: jq
# options: --sites 2
# priority: -10
set -euo pipefail
# shellcheck source=run/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=run/lib/join.sh
source "$REPO/run/lib/join.sh"

usage() { say 'usage: run/bench/definitions.sh [--sites N]    100 by default; the goal is 10 s. MESH_BIN names another binary'; }

case $#:${1:-} in
    0:) SITES=100 ;;
    2:--sites) SITES=$2 ;;
    1:-h | 1:--help) usage && exit 0 ;;
    *) usage >&2 && exit 2 ;;
esac
GOAL_MS=10000

temporary_hosts definitions
must 'hq starts' start_controller acme
for ((site = 1; site <= SITES; site++)); do must "site $site joins" join_broker "s$site/b$site" acme --site; done

# measure WHAT OPTION…
measure() {
    local began ms
    began=$(now_ms)
    must "$1 reaches all sites" on hq stream create readings --at-sites --wait "${@:2}"
    ms=$(($(now_ms) - began))
    say "$1: $SITES sites in $ms ms"
    check "all $SITES confirm it" same "$(on hq stream info readings --json | jq '[.sites[] | select(.state == "current")] | length')" "$SITES"
    [ "${CHECK_BOUNDS:-1}" = 0 ] || check "within $GOAL_MS ms" test "$ms" -le "$GOAL_MS"
}
measure 'a new stream' --max-bytes 1MiB
measure 'a further subject' --update --subject 'readings.>' --subject 'alarms.>'
summary
