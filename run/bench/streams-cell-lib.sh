#!/usr/bin/env bash
# The parts 'cell', 'ladder', 'neighbours' and 'takeover' of run/bench/streams.sh: streams on PostgreSQL. Sourced, never run.
# shellcheck disable=SC2034,SC2153,SC2317 # variables and parts are shared with the script that sources this

# shellcheck source=run/lib/postgres.sh
source "$REPO/run/lib/postgres.sh"

declare -gA AT PID
CELL_NODES=(region-a-broker region-a-second)

# new_cell TENANTS: a database and two brokers, of which the first is active. The last tenant has the agent 'late'.
new_cell() {
    local name last
    last=$(printf 'tenant%06d' "$(($1 - 1))")
    MESH_DIR=$(mktemp -d "$WORK/mesh.XXXXXX")
    NODE=$MESH_DIR/nodes/$HOME_NODE
    chmod o+x "$WORK"
    DATABASES+=("$MESH_DIR/db")
    postgres_create "$MESH_DIR/db" 'shared_buffers = 512MB' 'max_wal_size = 4GB'
    {
        printf 'fabric = "streams"\noperator = "operator"\nsuperusers = []\n[[region]]\nname = "region-a"\n'
        for name in broker second; do
            printf '[[node]]\nname = "region-a/%s"\nrole = "region"\nhosts = ["localhost", "127.0.0.1"]\nlisten = "127.0.0.1"\n' "$name"
            printf 'nats_port = 0\nhttp_port = 0\nstream_key_file = "%s"\n' "$MESH_DIR/stream-key"
            postgres_keys "$MESH_DIR/db"
        done
        printf '[[edge]]\nname = "pair"\ndial = "region-a/second"\naccept = "region-a/broker"\ntenants = ["*"]\n'
        seq -f $'[[tenant]]\nid = "tenant%06.0f"\nregions = ["region-a"]\nhome = ["region-a/broker", "region-a/second"]' 0 "$(($1 - 1))"
        printf '[[agent]]\nname = "late"\nregion = "region-a"\ntenant = "%s"\n' "$last"
    } >"$MESH_DIR/plan.toml"
    plan_with_free_ports "$MESH_DIR/plan.toml" >"$MESH_DIR/fabric.toml"
    make_fabric
    "$MESH_BIN" stream init --config "$NODE/node.toml" >/dev/null

    serve_in_cell "$HOME_NODE"
    wait_for 60 metric_is "$HOME_NODE" 1 glocal_cell_answers >/dev/null || did_not_start 'the cell' "$MESH_DIR/$HOME_NODE.log"
    serve_in_cell "${CELL_NODES[1]}"
    AT[cell]=127.0.0.1:$(node_key "$HOME_NODE" nats_port) PID[cell]=${PID[$HOME_NODE]}
    AT[cell-http]=127.0.0.1:$(node_key "$HOME_NODE" http_port) PID[cell-http]=${PID[cell]}
}

# serve_in_cell NODE
serve_in_cell() {
    rm -f "$WORK/ready"
    broker "$MESH_DIR/$1.log" "$MESH_BIN" run -c "$MESH_DIR/nodes/$1/node.toml" -D ready_file="$WORK/ready" "${PROMPT_INFO[@]}"
    wait_for 60 test -s "$WORK/ready" || did_not_start "$1" "$MESH_DIR/$1.log"
    PID[$1]=$BROKER_PID
}

stop_databases() {
    local directory
    for directory in "${DATABASES[@]}"; do postgres_stop "$directory"; done
    DATABASES=()
}

# hold_snapshot: keeps a transaction open, as pg_dump does. The database then cannot remove dead rows.
hold_snapshot() {
    postgres_psql "$MESH_DIR/db" glocal --command 'BEGIN ISOLATION LEVEL REPEATABLE READ' \
        --command 'SELECT count(*) FROM glocal_rows' --command 'SELECT pg_sleep(86400)' >/dev/null 2>&1 &
}

# judge_maximum NAME RATIO
judge_maximum() {
    judge "$1.times_postgres" "$(calculate "$(result "cell.$1" per_s) / $(result "postgres.$1" per_s)")" least "$2"
}

