#!/usr/bin/env bash
# The part 'rates' of run/bench/streams.sh. Sourced by that script, never run.

RATE_SERVERS=(glocal nats-always nats-default)
RATE_ROUNDS=3

# Each load has its name, its goals as ratios to nats-always and to nats-default, the size of a message and the number of messages
# for each sync of the bare disk, its program, and the program's options. The counts keep a stream below 2 GiB.
RATE_LOADS=(
    'publish_py     0.9 0.3     100    1 python publish'
    'work_py        0.4 0.4       -    - python work'
    'publish        1.4 0.3     100    1 raw'
    'work           0.4 0.4       -    - raw --work --consumers 1 --count 60000'
    'work_acks        -   -       -    - raw --work --consumers 1 --count 60000 --sync acks'
    'work_none        - 0.45      -    - raw --work --consumers 1 --count 60000 --sync none'
    '100B            10 1.1     100 1000 raw --window 4000'
    '4KiB             - 0.9    4096  256 raw --window 1000 --size 4096 --count 500000'
    '64KiB          1.5 0.4   65536   16 raw --window 128 --size 65536 --count 32000'
    '1MiB           0.9 0.5 1048576    1 raw --window 8 --size 1048576 --count 2000'
    '1000_consumers   - 0.7       -    - raw --window 4000 --consumers 1000'
)

# Number of commits for each message of the loads that have a limit: one round trip over TLS and one bare sync for each commit.
declare -gA RATE_COMMITS=([publish]=1 [work]=2)

# rate_raw SERVER RUN OPTION…
rate_raw() { load "$1" "$2" rates --broker "broker=${PID[$1]}" --seconds "$LENGTH_S" "${@:3}"; }

# rate_python SERVER RUN LOAD
rate_python() {
    local agents=$MESH_DIR/agents/tenant000000
    (on 1 "$REPO/tests/clients/python/.venv/bin/python" "$REPO/tests/bench/awaits.py" "$3" --server "${AT[$1]}" --seconds "$LENGTH_S" \
        --root "$agents/root.pem" --cert "$agents/python@region-a.pem" --key "$agents/python@region-a.key") \
        >>"$WORK/$2.json" 2>"$WORK/python.log" || die "the load '$2' has failed: $(tail -n 1 "$WORK/python.log")"
}

rate_row() { printf '%-16s %10s %12s %13s %10s %10s %11s\n' "$@"; }

# rate_of NAME GOAL_ALWAYS GOAL_DEFAULT SIZE BATCH PROGRAM OPTION…: measures all servers in turns, and prints the load's row.
rate_of() {
    local name=$1 round server bare=- ratios=()
    local -A goals=([nats-always]=$2 [nats-default]=$3) rates
    for ((round = 0; round < RATE_ROUNDS; round++)); do
        for server in "${RATE_SERVERS[@]}"; do
            "rate_$6" "$server" "$server.$name" "${@:7}"
            # The next server must not pay for the writes that this one has left in the page cache.
            sync -f "$WORK"
        done
        [ "$4" = - ] || disk "disk.$name" --size "$4" --batch "$5"
        if [ -n "${RATE_COMMITS[$name]:-}" ]; then
            rate_raw glocal "pings.$name" --pings
            disk "syncs.$name"
        fi
    done

    [ "$4" = - ] || bare=$(result "disk.$name" per_s 0)
    for server in "${RATE_SERVERS[@]}"; do rates[$server]=$(result "$server.$name" per_s 0); done
    for server in nats-always nats-default; do
        ratios+=("$(calculate "${rates[glocal]} / ${rates[$server]}")")
        [ "${goals[$server]}" = - ] || judge "rates.$name.times_$server" "${ratios[-1]}" least "${goals[$server]}"
    done
    rate_row "$name" "${rates[glocal]}" "${rates[nats-always]}" "${rates[nats-default]}" "$bare" "${ratios[@]}"
    [ -z "${RATE_COMMITS[$name]:-}" ] || report_limit "$name"
}

# report_limit LOAD
report_limit() {
    local trip_us sync_us limit share
    trip_us=$(calculate "1000000 / $(result "pings.$1" per_s)" 0)
    sync_us=$(calculate "1000000 / $(result "syncs.$1" per_s)" 0)
    limit=$(calculate "1000000 / ($trip_us + $sync_us) / ${RATE_COMMITS[$1]}" 0)
    share=$(calculate "$(result "glocal.$1" per_s) / $limit")
    say "limit of $1: a round trip takes $trip_us µs and a sync $sync_us µs, which allows $limit messages/s; Glocal reaches $share of that"
    judge "rates.$1.of_limit" "$share" least 0.9
}

part_rates() {
    # shellcheck disable=SC2034 # read by 'on'
    local line words HAS_DEFAULTS=true
    "$REPO/tests/clients/install.sh" python
    install_peers nats-2.15
    [ ${#LEFT_OUT[@]} -eq 0 ] || die "${LEFT_OUT[*]}"
    new_fabric 1 $'stream_bytes = "8 GiB"\n[[agent]]\nname = "python"\nregion = "region-a"\ntenant = "tenant000000"'
    serve_glocal
    add_ballast glocal
    serve_nats nats-always
    serve_nats nats-default

    say "messages/s, medians of $RATE_ROUNDS rounds; nats-server is version ${VERSION[nats-2.15]}"
    rate_row load glocal nats-always nats-default 'bare disk' 'to always' 'to default'
    for line in "${RATE_LOADS[@]}"; do
        read -ra words <<<"$line"
        if [ ${#LOADS[@]} -eq 0 ] || [[ " ${LOADS[*]} " == *" ${words[0]} "* ]]; then rate_of "${words[@]}"; fi
    done
}
