#!/usr/bin/env bash
# Each tenant's share of one line that all edges of a hub cross, beside leaves of nats-server. 'run/bench/tiers.sh star' runs
# this script. Ends with lines "goal <name> <measured> <bound> ok|short"; fails when one is short.
set -euo pipefail
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# A binary that is named is taken as it is.
NEEDS_BUILD=true
[ -z "${MESH_BIN:-}" ] || NEEDS_BUILD=false
# shellcheck source=run/lib.sh
source "$HERE/../../lib.sh"
# shellcheck source=run/lib/star.sh
source "$REPO/run/lib/star.sh"
# shellcheck source=run/bench/tiers/leaves-lib.sh
source "$HERE/leaves-lib.sh"
# shellcheck source=run/bench/tiers/cases-lib.sh
source "$HERE/cases-lib.sh"

usage() {
    cat <<'END'
usage: run/bench/tiers.sh star [--case NAME…] [--method NAME…] [--direction NAME…] [--regions N] [--rate RATE]
                               [--round-trip MS] [--seconds N] [--busy]

All edges of a hub cross one line, which 'tc tbf' shapes in each direction. Each run has brokers of its own. Needs root, and
about an hour for all runs. Each filter has all its values by default, except for those in brackets.

  --case        shares       weight 1 floods all regions but one, and weight 3 floods that one     5 regions, 1M
                changing     the same, while the line halves its rate and doubles it again         5 regions, 2M
                lan          the same, while a third tenant floods an edge beside the line         6 regions, 2M
                tcp          the same beside a TCP flow with Cubic; needs iperf3                   5 regions, 2M
                separate     the same, but each edge has its own link, and one has no flood        6 regions, 1M each
                policer      the same, on a line that drops packets and delays none                5 regions, 2M
                connect      all regions connect at once, and exchange their keys                 50 regions, 2M
                idle         keep-alives, alone and beside one message a second on each edge      12 regions, 256k
                frozen       one region gets SIGSTOP, beside a flood and a quiet tenant            5 regions, 1M
                quiet        the p99 of a quiet tenant, alone and beside a flood of equal weight   5 regions, 1M
                collapse     70 s of bulk to all regions, and one ctrl message a second           12 regions, 256k
                asymmetric   a download beside an upload of 64 kbit/s, on one edge                 1 region, 2M
  --method      stated       the hub has 'uplink_rate' and 'downlink_rate', 5 % below the line's rate. In 'asymmetric', the
                             edge has both its rates instead. 'collapse' does not run with this method
                unstated     the plan has no rate, so the hub must find it
                [overstated] the hub's rates are 30 % too high
                [own]        all edges have 'own_line', so no broker searches. It is the baseline for 'separate' and 'tcp'
                nats         leaves of nats-server, with an account for each tenant; without goals
  --direction   out, in      from the hub to the regions, and back. 'asymmetric' and 'connect' always load both
                [both]       both at once, for 'shares'
  --regions     number of regions, at least 2
  --rate        bits per second of the line, such as 256k or 20M
  --round-trip  of the line in milliseconds; 40. Any value but 0 needs /dev/net/tun
  --seconds     length of each measured interval; from 8 to 70, by case
  --busy        runs four busy loops beside the brokers

examples:
  run/bench/tiers.sh star --case shares
  run/bench/tiers.sh star --case shares idle --method stated --regions 12 --rate 256k

MESH_BIN names another binary than the one that this script builds. KEEP=1 keeps the logs.
END
}

ALL_CASES=(shares changing lan tcp separate policer connect idle frozen quiet collapse asymmetric)
declare -A DEFAULT_REGIONS=([shares]=5 [changing]=5 [lan]=6 [tcp]=5 [separate]=6 [policer]=5 [connect]=50
    [idle]=12 [frozen]=5 [quiet]=5 [collapse]=12)
declare -A DEFAULT_RATE=([shares]=1M [changing]=2M [lan]=2M [tcp]=2M [separate]=1M [policer]=2M [connect]=2M
    [idle]=256k [frozen]=1M [quiet]=1M [collapse]=256k [asymmetric]=2M)
# Operators state this part of a line's capacity.
STATED_PERCENT=95
OVERSTATED_PERCENT=130
UPLOAD_RATE=64000
# Many new bridges fill a thin line with their keys.
# shellcheck disable=SC2034 # await_bridges reads it
BRIDGES_WAIT_S=120

CASES=() METHODS=() DIRECTIONS=() CHOSEN_REGIONS='' CHOSEN_RATE='' ROUND_TRIP_MS=40 DURATION='' IS_BUSY=false
BUSY_LOOPS=()

misuse() {
    printf "error: %s\nhint: see 'run/bench/tiers.sh star --help'\n" "$1" >&2
    exit 2
}

