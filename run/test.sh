#!/usr/bin/env bash
# The tests for every commit: the workspace's tests, the documents' commands, and the scripts. The linters are in .ci/run.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

usage() {
    cat <<'END'
usage: run/test.sh [--quick] [--complete]

Runs these steps, and stops after the first that fails:
  machine      finds the programs that the tests need; as root on Debian, installs the missing ones
  build        one unoptimised build for all tests and scripts, with the guards that tests may switch off
  downloads    the clients of NATS, MQTT and HTTP, which were fetched during the build
  tests        the tests of the workspace. With cargo-nextest, those that only compute run in the background, until the last step ends
  scripts      run/tests/*.sh with real brokers, four or five at a time, and beside them the examples in the documentation

  --quick      leaves out the scripts
  --complete   leaves nothing out: also runs the sweeps, second modules and second suites that this script lists, and fails at once if the machine
               lacks something. Without it, the tests that need what is missing are left out and listed.

.ci/run runs --complete and the linters.

Each run has the same random cases; TEST_SEED=N chooses others.
No step has a bound on latency, speed, memory or instructions. 'run/long.sh release' checks these, and 'run/long.sh clients' tests the clients
of NATS in Rust, Go, C and Chromium.
END
}

QUICK=false
COMPLETE=false
for argument in "$@"; do
    case $argument in
        --quick) QUICK=true ;;
        --complete) COMPLETE=true ;;
        -h | --help) usage && exit 0 ;;
        *) usage >&2 && exit 2 ;;
    esac
done

# shellcheck source=run/lib.sh
source run/lib.sh
# shellcheck source=run/lib/machine.sh
source run/lib/machine.sh
# shellcheck source=run/lib/steps.sh
source run/lib/steps.sh
choose_lean_build
export CHECK_BOUNDS=0 ALL_CLIENTS=0 REVOCATION_STEPS=3
# The same cases in each run find little that is new. 'run/long.sh models' tries all of them, with a new seed.
export PROPTEST_CASES=${PROPTEST_CASES:-24}
BEGAN=$SECONDS
STEPS=0
LEFT_OUT=()

# step NAME COMMAND…
step() {
    local name=$1 began=$SECONDS
    shift
    printf '\n== %s\n' "$name"
    # .ci/run follows the steps in this file.
    [ -z "${STEP_FILE:-}" ] || say "$name" >>"$STEP_FILE"
    if ! "$@"; then
        note_time "$name" "$((SECONDS - began))" FAILED
        report
        printf '\nstep %s failed after %d s\nsteps: %d passed, 1 failed\n' "$name" "$((SECONDS - began))" "$STEPS"
        exit 1
    fi
    STEPS=$((STEPS + 1))
    note_time "$name" "$((SECONDS - began))"
}

report() {
    note_time 'in all' "$((SECONDS - BEGAN))"
    printf '\n== time of each script and step\n'
    printf '%s\n' "${TIMES[@]}"
    [ ${#LEFT_OUT[@]} -gt 0 ] || return 0
    printf '\n== left out\n'
    printf '  %s\n' "${LEFT_OUT[@]}"
    say 'This machine lacks:'
    name_missing
}

# can_run NAME NEED…: succeeds if the machine has all of it. Otherwise notes that NAME is left out.
can_run() {
    local name=$1 need
    for need in "${@:2}"; do
        is_missing "$need" || continue
        LEFT_OUT+=("$name: needs $need")
        return 1
    done
}

# start_if_possible 'NEED…' COMMAND…
start_if_possible() {
    local needs
    read -ra needs <<<"$1"
    shift
    if can_run "$*" "${needs[@]}"; then start_job "$@"; fi
}

machine() {
    local essential=(cargo cc make flock prlimit kill openssl) others=(git systemd-analyze python node postgres pgbouncer curl jq faketime mosquitto small_tls)
    $QUICK || others+=(node_20 nats_server promtool chromium ip namespaces own_namespaces tun tinyproxy nginx)
    set_up_machine "${essential[@]}" "${others[@]}"
    require "${essential[@]}"
    if $COMPLETE; then require "${others[@]}"; fi
    if [ ${#MISSING[@]} -eq 0 ]; then
        say 'nothing is missing'
    else
        say 'Some tests will be left out, because this machine lacks:'
        name_missing
    fi
}

start_downloads() {
    # None of them may wait for a free place, because the build would wait, too.
    local JOBS_MAX=9
    is_missing python || start_job tests/clients/install.sh python
    if $COMPLETE && ! $QUICK; then start_job tests/clients/install.sh http; fi
    if $QUICK || is_missing python || is_missing node; then return 0; fi
    start_job tests/clients/install.sh javascript
    start_job tests/clients/install.sh mqtt
    start_job run/bench/peers/install.sh nats-2.15
    is_missing node_20 || start_job tests/clients/browser/install.sh --no-chromium
}

doc_tests() { GLOCAL_GUARDS_BUILD=1 cargo test --workspace --locked --doc --quiet; }

# These take 4 to 30 s of a core each, because they sweep a range or fill up a limit. Only --complete runs them. Their features also
# have shorter tests.
SWEEPS=(
    backlogged_tenants_share_by_weight a_lane_that_announced_too_much_forgets_and_goes_on
    shrinking_the_database_survives_a_power_cut_and_a_failed_sync every_allowed_message_size_reaches_every_subscriber_once
    a_node_numbers_a_bounded_number_of_tenants one_publish_crosses_each_edge_of_a_hundred_brokers_once
    promises_hold_for_as_many_more copies_keep_their_guarantees_for_many_seeds a_full_session_gets_an_error_and_keeps_its_subscriptions
    over_ten_seconds_shares_follow_the_weights_for_all_sizes_and_numbers a_large_operation_takes_its_own_size_and_one_read
    displaced_by_a_query_are_counted no_changed_bit_changes_what_is_delivered lanes_that_announce_much_together
    announces_more_subjects_than_a_client_may many_filters_come_are_found_and_go announced_handles_of_all_lanes
    _for_many_seeds session_model:: names_within_their_shares_lose_nothing
)
# Tests with real brokers or databases that wait for faults and timers. Only --complete runs them. Their features also have tests
# without I/O, and the commands in their guides.
SECOND_MODULES=(
    joining:: sites::{buckets,cell,commands,edges,store}:: stream_store:: bench_cli:: tests::postgres at_the_time_of_the_sample
    mesh_{buckets,cases,cut,cut_off,half_dead,hostile_interest,incarnations,memory,own_ca,renewal,resign,slow}::
    mesh_{strangers,stream_commands,tenant,timing,tunnels}::
)
# The tests of these crates have no sockets and no short deadlines, so they pass at a low priority.
COMPUTING='package(glocal-core) | package(glocal-wire) | package(glocal-engine) | package(glocal-stream) | package(glocal-sim)'
# These check nothing but a bound, so 'run/long.sh release' runs them.
SKIPPED=(--skip _by_measurement)

# They use the time in which the other tests and the scripts wait. At a still lower priority, the longest ones get so little time on a
# busy machine that nextest ends them as hung.
computing_tests() {
    renice -n 2 -p "$BASHPID" >/dev/null
    run_tests "$(nproc)" "$COMPUTING" "${SKIPPED[@]}"
}

tests() {
    local filterset='all()' name
    $COMPLETE || for name in "${SWEEPS[@]}" "${SECOND_MODULES[@]}"; do SKIPPED+=(--skip "$name"); done
    can_run 'the commands and charts in the documents' python curl jq mosquitto || SKIPPED+=(--skip documents_show_the_real_output --skip charts_show_their_figures)
    can_run "systemd's check of the service" systemd-analyze || SKIPPED+=(--skip systemd_accepts_the_unit)
    can_run 'the store of a cell' postgres || SKIPPED+=(--skip on_postgres)
    can_run 'brokers on the files of a release' faketime || SKIPPED+=(--skip at_the_time_of_the_sample)
    can_run "the logins of a release's proxy" mosquitto || SKIPPED+=(--skip a_factory_continues)
    can_run 'a cell behind a pooler' pgbouncer || SKIPPED+=(--skip behind_pgbouncer)
    start_job doc_tests
    if has_nextest; then
        start_job computing_tests
        filterset="not ($COMPUTING)"
    fi
    # Most tests with brokers wait more than they compute.
    run_tests "$(($(nproc) + 3))" "$filterset" "${SKIPPED[@]}"
}

# Options and needs of the scripts that have any.
# 'run/long.sh release' runs each script in full.
declare -A OPTIONS=(
    [insider_test]=--short [federation_failover_test]=--short
    [enrolment_test]=--short [on_call_test]=--short [status_test]=--short
    [cell_test]=--short [http_test]=--short [firewall_test]=--short [sites_test]=--short [mqtt_test]=--short
    [migrate_test]=--short [interference_test]=--short [mqtt_judge_test]=--short [recovery_test]='--only hub,revocations' [forward_test]=--short
    [mqtt_model_test]=--short [routine_test]=--short [mqtt_proxy_test]=--short [device_keys_test]=--short [usage_test]=--short
    [forward_sql_test]=--short [years_test]=--short [room_test]=--short [tenant_namespacing_test]='--mode namespaced' [tenant_isolation_mesh_test]='--mode flat'
)
declare -A NEEDS=(
    [cell_test]='python openssl postgres' [lone_cell_test]='openssl postgres'
    [insider_test]='python openssl curl jq' [sites_test]='python node' [sites_differential_test]='python openssl'
    [examples_renewal_test]='python node openssl jq faketime'
    [examples_test]='python node' [nats_streams_test]='python node openssl'
    [nats_clients_test]='python node openssl nats_server' [nats_websocket_test]='python node node_20 openssl'
    [federation_failover_test]='ip namespaces' [one_way_loss_test]='ip namespaces'
    [streams_differential_test]='python openssl' [nats_workers_test]='python node openssl'
    [join_test]='python openssl jq ip namespaces' [regional_ca_mtls_test]='openssl jq' [enrolment_test]='openssl curl jq'
    [cell_commands_test]='openssl curl jq postgres' [firewall_test]='jq ip namespaces tinyproxy'
    [page_test]='python node node_20 chromium promtool openssl curl jq faketime postgres'
    [on_call_test]='python jq' [status_test]='node node_20 chromium jq'
    [security_foundation_test]='openssl jq' [sealed_messages_test]=jq [buckets_test]=python [sealed_tenant_test]='python jq mosquitto'
    [http_test]='python curl jq' [released_names_test]='python openssl' [mqtt_test]='python node openssl mosquitto small_tls'
    [migrate_test]='python jq' [proxy_test]='python openssl jq' [atomic_test]=python [services_test]='python curl jq mosquitto'
    [interference_test]=python [mqtt_judge_test]='python node mosquitto' [recovery_test]='jq ip namespaces mosquitto faketime'
    [forward_test]='python jq mosquitto' [forward_sql_test]='python jq openssl postgres' [metered_test]=jq [mqtt_model_test]=python
    [routine_test]='jq ip namespaces mosquitto' [mqtt_proxy_test]='python node jq curl mosquitto' [device_keys_test]='jq curl'
    [usage_test]='python node jq' [export_test]=jq [late_answers_test]='jq faketime mosquitto' [figures_test]=python [years_test]='python ip own_namespaces'
    [round_trip_test]='python jq' [replace_mosquitto_test]='python jq openssl mosquitto nginx'
    [tenant_file_test]='jq ip namespaces' [room_test]='jq own_namespaces' [stolen_site_test]=jq [purposes_test]='python node jq mosquitto'
)

# Scripts that take cases of other tests further. Only 'run/long.sh' runs them, in its parts 'release' and 'clients'.
LONG_ONLY=(isolation_matrix_test federation_ring_test dedicated_bridge_test nats_matrix_test nats_programs_test
    memory_limit_test lifetimes_test streams_soak cross_global_test strict_mode_test)
# Second suites of a feature. Only --complete runs them.
SECOND_SUITES=(
    enrolment_test                                        # beside join_test
    nats_{clients,streams,workers}_test                   # beside examples_test, and the module 'mesh_streams'
    {sites,streams}_differential_test interference_test   # beside sites_test, atomic_test and the module 'isolation_matrix'
    mqtt_{judge,model}_test                               # beside mqtt_test
    cell_commands_test lone_cell_test                     # beside cell_test
    one_way_loss_test                                     # beside federation_failover_test
    tenant_file_test                                      # beside the module 'tenant_file'
    room_test                                             # beside years_test
    round_trip_test replace_mosquitto_test                # beside export_test and mqtt_proxy_test
    released_names_test                                   # beside the module 'samples'
    {late_answers,migrate,on_call,page,status}_test       # beside the tests of their crates
    # Beside the commands in their guides:
    {buckets,forward,http,recovery,routine,sealed_tenant,services}_test
)
# The longest scripts start first, so that the run does not end with one of them alone.
LONGEST=(years_test enrolment_test http_test nats_streams_test page_test insider_test join_test nats_clients_test migrate_test cell_test
    sites_test mqtt_model_test recovery_test routine_test)

# start_script NAME
start_script() {
    local options
    $COMPLETE || [[ " ${SECOND_SUITES[*]} " != *" $1 "* ]] || return 0
    read -ra options <<<"${OPTIONS[$1]:-}"
    start_if_possible "${NEEDS[$1]:-}" "run/tests/$1.sh" "${options[@]}"
}

scripts() {
    local script name JOBS_MAX=5
    export MESH_BIN=$TARGET_DIR/debug/glocal GUARDS_BIN=$TARGET_DIR/debug/glocal
    export HOP_BIN=$TARGET_DIR/debug/examples/hop AGENT_BIN=$TARGET_DIR/debug/examples/agent
    for name in "${LONGEST[@]}"; do start_script "$name"; done
    for script in run/tests/*.sh; do
        name=$(basename "$script" .sh)
        [[ " ${LONGEST[*]} ${LONG_ONLY[*]} " == *" $name "* ]] || start_script "$name"
    done
    start_if_possible 'python jq ip namespaces tun' run/bench/links.sh --short
    start_if_possible jq run/bench/definitions.sh --sites 2
    if $COMPLETE; then start_if_possible 'jq ip namespaces mosquitto' run/bench/hundred.sh --short; fi
    finish_jobs
}

step machine machine
start_downloads
step build build_tests
step downloads finish_jobs
step tests tests
if $QUICK; then step background finish_jobs; else step scripts scripts; fi
report
$COMPLETE || printf '\n--complete also runs the sweeps, %d second modules and %d second suites.\n' "${#SECOND_MODULES[@]}" "${#SECOND_SUITES[@]}"
if [ ${#LEFT_OUT[@]} -eq 0 ]; then
    printf '\nsteps: %d passed, 0 failed\n' "$STEPS"
else
    printf '\nsteps: %d passed, 0 failed; %d tests left out\n' "$STEPS" "${#LEFT_OUT[@]}"
fi
