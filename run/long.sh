#!/usr/bin/env bash
# Tests that take too long for continuous integration, in named parts. Each part is a function 'part_<name>' with a line in the usage.
# shellcheck disable=SC2317 # parts are called by their names
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

usage() {
    cat <<'END'
usage: run/long.sh [--list] [PART…]

Runs the named parts, or all of them, and ends with a line for each. The exit code is the number of parts that failed.
--list only prints the names of the parts.

  release    all bounds on latency, speed and memory hold, and the mesh scripts pass in full with the release build
             (run/tests/*.sh, the demo, run/bench/{hop,smoke,release}.sh, and the workspace's tests with bounds;
             needs root and a quiet machine)
  clients    all NATS clients get the same results as from nats-server: also those in Rust, Go, C and Chromium, and programs
             of FastStream, taskiq, Moleculer and NestJS (run/tests/nats_*.sh)
  upgrade    builds the last release, upgrades its brokers under traffic, and compares flags, keys, fields and metrics. Brokers
             of the release before it are refused (tests/upgrade/run.sh)
  failover   dead, frozen and cut brokers are detected within 2 s while 50, 500 and 5,000 messages/s cross the edge
             (run/tests/federation_failover_test.sh; 20 faults of each kind and load; 20 min, needs root)
  links      on each lossy, long, changing or stalling link, a bridge stays up for five minutes and loses no 'ctrl' message, over UDP
             and in a tunnel (run/bench/links.sh --stay; 12 min, needs root)
  tiers      each load gets 80 % of its fair share and under 2 % cross an edge again, whichever edge between four brokers is slow
             (run/bench/tiers.sh; 20 min, needs root and a quiet machine)
  star       each tenant gets its share of a stated or found line that all edges of a hub cross, no bridge ends, and the search costs
             separate links at most a tenth (run/bench/tiers.sh star; 25 min, needs root and a quiet machine)
  cuts       in a cut of five minutes, every copy is delivered or counted, with real brokers and in 20 random meshes (7 min)
  join       a fabric renews itself for five years of a fast clock, and 2,000 agents join in a minute without delaying another tenant
             (run/tests/lifetimes_test.sh --years, enrolment_test.sh and enroll_proxy_test.sh in full, run/bench/join.sh and clients.sh; 30 min)
  years      status, dry runs, exit codes and usage agree with the facts after each step of ten years of routine work and faults,
             for ten seeds (run/tests/years_test.sh; 15 min)
  firewall   sites join and work through tinyproxy, Squid and HAProxy, by satellite, and behind a firewall that drops UDP; errors name
             each obstacle (run/tests/firewall_test.sh in full; needs root)
  recovery   a hub, a site and a cell come back from their backups; no kill, damage or full disk spoils a backup or a restore.
             A rekey locks a thief out, and nobody else. A revocation always works, and lasts
             (run/tests/recovery_test.sh in full; needs root). A backup of 5 GiB keeps its bounds (run/bench/backup.sh; needs 11 GiB in TMPDIR)
  turns      a search for the input that makes one turn of a broker cost most finds none above 2 million instructions
             and none above 100 million at a home (run/bench/turns.sh; searches for 10 min)
  power      the store opens with every answered commit after each of more than 8,000 simulated power cuts, in commits, checkpoints,
             replay, compaction and the upgrade, with failed syncs and full disks (3 min)
  flips      with five seeds, no flipped bit and no zeroed or outdated page of the database gives wrong data, escapes a check, or stops a
             checkpoint, an export or another stream; 1,000 bits in the segments and one in each byte of the log are reported or harmless
  cost       a lone commit has one sync and writes at most 16 KiB, also beside 5 GiB; large messages are written and stored at most
             1.2 times; their space returns while the broker runs (needs 6 GiB in TMPDIR)
  kills      no answered publish or acknowledgement is lost when a home is killed 1,000 times under load. An atomic batch and its jobs
             change in one step, in 200 kills, and in 50 on a cell (run/tests/atomic_test.sh; 20 min in all)
  cell       a cell on PostgreSQL loses nothing answered, gives no stale read, and stores again within 5 s, in 200 rounds of faults
             and in each scenario (run/tests/cell_test.sh; 10 min). The tests of streams pass on a broker of a cell that is alone
             (run/tests/lone_cell_test.sh --all; 10 min)
  sites      every answered publish of a site reaches the home once and in order, in 30 rounds of cuts, kills, full quotas and restores,
             and in 26 with a cell as the home (run/tests/sites_test.sh). Copies resume, fill their link and idle within their
             bounds (run/bench/sites.sh). Sites open, close and are replaced under traffic (run/tests/routine_test.sh), and a new stream
             reaches 100 of them in time (run/bench/definitions.sh). The first screen of the status and of the page names each of 100 sites
             that is cut off or full (run/tests/status_test.sh). A site on a small disk refuses nothing (run/tests/room_test.sh; 30 min in
             all, needs root)
  hundred    prints what one site pays for 9 and for 99 others, and fails unless all settle after a kill of their hub
             (run/bench/hundred.sh; 20 min, needs root)
  forward    'glocal forward' loses, repeats and reorders nothing in five rounds of cuts and kills, and keeps its other promises
             (run/tests/forward_test.sh). PostgreSQL gets each reading once, through faults and restores (run/tests/forward_sql_test.sh).
             Its rate, delay and memory keep their bounds (run/bench/forward.sh; 25 min in all, needs root)
  mqtt       clients of MQTT work, and no acknowledged reading is lost in a cut and a kill (run/tests/mqtt_test.sh). Floods and attacks on
             stored sessions harm no other tenant. Processor time and memory keep their bounds (run/bench/mqtt.sh)
  devices    devices with passwords work through 'glocal proxy', also in Chromium and beside a flood; with 5,000 of them it keeps its bounds
             (run/tests/mqtt_proxy_test.sh). RSA, requests and PKCS #12 connect with OpenSSL and Java (run/tests/device_keys_test.sh; 5 min).
             The manual's template for Vault gives a certificate that brokers admit (run/tests/own_ca_test.sh)
  usage      the usage of twelve tenants is exact through kills, restores and wrong clocks, and a large month is listed in time
             (run/tests/usage_test.sh). An export and an import of 300 MB survive kills (run/tests/export_test.sh --large), and
             change nothing that a client can observe (run/tests/round_trip_test.sh, with 20 seeds; 15 min in all)
  sessions   beside a greedy name, stored MQTT sessions lose nothing and are not refused, through cuts, kills and restores
             (run/tests/mqtt_model_test.sh; as many seeds as fit 10 min). Its fixed cases pass, also with 10,000 sleeping devices (5 min)
  judge      devices get from a hub and a site what they get from two Mosquittos with a bridge, through slow links, cuts, restarts and
             kills; hosts of Sparkplug B know the state of 200 nodes (run/tests/mqtt_judge_test.sh; 15 min, needs a quiet machine)
  migrate    an account of nats-server moves under traffic and kills, with each kind of login, and a client works through 'glocal proxy'
             (run/tests/{migrate,proxy}_test.sh). A log of 1,000,000 messages moves at 50,000 a second, with memory that does not
             grow (run/bench/migrate.sh)
  timing     the response times for 100,000 names of other tenants and of missing ones do not differ
             (Welch's t-test; 5 min)
  modes      mesh tests also pass with brokers in transition and in strict mode (20 min)
  tunnels    the tests of edges, dedicated edges, sealing, failover, insiders and memory also pass over tunnels
             (MESH_TRANSPORT=tcp; 15 min, needs root)
  matrix     no message leaks and none is refused without a reason, in all 78,000 cells of the isolation matrix
             (run/tests/isolation_matrix_test.sh)
  interference
             no agent with narrow rules and no guest changes or learns anything outside its names, with random requests to a home
             and a site (run/tests/interference_test.sh; as many seeds as fit 10 min)
  models     the mesh keeps its promises for 120 seeds of the simulator, and streams theirs for 2,000 seeds and 10,000 random histories;
             the dry run of a tenant's file is its apply, for 500 pairs of files;
             copies and MQTT sessions keep theirs for 500 seeds; no two brokers of a cell may answer at once, for 5,000 seeds;
             all unit tests with the full number of random cases
  rates      over simulated links of 64 kbit/s to 1 Gbit/s, no message crosses an edge twice, each tenant gets its share, goodput
             recovers, and local traffic is not delayed; and in trees with shared lines, weights of any size and outages, each
             tenant gets its weighted max-min share; loss and flapping move routes without a loss or a loop; for 2,000 seeds each
  stalls     interruptions of up to 25 s only delay messages: 2,000 seeds of the simulator, and 20 with real brokers
  routes     in a diamond of real brokers, routes leave a lossy or flapping link in time, and ten minutes of floods or slight loss move
             none (run/tests/routes_test.sh --long; 12 min)
  applications
             applications observe the same on a random mesh as at one broker, for 2,000 seeds of the simulator and 20 with real
             brokers (run/tests/one_broker_test.sh)
  http       schemathesis finds no answer outside the OpenAPI document with 300 examples for each route, an object of 1 GiB takes at most
             64 MiB of memory, and stalled clients lose their connections (run/tests/http_test.sh --long; needs 3 GiB in TMPDIR)
  soak       twelve tenants use streams of the same names for an hour: nothing is lost, limits hold, and usage is exact
             (run/tests/streams_soak.sh)
  cellsoak   the same on a cell and over HTTP, with a takeover every five minutes (run/tests/streams_soak.sh --cell)
  differential
             random sequences of stream operations show no undocumented difference from nats-server
             (run/tests/streams_differential_test.sh; as many seeds as fit 20 min, 10 min on a cell, and 10 min at a site)
  fuzz       libFuzzer finds no fault in ten minutes for each target of tests/fuzz (run/fuzz.sh; needs a C++ compiler)
  package    builds the packages for amd64 and arm64, and tests them: the Debian package, also under systemd, the image with the
             commands of the Compose file and of the Kubernetes manifest, and the demo under qemu (run/package.sh,
             tests/package/run.sh; three release builds, needs root). PACKAGES_DIR names packages to test instead
  machines   on virtual machines with systemd, the Debian package runs the manual's commands at a hub and a site behind NAT. It keeps its
             promises through power cuts, a boot in 1970, a purge, a restore and an upgrade, and podman runs the image
             (tests/machines/run.sh; one release build, needs root on amd64). PACKAGES_DIR names packages to test instead, and
             STATIC_BIN a static binary to pack
  manual     the manual builds with mdBook (run/manual.sh)
  rustdoc    the documentation of all crates builds without a warning
  deny       the dependencies keep to the licences, bans and sources in .deny.toml, and have no advisory. Advisories are left out
             if their database cannot be fetched, unless NEEDS_ADVISORIES=1
  workflow   actionlint finds nothing in .github/workflows
  msrv       the workspace compiles with the oldest Rust that Cargo.toml allows, from conda-forge or rustup

Parts that need target/release/glocal build it, and its example 'hop'. MESH_BIN and HOP_BIN name binaries to use instead. Tools that Debian
lacks come from conda-forge into target/tools, if micromamba is installed.

Each run takes a new seed for its random cases, and prints it. TEST_SEED=N repeats the cases of that run.
END
}

PARTS=(release clients upgrade failover links tiers star cuts join years firewall recovery turns power flips cost kills cell sites hundred forward mqtt devices usage sessions judge
    migrate timing modes tunnels matrix interference models rates stalls routes applications http soak cellsoak differential fuzz package machines manual rustdoc deny workflow msrv)

# Targets of the release build for which no binary is named.
UNBUILT=()
[ -n "${MESH_BIN:-}" ] || UNBUILT+=(--bin glocal)
[ -n "${HOP_BIN:-}" ] || UNBUILT+=(--example hop)
export TEST_SEED=${TEST_SEED:-$((SRANDOM % 1000000000))}
# shellcheck source=run/lib.sh
source run/lib.sh
# shellcheck source=run/lib/declarations.sh
source run/lib/declarations.sh
# shellcheck source=run/lib/machine.sh
source run/lib/machine.sh
# shellcheck source=run/lib/steps.sh
source run/lib/steps.sh
HOP_BIN=${HOP_BIN:-$TARGET_DIR/release/examples/hop}
ALL_SCRIPTS=$(scripts_of default complete long)

# require_machine NEED…: sets up the machine, and fails if it still lacks something. The name of a script in run/tests
# stands for the prerequisites that it declares.
require_machine() {
    local need needs=(cargo cc make flock)
    for need in "$@"; do
        [[ $need != *.sh ]] || need=$(declared needs "run/tests/${need##*/}")
        read -ra needs <<<"${needs[*]} $need"
    done
    mapfile -t needs < <(printf '%s\n' "${needs[@]}" | sort -u)
    set_up_machine "${needs[@]}"
    [ ${#MISSING[@]} -gt 0 ] || return 0
    say 'this machine lacks'
    name_missing
    return 1
}

# prepare NEED…: sets up the machine, and makes the release build.
prepare() {
    require_machine "$@" || return 1
    [ ${#UNBUILT[@]} -eq 0 ] || cargo build --release --locked "${UNBUILT[@]}"
}

# Prints filters for the workspace's tests that have bounds: modules of tests/it, two of the node, and tests of the benchmarks' proxy.
tests_with_bounds() {
    grep -rl 'bounds::' tests/it | sed -E 's|^tests/it/([^/.]*).*|\1::|' | grep -vx support:: | sort -u
    printf '%s\n' _by_measurement turns::tests:: fine_timer:: streams_are_as_fast a_stream_that_is_not_read datagrams_beyond_the_rate
}

# scripts_in_release MODE: prints the scripts of run/tests that declare 'release: MODE'. The default is 'alone'.
scripts_in_release() {
    local script mode
    for script in $ALL_SCRIPTS; do
        mode=$(declared release "$script")
        if [[ $script == run/tests/* && ${mode:-alone} == "$1" ]]; then say "$script"; fi
    done
}

release_scripts() {
    local -x MESH_BIN=$MESH_BIN HOP_BIN=$HOP_BIN GUARDS_BIN=$TARGET_DIR/debug/glocal AGENT_BIN=$TARGET_DIR/debug/examples/agent
    local script JOBS_MAX=2
    for script in $(scripts_in_release parallel); do start_job "$script"; done
    JOBS_MAX=1
    for script in $(scripts_in_release alone); do start_job "$script"; done
    start_job run/tests/stolen_site_test.sh --guards
    start_job "$MESH_BIN" demo
    start_job run/bench/hop.sh
    finish_jobs
}

# Parts are called by their names.
# shellcheck disable=SC2329
part_release() {
    local -x CHECK_BOUNDS=1
    local filters failed=0
    prepare run/tests/*.sh prlimit kill valgrind || return 1
    choose_lean_build
    if build_tests; then
        release_scripts || failed=1
        mapfile -t filters < <(tests_with_bounds)
        # These bounds are those of the unoptimised build.
        (unset MESH_BIN && NEXTEST_PROFILE=bounds run_tests 2 'all()' "${filters[@]}") || failed=1
    else
        failed=1
    fi
    # Later parts make release builds.
    unset "${LEAN_BUILD[@]%%=*}"
    run/bench/smoke.sh || failed=1
    MESH_BIN=$MESH_BIN run/bench/release.sh || failed=1
    MESH_BIN=$MESH_BIN run/bench/watch.sh || failed=1
    return "$failed"
}

# shellcheck disable=SC2329
part_clients() {
    local -x MESH_BIN=$MESH_BIN CHECK_BOUNDS=1 ALL_CLIENTS=1
    local script JOBS_MAX=1
    prepare run/tests/nats_*.sh chromium || return 1
    for script in run/tests/nats_*.sh; do start_job "$script"; done
    finish_jobs
}

# shellcheck disable=SC2329
part_upgrade() { require_machine python openssl jq postgres mosquitto && tests/upgrade/run.sh; }

# shellcheck disable=SC2329
part_failover() {
    local load failed=0
    prepare federation_failover_test.sh || return 1
    for load in 50 500 5000; do
        run/tests/federation_failover_test.sh --cycles 20 --load "$load" || failed=1
    done
    return "$failed"
}

# shellcheck disable=SC2329
part_links() { prepare python jq ip namespaces tun && MESH_BIN=$MESH_BIN run/bench/links.sh --stay --jobs 8; }

# shellcheck disable=SC2329
part_tiers() { prepare python ip namespaces tun && MESH_BIN=$MESH_BIN run/bench/tiers.sh; }

# shellcheck disable=SC2329
part_star() {
    prepare python ip namespaces tun && MESH_BIN=$MESH_BIN run/bench/tiers.sh star --method stated &&
        MESH_BIN=$MESH_BIN run/bench/tiers.sh star --case shares changing lan policer connect collapse --method unstated &&
        MESH_BIN=$MESH_BIN run/bench/tiers.sh star --case separate --method own unstated --busy
}

# shellcheck disable=SC2329
part_cuts() {
    GLOCAL_CUT_SECONDS=300 cargo test --workspace --test it mesh::messages::cut_off::books -- --nocapture &&
        GLOCAL_SIM_SEEDS=120 cargo test -p glocal-sim --lib tests::cuts -- --nocapture
}

# shellcheck disable=SC2329
part_join() {
    local -x MESH_BIN=$MESH_BIN
    local failed=0
    prepare enrolment_test.sh lifetimes_test.sh enroll_proxy_test.sh || return 1
    run/tests/enrolment_test.sh || failed=1
    run/tests/lifetimes_test.sh --years || failed=1
    run/tests/enroll_proxy_test.sh || failed=1
    run/bench/join.sh || failed=1
    run/bench/clients.sh || failed=1
    return "$failed"
}

# shellcheck disable=SC2329
part_firewall() { prepare firewall_test.sh openssl curl python faketime squid haproxy && MESH_BIN=$MESH_BIN run/tests/firewall_test.sh; }

# shellcheck disable=SC2329
part_recovery() {
    local -x MESH_BIN=$MESH_BIN
    local failed=0
    prepare recovery_test.sh openssl curl python node java small_tls postgres strace || return 1
    run/tests/recovery_test.sh || failed=1
    run/bench/backup.sh || failed=1
    return "$failed"
}

# shellcheck disable=SC2329
part_fuzz() { require_machine && run/fuzz.sh; }

# shellcheck disable=SC2329
part_turns() { run/bench/turns.sh 600 "$TEST_SEED"; }

# shellcheck disable=SC2329
part_power() { GLOCAL_POWER_SEEDS=25 cargo test -p glocal-store --lib power -- --nocapture; }

# shellcheck disable=SC2329
part_flips() {
    local seed
    for seed in $(seq "$TEST_SEED" $((TEST_SEED + 4))); do
        GLOCAL_FLIPS=200 GLOCAL_FLIPS_SEED=$seed cargo test -p glocal-store --lib -- --nocapture gives_wrong_data_or tests::pages || return 1
    done
    GLOCAL_FLIPS=1000 GLOCAL_FLIPS_SEED=$TEST_SEED cargo test -p glocal-store --lib -- --nocapture no_flipped_bit --skip tests::damage
}

# shellcheck disable=SC2329
part_cost() {
    prepare && MESH_BIN=$MESH_BIN GLOCAL_STORE_MIB=5120 cargo test --workspace --test it stream_store::cost -- --nocapture
}

# shellcheck disable=SC2329
part_kills() {
    local -x MESH_BIN=$MESH_BIN
    GLOCAL_KILLS=1000 cargo test --workspace --test it stream_store::crashes -- --nocapture &&
        prepare atomic_test.sh openssl postgres && run/tests/atomic_test.sh --rounds 200 && run/tests/atomic_test.sh --cell --rounds 50
}

# shellcheck disable=SC2329
part_cell() {
    local -x MESH_BIN=$MESH_BIN CHECK_BOUNDS=1
    prepare cell_test.sh node pgbouncer && run/tests/cell_test.sh && run/tests/cell_test.sh --rounds 200 --cells 3 &&
        run/tests/cell_test.sh --mqtt && run/tests/lone_cell_test.sh --all &&
        GLOCAL_QUEUE_ROUNDS=1000 GLOCAL_POOL_MODE=statement cargo test -p glocal-store --lib settings -- --nocapture
}

# shellcheck disable=SC2329
part_sites() {
    local -x MESH_BIN=$MESH_BIN CHECK_BOUNDS=1
    local failed=0
    prepare sites_test.sh routine_test.sh status_test.sh alarms_test.sh openssl postgres tun || return 1
    run/tests/sites_test.sh --rounds 30 || failed=1
    run/tests/sites_test.sh --cell --rounds 26 || failed=1
    run/bench/sites.sh || failed=1
    run/tests/routine_test.sh || failed=1
    run/bench/definitions.sh || failed=1
    run/tests/status_test.sh || failed=1
    run/tests/alarms_test.sh || failed=1
    run/tests/room_test.sh || failed=1
    return "$failed"
}

# shellcheck disable=SC2329
part_forward() {
    local -x MESH_BIN=$MESH_BIN CHECK_BOUNDS=1
    local failed=0
    prepare forward_test.sh forward_sql_test.sh pgbouncer faketime tinyproxy ip namespaces tun || return 1
    run/tests/forward_test.sh --rounds 5 || failed=1
    run/tests/forward_sql_test.sh || failed=1
    run/bench/forward.sh || failed=1
    return "$failed"
}

# shellcheck disable=SC2329
part_devices() {
    local -x MESH_BIN=$MESH_BIN
    local failed=0
    prepare mqtt_proxy_test.sh node_20 chromium java openssl || return 1
    run/tests/mqtt_proxy_test.sh || failed=1
    run/tests/mqtt_proxy_test.sh --bench 5000 || failed=1
    run/tests/device_keys_test.sh || failed=1
    prepare own_ca_test.sh vault || return 1
    run/tests/own_ca_test.sh || failed=1
    return "$failed"
}

part_usage() {
    local -x MESH_BIN=$MESH_BIN
    local failed=0
    prepare usage_test.sh faketime || return 1
    run/tests/usage_test.sh || failed=1
    run/tests/usage_test.sh --bench || failed=1
    run/tests/export_test.sh --large || failed=1
    run/tests/round_trip_test.sh {1..20} || failed=1
    return "$failed"
}

part_mqtt() {
    local -x MESH_BIN=$MESH_BIN
    local failed=0
    prepare mqtt_test.sh insider_test.sh || return 1
    run/tests/mqtt_test.sh || failed=1
    run/tests/memory_limit_test.sh --mqtt || failed=1
    run/tests/insider_test.sh --site || failed=1
    run/bench/mqtt.sh || failed=1
    return "$failed"
}

# shellcheck disable=SC2329
part_sessions() {
    local -x MESH_BIN=$MESH_BIN
    local failed=0
    prepare mqtt_model_test.sh openssl || return 1
    run/tests/mqtt_model_test.sh --minutes 10 || failed=1
    run/tests/mqtt_model_test.sh --cases || failed=1
    return "$failed"
}

# shellcheck disable=SC2329
part_judge() { prepare mqtt_judge_test.sh && MESH_BIN=$MESH_BIN CHECK_BOUNDS=1 run/tests/mqtt_judge_test.sh; }

# shellcheck disable=SC2329
part_migrate() {
    local -x MESH_BIN=$MESH_BIN CHECK_BOUNDS=1
    local failed=0
    prepare migrate_test.sh proxy_test.sh || return 1
    run/tests/migrate_test.sh || failed=1
    run/tests/proxy_test.sh || failed=1
    run/bench/migrate.sh || failed=1
    return "$failed"
}

# shellcheck disable=SC2329
part_timing() {
    GLOCAL_TIMING_TRIES=100000 cargo test --test it mesh::attacks::timing -- --nocapture
}

# shellcheck disable=SC2329
part_modes() {
    local setting skipped name failed=0
    require_machine prlimit kill openssl python systemd-analyze curl jq faketime postgres || return 1
    # These tests choose a mode themselves, or compare the whole list of changes after a reload.
    skipped=(mesh::operation::cresco a_dialogue_is_polled_for the_largest_tenant_gives_way a_configuration_is_taken_as_a_whole
        a_certificate_that_is_not_the_brokers_own)
    for name in "${skipped[@]}"; do set -- "$@" --skip "$name"; done
    for setting in transition strict; do
        MESH_NAMING_MODE=$setting cargo test --test it mesh:: -- "$@" || failed=1
    done
    return "$failed"
}

# shellcheck disable=SC2329
part_tunnels() {
    local script failed=0
    prepare prlimit kill openssl python curl jq || return 1
    MESH_TRANSPORT=tcp GLOCAL_GUARDS_BUILD=1 cargo test --test it -- mesh::bridges::{edges,dedicated,half_dead,versions} \
        mesh::attacks::{hostile,dedicated_hostile,stolen_key} mesh::messages::{delivery,cases} mesh::limits::memory \
        mesh::bundles::reload _alone_stops_ || failed=1
    for script in dedicated_bridge sealed_tenant federation_ring federation_failover insider; do
        MESH_TRANSPORT=tcp "run/tests/${script}_test.sh" || failed=1
    done
    return "$failed"
}

# shellcheck disable=SC2329
part_years() {
    prepare years_test.sh && MESH_BIN=$MESH_BIN run/tests/years_test.sh --years 10 --seeds "$TEST_SEED..$((TEST_SEED + 9))"
}

# shellcheck disable=SC2329
part_matrix() { prepare isolation_matrix_test.sh && run/tests/isolation_matrix_test.sh --cells all; }

# shellcheck disable=SC2329
part_interference() {
    prepare interference_test.sh && MESH_BIN=$MESH_BIN run/tests/interference_test.sh --seeds "$TEST_SEED..$((TEST_SEED + 1000000))" --minutes 10
}

# shellcheck disable=SC2329
part_models() {
    require_machine openssl postgres pgbouncer || return 1
    GLOCAL_SIM_SEEDS=120 GLOCAL_GUARDS_BUILD=1 cargo test -p glocal-sim --lib --test guards -- promises_hold without_the_receivers \
        bundles_change tests::cell:: tests::sealed:: tests::tiers:: &&
        GLOCAL_SIM_SEEDS=1 cargo test -p glocal-sim a_hundred_brokers &&
        GLOCAL_SIM_SEEDS=1500 cargo test -p glocal-sim --lib tests::mqtt &&
        cargo test --workspace --lib &&
        PROPTEST_CASES=1024 cargo test -p glocal-engine --lib prepared_copies &&
        GLOCAL_STREAM_SEEDS=$TEST_SEED..$((TEST_SEED + 2000)) cargo test -p glocal-sim --lib streams -- --nocapture --skip copies_keep --skip sessions_keep &&
        GLOCAL_STREAM_SEEDS=$TEST_SEED..$((TEST_SEED + 500)) cargo test -p glocal-sim --lib -- --nocapture copies_keep sessions_keep &&
        GLOCAL_FILE_SEEDS=$TEST_SEED..$((TEST_SEED + 500)) cargo test --test it tenant_file::pairs -- --nocapture &&
        GLOCAL_LEASE_SEEDS=5000 cargo test -p glocal-store --lib lease &&
        GLOCAL_LOG_MESSAGES=1000000 PROPTEST_CASES=10000 cargo test -p glocal-stream --lib
}

# shellcheck disable=SC2329
part_rates() { GLOCAL_SIM_SEEDS=2000 cargo test -p glocal-sim --lib slow_paths -- --nocapture; }

# shellcheck disable=SC2329
part_stalls() {
    GLOCAL_SIM_SEEDS=2000 cargo test -p glocal-sim --lib tests::stalls &&
        prepare stalls_test.sh && MESH_BIN=$MESH_BIN run/tests/stalls_test.sh --seeds 1..20
}

# shellcheck disable=SC2329
part_routes() { prepare routes_test.sh && MESH_BIN=$MESH_BIN run/tests/routes_test.sh --long; }

# shellcheck disable=SC2329
part_applications() {
    GLOCAL_SIM_SEEDS=2000 cargo test -p glocal-sim --lib one_broker -- --nocapture &&
        prepare one_broker_test.sh && run/tests/one_broker_test.sh --seeds 20
}

# shellcheck disable=SC2329
part_hundred() { prepare jq ip namespaces mosquitto && MESH_BIN=$MESH_BIN run/bench/hundred.sh; }

# shellcheck disable=SC2329
part_http() { prepare http_test.sh && MESH_BIN=$MESH_BIN CHECK_BOUNDS=1 run/tests/http_test.sh --long; }

# shellcheck disable=SC2329
part_soak() { prepare streams_soak.sh && run/tests/streams_soak.sh --minutes 60; }

# shellcheck disable=SC2329
part_cellsoak() { prepare streams_soak.sh postgres && run/tests/streams_soak.sh --minutes 60 --cell; }

# shellcheck disable=SC2329
part_differential() {
    local seeds=$TEST_SEED..$((TEST_SEED + 1000000))
    prepare streams_differential_test.sh postgres && MESH_BIN=$MESH_BIN run/tests/streams_differential_test.sh --seeds "$seeds" --minutes 20 &&
        MESH_BIN=$MESH_BIN run/tests/streams_differential_test.sh --cell --seeds "$seeds" --minutes 10 &&
        MESH_BIN=$MESH_BIN run/tests/streams_differential_test.sh --site --seeds "$seeds" --minutes 10
}

# shellcheck disable=SC2329
part_package() {
    [ -n "${PACKAGES_DIR:-}" ] || run/package.sh --arch amd64 --arch arm64 || return 1
    tests/package/run.sh "${PACKAGES_DIR:-$TARGET_DIR/dist}"
}

# shellcheck disable=SC2329
part_machines() {
    [ -n "${PACKAGES_DIR:-}" ] || run/package.sh ${STATIC_BIN:+--binary "$STATIC_BIN"} || return 1
    tests/machines/run.sh "${PACKAGES_DIR:-$TARGET_DIR/dist}"
}

# shellcheck disable=SC2329
part_manual() { require_machine mdbook && run/manual.sh; }

# shellcheck disable=SC2329
part_rustdoc() { require_machine && RUSTDOCFLAGS='-D warnings' cargo doc --workspace --no-deps --locked --keep-going --quiet; }

# shellcheck disable=SC2329
part_deny() {
    require_machine git cargo-deny || return 1
    cargo-deny --workspace --locked check --hide-inclusion-graph licenses bans sources || return 1
    if cargo-deny fetch db; then
        cargo-deny --workspace --locked check advisories
    else
        note_time '  advisories' 0 'LEFT OUT: their database cannot be fetched'
        [ "${NEEDS_ADVISORIES:-0}" != 1 ]
    fi
}

# shellcheck disable=SC2329
part_workflow() { require_machine shellcheck actionlint && actionlint .github/workflows/*.yml; }

# The subshell keeps the old Rust from later parts.
# shellcheck disable=SC2329
part_msrv() (
    version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
    require_machine && use_rust "$version" || return 1
    rustc --version | grep -F "rustc $version." || return 1
    cargo check --workspace --all-targets --locked --quiet --target-dir "$TARGET_DIR/msrv"
)

WANTED=()
for argument in "$@"; do
    case $argument in
        -h | --help) usage && exit 0 ;;
        --list) printf '%s\n' "${PARTS[@]}" && exit 0 ;;
        *)
            declare -F "part_$argument" >/dev/null || { usage >&2 && exit 2; }
            WANTED+=("$argument")
            ;;
    esac
done
[ ${#WANTED[@]} -gt 0 ] || WANTED=("${PARTS[@]}")

say "TEST_SEED=$TEST_SEED"
RESULTS=()
FAILURES=0
for part in "${WANTED[@]}"; do
    began=$SECONDS
    printf '\n== %s\n' "$part"
    if "part_$part"; then word=passed; else word=failed FAILURES=$((FAILURES + 1)); fi
    RESULTS+=("$(printf '%-12s %s after %d s' "$part" "$word" "$((SECONDS - began))")")
done
printf '\n'
printf '%s\n' "${TIMES[@]}" "${RESULTS[@]}"
say "repeat with: TEST_SEED=$TEST_SEED run/long.sh ${WANTED[*]}"
exit "$FAILURES"