read_options() {
    local option='' word
    for word in "$@"; do
        case $word in
            -h | --help) usage && exit 0 ;;
            --busy) IS_BUSY=true && continue ;;
            --case | --method | --direction | --regions | --rate | --round-trip | --seconds) option=$word && continue ;;
        esac
        if [[ $option == --case && " ${ALL_CASES[*]} " == *" $word "* ]]; then CASES+=("$word")
        elif [[ $option == --method && $word =~ ^(stated|unstated|overstated|own|nats)$ ]]; then METHODS+=("$word")
        elif [[ $option == --direction && $word =~ ^(out|in|both)$ ]]; then DIRECTIONS+=("$word")
        elif [[ $option == --regions && $word =~ ^([2-9]|[1-9][0-9]+)$ ]]; then CHOSEN_REGIONS=$word
        elif [[ $option == --rate && $word =~ ^[1-9][0-9]*[kM]$ ]]; then CHOSEN_RATE=$word
        elif [[ $option == --round-trip && $word =~ ^(0|[1-9][0-9]*)$ ]]; then ROUND_TRIP_MS=$word
        elif [[ $option == --seconds && $word =~ ^[1-9][0-9]*$ ]]; then DURATION=$word
        else misuse "unexpected '$word'${option:+ after $option}"
        fi
    done
    [[ ${word:-} != --* || $word == --busy ]] || misuse "$word needs a value"
    [ ${#CASES[@]} -gt 0 ] || CASES=("${ALL_CASES[@]}")
    [ ${#METHODS[@]} -gt 0 ] || METHODS=(stated unstated nats)
    [ ${#DIRECTIONS[@]} -gt 0 ] || DIRECTIONS=(out in)
}

# report TEXT…: prints the figures of this run.
report() { printf '%-34s %s\n' "$RUN" "$*"; }

# aim NAME MEASURED most|least BOUND: notes a goal, if this run has goals.
aim() {
    case $CASE.$METHOD in
        *.stated | collapse.unstated | connect.unstated | shares.*stated | changing.*stated | lan.*stated | tcp.*stated | separate.*stated) ;;
        *) return 0 ;;
    esac
    goal "$RUN.$1" "${@:2}" >>"$WORK/goals"
}

# Runs CASE with METHOD in DIRECTION, on a new star.
run_case() {
    local rate_name=${CHOSEN_RATE:-${DEFAULT_RATE[$CASE]}} hub_settings='' edge_settings=''
    RATE=$(numfmt --from=si "${rate_name^^}")
    if [ "$CASE" = asymmetric ]; then REGIONS=1; else REGIONS=${CHOSEN_REGIONS:-${DEFAULT_REGIONS[$CASE]}}; fi
    # The line's directions for the data and for its acknowledgements.
    if [ "$DIRECTION" = in ]; then FORTH=down BACK=up; else FORTH=up BACK=down; fi
    # Shares and use are parts of this rate.
    USABLE=$RATE
    if [ "$CASE.$METHOD" = asymmetric.stated ]; then
        edge_settings=$(printf 'accept_rate = "%s"\ndial_rate = "%s"' "$(kbit "$RATE")" "$(kbit "$UPLOAD_RATE")")
    elif [ "$METHOD" = stated ]; then
        USABLE=$((RATE * STATED_PERCENT / 100))
        # The setting is in whole kbit/s.
        USABLE=$((USABLE - USABLE % 1000))
        hub_settings=$(line_settings "$USABLE")
    elif [ "$METHOD" = overstated ]; then
        hub_settings=$(line_settings "$((RATE * OVERSTATED_PERCENT / 100))")
    elif [ "$METHOD" = own ]; then
        edge_settings='own_line = true'
    fi
    # The leaves check the hub's certificate against the address that they dial.
    [ "$METHOD" != nats ] || hub_settings="hosts = [\"127.0.0.1\", \"${LINE_HOST[inside]}\"]"$'\nlisten = "0.0.0.0"'

    RUN=$CASE.${REGIONS}x$rate_name.$METHOD.$DIRECTION
    MESH_DIR=$(mktemp -d "$WORK/$RUN.XXX")
    make_star "$REGIONS" "$hub_settings" "$edge_settings"
    open_line "$HUB" "$RATE" "$RATE" "$ROUND_TRIP_MS"
    # shellcheck disable=SC2034 # line.sh reads it
    [ "$CASE" != lan ] || LINE_NEIGHBOUR=r1-broker
    # shellcheck disable=SC2119 # the brokers have their default settings
    if [ "$METHOD" = nats ]; then start_leaves; else start_star; fi
    "case_$CASE"
    end_run
}

end_run() {
    stop_subscribers
    kill_leaves
    kill_mesh
    close_line
}

finish() {
    local status=$?
    end_children "${BUSY_LOOPS[@]}"
    end_run
    if [ "$status" -ne 0 ] || [ -n "${KEEP:-}" ]; then say "logs are kept in $WORK"; else rm -rf "$WORK"; fi
}

read_options "$@"
[ "${CASES[*]} ${METHODS[*]}" != 'collapse stated' ] || misuse "'collapse' is about a line that is not stated"
need_netns
if $NEEDS_BUILD; then (cd "$REPO" && cargo build --release --quiet --locked --bin glocal); fi
need_binary
if [[ " ${METHODS[*]} " == *' nats '* ]]; then
    NATS_SERVER_BIN=$("$HERE/../peers/install.sh" nats-2.15 | cut -f 3)
    [ -x "$NATS_SERVER_BIN" ] || die "$NATS_SERVER_BIN" 'leave nats-server out with --method stated unstated'
fi

WORK=$(mktemp -d "${TMPDIR:-/tmp}/glocal-star.XXXXXX")
MESH_DIR=$WORK
trap finish EXIT
trap 'exit 130' HUP INT PIPE TERM
: >"$WORK/goals"
if $IS_BUSY; then
    for _ in 1 2 3 4; do
        while true; do :; done &
        BUSY_LOOPS+=("$!")
    done
fi
for CASE in "${CASES[@]}"; do
    for METHOD in "${METHODS[@]}"; do
        # A stated rate would be wrong in these cases.
        case $CASE.$METHOD in collapse.stated | changing.stated | lan.stated | tcp.stated | separate.stated) continue ;; esac
        if [[ $CASE == asymmetric || $CASE == connect ]]; then
            DIRECTION=both
            run_case
        else
            for DIRECTION in "${DIRECTIONS[@]}"; do run_case; done
        fi
    done
done
cat "$WORK/goals"
[ "$SHORT" -eq 0 ]