part_cell() {
    # Brokers and databases may use both processors.
    local BROKER_IN=(exec) server
    new_cell 1
    add_ballast cell
    install_peers postgres
    [ ${#LEFT_OUT[@]} -eq 0 ] || die "${LEFT_OUT[*]}"
    serve_postgres postgres
    sync -f "$WORK"
    heading
    steady cell-http http_steady --subjects 100000 --batch 10
    steady cell-http http_steady_ids --subjects 100000 --batch 10 --ids
    queue cell-http http_steady_single --rate "$RATE" --subjects 100000
    queue cell-http http_maximum --subjects 100000 --batch 100
    steady cell cell_steady --subjects 100000 --ids
    for server in cell postgres; do queue "$server" cell_maximum --batch 100 --subjects 100; done
    for server in cell postgres; do queue "$server" cell_maximum_ids --batch 100 --subjects 100000 --ids; done
    for server in cell postgres; do queue "$server" cell_maximum_mixed --batch 100 --subjects 100000 --ids --size "$MIXED"; done
    judge_maximum cell_maximum 1.5
    judge_maximum cell_maximum_ids 1.5
    judge_maximum cell_maximum_mixed 1.2
    hold_snapshot
    LENGTH_S=$((10 * LENGTH_S)) steady cell-http http_snapshot --subjects 100000 --batch 10 --ids
    judge http_snapshot.strict_p99_ms "$(result cell-http.http_snapshot finished_p99_ms)" most 25
}

# The load of the trial that Queen MQ publishes for its cell of two cores.
part_ladder() {
    local BROKER_IN=(exec) HAS_DEFAULTS=true rate
    local ours=(--tenants 4 --publishers 32 --workers 2 --batch 50) plain=(--workers 8 --batch 50)
    new_cell 4
    install_peers postgres
    [ ${#LEFT_OUT[@]} -eq 0 ] || die "${LEFT_OUT[*]}"
    serve_postgres postgres
    sync -f "$WORK"
    # The first commit of each tenant is a checkpoint.
    load cell-http warm_up queue --http "${ours[@]}" --count 100
    heading
    for rate in 500 1000 1600 2400; do queue cell-http "ladder_$rate" "${ours[@]}" --rate "$((rate / 4))"; done
    queue postgres ladder_2400 "${plain[@]}" --rate 2400
    queue cell-http ladder_maximum "${ours[@]}"
    queue postgres ladder_maximum "${plain[@]}"
    judge ladder.p99_ms "$(result cell-http.ladder_2400 finished_p99_ms)" most 25
    judge ladder.per_s "$(result cell-http.ladder_maximum per_s 0)" least 6000
}

part_neighbours() {
    local BROKER_IN=(exec) round
    new_cell 12
    add_ballast cell
    for ((round = 0; round < ROUNDS; round++)); do fairness_round cell "$round"; done
    report_fairness neighbours cell
}

# put_late TENANT OPTION…
put_late() { client "$1/late@region-a" "${CELL_NODES[1]}" stream put idle0-0.late x "${@:2}" >"$WORK/put.log" 2>&1; }

# The last tenant is the last one that the new home would open by itself.
part_takeover() {
    local BROKER_IN=(exec) last began took_ms
    last=$(printf 'tenant%06d' "$((TENANTS - 1))")
    new_cell "$TENANTS"
    load cell tenants create-streams --tenants "$TENANTS"
    say "$(result tenants count 0) tenants have connected and created a stream in $(result tenants seconds) s"
    put_late "$last" || die "a publish at the standby has failed: $(<"$WORK/put.log")"
    # A tenant is idle one minute after its last publisher has gone.
    sleep 70
    began=$(now_ms)
    kill -KILL "${PID[cell]}"
    # A publish that is on its way to the dead broker gets no answer. With the default timeout, that wait would be the result.
    poll_for 120 put_late "$last" --id after --timeout 500ms || die 'no publish has succeeded after the takeover'
    took_ms=$(($(now_ms) - began))
    say "takeover: the last of $TENANTS tenants stores again after $took_ms ms"
    judge takeover.ms "$took_ms" most 5000
}
